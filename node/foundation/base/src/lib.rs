//! The base types of a node: ids, errors, settings and small codecs.
//!
//! Reading order: [`types`], ids and positions; [`error`], the error that clients see; [`config`],
//! the configuration file; [`knobs`], internal numbers that simulation varies; [`view`], the
//! ordered map that holds the replicated state; [`records`], what the subjects of that state share;
//! [`state_hashes`], comparing replicas; [`map`], a persistent map; [`tolerant`], reading what
//! newer versions wrote; [`json_text`], deserializing large types with little code;
//! [`feature_level`], what the members of a cluster may write; [`format_version`], refusing what
//! this version cannot read; [`disk_error`], kinds of file system errors; [`disk_space`], who may
//! fill a disk; [`files`], durable changes; [`permissions`], files that only this user may read;
//! [`browsers`], requests that web pages of other sites must not make; [`time`] and [`rng`], what
//! pure code knows of clocks and random numbers; [`journal`], events; [`member`], a manager.
//!
//! Nothing here uses a clock, a disk (except [`disk_space`], [`files`] and [`permissions`]) or the
//! network.

pub mod browsers;
pub mod config;
pub mod disk_error;
pub mod disk_space;
pub mod error;
pub mod feature_level;
pub mod files;
pub mod format_version;
pub mod journal;
pub mod json_text;
pub mod knobs;
pub mod map;
pub mod member;
pub mod permissions;
pub mod records;
pub mod rng;
pub mod state_hashes;
pub mod sync;
pub mod time;
pub mod tolerant;
pub mod types;
pub mod view;
