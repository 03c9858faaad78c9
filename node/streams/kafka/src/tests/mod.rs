//! Tests of the messages against the crate `kafka-protocol`, and of the limits for clients.

mod access;
mod bounds;
mod broker;
mod messages;
pub(crate) mod sample;
