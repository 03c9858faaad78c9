//! Stores the backups of a volume in restic's format, and only what has changed.
