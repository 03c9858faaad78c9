//! Tests of the whole manager: with a fake replica ([`harness`]), and in a real node.

mod facts;
mod harness;
mod long_passes;
