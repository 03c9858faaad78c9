//! Measures the scenarios of the operator's handbook. The crate `handbook` renders its pages.
//!
//! `page_data` summarises the runs of a scenario, and reports an error if one failed; `tracks` and
//! `chart` draw one run; `events` selects its events; `measure` turns the summary into the stored
//! measurement; `command` is `storm handbook`. All but the last are pure: the same reports give the
//! same bytes.

pub mod chart;
pub mod command;
pub mod events;
pub mod measure;
pub mod page_data;
pub mod tracks;
