//! The commands that start a manager or a worker: their settings are read here, and the program
//! runs them.

pub mod args;

pub mod config;
pub mod machine;
pub(crate) mod parser;
pub mod platform;
pub mod worker;
