//! The messages of the protocol, as in Kafka's schemas. The names of fields are Kafka's, too.
//!
//! The tests read and write each version of each message with the crate `kafka-protocol`, whose
//! code is generated from the schemas.

pub mod acls;
pub mod admin;
pub mod cluster;
pub mod consumers;
pub mod groups;
pub mod records;
pub mod replicas;
pub mod transactions;

/// Authorized operations that were not asked for, or are not known.
pub const NO_OPERATIONS: i32 = i32::MIN;
