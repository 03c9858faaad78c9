//! A full copy whose keys come from a backup of the primary.
//!
//! The pages are those that the primary would have sent at the revision of the backup. So they are
//! staged and installed as in any full copy, and the primary can continue a seed that was given up.

use super::feed::lease_ttl;
use super::messages::{CopiedKey, Cursor, KeyBatch, LeaseTtl, Phase};
use crate::batch::{Abort, Batch, CommandContext, refuse};
use crate::keys;
use crate::record::{Meta, StoredKey, decode};
use base::error::Refusal;
use base::view::{Bounds, Error};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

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
            let message = "this seed has ended: run `site seed` again";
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

/// Turns the records of a snapshot into pages.
#[derive(Default)]
pub struct SeedReader {
    seed: Seed,
    page: KeyBatch,
    page_bytes: usize,
}

/// What a snapshot has besides its keys.
#[derive(Default)]
pub struct Seed {
    pub revision: u64,
    pub keys: u64,
    /// [`super::Feed::history_id`]. None if the site was in a full copy.
    pub history_id: Option<u64>,
    leases: BTreeMap<u64, LeaseTtl>,
}

impl SeedReader {
    /// Takes the records in order. Returns a page when it is full.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<Option<KeyBatch>, Error> {
        let is_in = |(start, end): Bounds| start <= key && end > key;
        let raw = || Bytes::copy_from_slice(value);
        if key == base::view::META_KEY {
            let meta: Meta = decode("meta", raw())?;
            (self.seed.revision, self.seed.keys) = (meta.revision, meta.keys);
            self.seed.history_id = (meta.phase() == Phase::Idle).then(|| meta.history_id());
        } else if is_in(keys::current_range(&[], None)) {
            let is_full = self.page_bytes + value.len() > PAGE_BYTES_MAX
                || self.page.keys.len() == PAGE_KEYS_MAX;
            let page = if is_full { self.take_page() } else { None };
            let StoredKey { kv, sub, .. } = decode("current key", raw())?;
            self.page.keys.push(CopiedKey { kv, sub });
            self.page_bytes += value.len();
            return Ok(page);
        } else if is_in(keys::lease_range()) {
            let lease = lease_ttl(keys::id(key), Some(decode("lease", raw())?));
            self.seed.leases.insert(lease.id, lease);
        }
        Ok(None)
    }

    /// Returns the remaining pages. The last one has no keys, and ends the copy.
    pub fn finish(mut self) -> (Vec<KeyBatch>, Seed) {
        let mut pages = Vec::from_iter(self.take_page());
        (self.page.revision, self.page.ends_copy) = (self.seed.revision, true);
        self.page.from.is_copying = true;
        pages.push(self.page);
        (pages, self.seed)
    }

    fn take_page(&mut self) -> Option<KeyBatch> {
        let from = Cursor {
            revision: self.seed.revision,
            held_events: 0,
            is_copying: true,
            copied_key: self.page.keys.last()?.kv.key.clone(),
        };
        let next = KeyBatch {
            from,
            ..KeyBatch::default()
        };
        let mut page = std::mem::replace(&mut self.page, next);
        (page.revision, page.from.is_copying) = (self.seed.revision, true);
        self.page_bytes = 0;
        Some(page)
    }
}

impl Seed {
    /// Adds the leases of its keys to a page. In a snapshot, they come after all keys.
    pub fn add_leases(&self, page: &mut KeyBatch) {
        let ids: BTreeSet<u64> = page.keys.iter().map(|key| key.kv.lease).collect();
        let leases = ids.iter().filter_map(|id| self.leases.get(id));
        page.leases = leases.copied().collect();
    }
}
