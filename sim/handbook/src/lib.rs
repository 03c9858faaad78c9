//! Renders the operator's handbook: an advice page and an evidence page for each scenario, with the
//! text from its file and the figures from the committed measurements.
//!
//! Reading order:
//! - `measurement`: what the runs of a scenario have recorded, and the file that stores it.
//! - `page`: a scenario with its measurement. `advice` and `evidence` render it.
//! - `files`: the two editions, and how they are written, checked and published.
//!
//! This crate runs no scenario: `storm handbook` measures, and draws the charts. It must not depend
//! on the simulator or the node, because the book and the packages are built with it.

mod advice;
mod checks;
mod evidence;
pub mod files;
mod markdown;
pub mod measurement;
mod page;

pub use markdown::format_amount;
pub use page::{Edition, Page};
