//! The generated handbook for operators: one page per scenario, with texts from its file and
//! figures from its runs.
//!
//! `page_data` summarises the runs of a scenario, and reports an error if one failed; `tracks` and
//! `chart` draw one run; `events` selects its events; `figures` are the measured parts of a page;
//! `page` writes the page; `files` combines the files, and writes or checks them; `command` is
//! `storm handbook`. All but the last two are pure: the same reports give the same bytes.

pub mod chart;
pub mod command;
pub mod events;
pub mod figures;
pub mod files;
pub mod page;
pub mod page_data;
pub mod tracks;
