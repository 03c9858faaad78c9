//! Tests of the core, and a model of several cores with faulty disks and a faulty network.

mod changes;
mod cluster;
mod lost_state;
mod model;
