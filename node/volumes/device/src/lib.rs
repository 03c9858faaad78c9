//! The writer of a replicated volume.
