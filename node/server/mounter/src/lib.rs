//! Mounts replicated volumes for a worker.
