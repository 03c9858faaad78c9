//! The keys of a standby site, which are a copy of those of the primary.
//!
//! Reading order: `messages`; `feed`, what a standby reads from the primary; `follow`, how it
//! applies that; `seed`, a full copy from a backup; `import`, one from etcd.

mod feed;
mod follow;
mod import;
mod messages;
mod seed;

pub use feed::{FeedQuery, feed};
pub use import::{Import, ImportAction, ImportMeta, ImportPage};
pub use messages::{CopiedKey, Cursor, Feed, KeyBatch, LeaseChanges, LeaseTtl, Phase, SiteMeta};
pub use seed::{Seed, SeedReader, is_seeding};
