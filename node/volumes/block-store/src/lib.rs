//! One replica of a volume on disk: a sparse image with checksums.
