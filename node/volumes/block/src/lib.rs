//! The log entries, the state and the local protocol of a replicated volume.
