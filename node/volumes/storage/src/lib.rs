//! The storage process, which runs a worker's replicas of volumes.
