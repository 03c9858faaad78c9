//! Clients of the key-value store.

pub mod etcd_clients;
pub mod key_history;
