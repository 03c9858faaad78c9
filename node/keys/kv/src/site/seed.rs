//! A full copy whose keys come from a backup of the primary.
//!
//! The pages are those that the primary would have sent at the revision of the backup. So they are
//! staged and installed as in any full copy, and the primary can continue a seed that was given up.

use super::feed::add_leases;
use super::messages::{CopiedKey, Cursor, KeyBatch, Phase};
use crate::batch::{Abort, Batch, CommandContext, refuse};
use crate::keys;
use crate::record::{self, Version, decode};
use base::error::Refusal;
use base::view::{Error, View};

/// How long a seed keeps the standby from reading the primary after each step, milliseconds.
const HOLD_MS: u64 = 60_000;
/// Maximum size of a page with more than one key.
const PAGE_BYTES_MAX: usize = 256 << 10;
const PAGE_KEYS_MAX: usize = 2_000;

/// Whether a seed holds the copy at `now_ms`. A clock that is set back ends the hold.
pub fn is_seeding(seed_until_ms: u64, now_ms: u64) -> bool {
    (1..=2 * HOLD_MS).contains(&seed_until_ms.saturating_sub(now_ms))
}

impl Batch<'_, '_> {
    pub fn check_no_seed(&self, time_ms: u64) -> Result<(), Abort> {
        let until_ms = self.meta.site.as_ref().map_or(0, |site| site.seed_until_ms);
        if is_seeding(until_ms, time_ms) {
            return Err(refuse(Refusal::Conflict, "`site seed` is in progress"));
        }
        Ok(())
    }

    pub fn start_seed(&mut self, time_ms: u64, revision: u64) -> Result<(), Abort> {
        self.discard_staged(true)?;
        let site = self.site_meta();
        (site.seed_revision, site.seed_until_ms) = (revision, time_ms + HOLD_MS);
        Ok(())
    }

    /// Applies a page. The newest one may be repeated.
    pub fn follow_seed(&mut self, context: &CommandContext, page: &KeyBatch) -> Result<(), Abort> {
        let is_staging = matches!(self.meta.phase(), Phase::Discarding | Phase::Copying);
        if page.ends_copy && !is_staging && self.meta.revision >= page.revision {
            return Ok(());
        }
        let site = self.site_meta();
        if site.seed_until_ms == 0 || site.seed_revision != page.revision {
            let message = "this seed is no longer active: run `site seed` again";
            return Err(refuse(Refusal::Conflict, message));
        }
        let last = page.keys.last().map(|key| &key.kv.key);
        if last != Some(&site.copied_key) {
            self.follow_keys(context, page)?;
        }
        if !page.ends_copy {
            self.site_meta().seed_until_ms = context.time_ms + HOLD_MS;
        }
        Ok(())
    }
}

/// What a state has besides its keys.
pub struct Seed {
    pub revision: u64,
    pub keys: u64,
    /// [`super::Feed::history_id`]. None if the site was in a full copy.
    pub history_id: Option<u64>,
}

/// Turns the keys of a state into pages.
pub struct SeedReader<'v> {
    pub seed: Seed,
    view: &'v dyn View,
    /// None after the last page.
    next: Option<Cursor>,
}

impl<'v> SeedReader<'v> {
    pub fn new(view: &'v dyn View) -> Result<Self, Error> {
        let (meta, _) = record::founded(view)?;
        let seed = Seed {
            revision: meta.revision,
            keys: meta.keys,
            history_id: (meta.phase() == Phase::Idle).then(|| meta.history_id()),
        };
        let next = Some(Cursor {
            is_copying: true,
            ..Cursor::default()
        });
        Ok(SeedReader { seed, view, next })
    }

    /// The last page has no keys, and ends the copy.
    pub fn next_page(&mut self) -> Result<Option<KeyBatch>, Error> {
        let Some(from) = self.next.take() else {
            return Ok(None);
        };
        let (start, end) = keys::current_range(&[&from.copied_key[..], &[0]].concat(), None);
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for record in self.view.scan(&start, &end).take(PAGE_KEYS_MAX) {
            let (key, raw) = record?;
            let version: Version = decode("version", raw)?;
            bytes += version.bytes(&key);
            if bytes > PAGE_BYTES_MAX && !keys.is_empty() {
                break;
            }
            let (kv, sub) = (version.load(self.view)?, version.sub);
            keys.push(CopiedKey { kv, sub });
        }
        self.next = keys.last().map(|last| Cursor {
            revision: self.seed.revision,
            held_events: 0,
            is_copying: true,
            copied_key: last.kv.key.clone(),
        });
        let mut page = KeyBatch {
            from,
            revision: self.seed.revision,
            ends_copy: keys.is_empty(),
            keys,
            ..KeyBatch::default()
        };
        add_leases(self.view, &mut page)?;
        Ok(Some(page))
    }
}
