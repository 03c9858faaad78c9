//! Leases: keys that are deleted together. The leader detects expired leases; an entry ends them.
//!
//! The leader answers most renewals without an entry, but not while an expiry of that lease is in
//! its log. An expiry names the number of renewals in the log that the leader had seen, and one
//! more that comes before it cancels it. So a client whose renewal succeeded never loses the lease
//! to an expiry that was already proposed.
//!
//! The keys of a lease are deleted at one revision. If an entry has no room left for them, it only
//! marks the lease as ending. The leader treats such a lease as expired and proposes its expiry
//! again. Only a lease with more keys than any entry may change ends over several revisions.

use super::batch::{Abort, Batch, CommandContext, refuse};
use super::command::{LeaseDone, LeaseExpire, LeaseGrant, LeaseKeepAlive, LeaseRevoke};
use super::keys;
use super::record::{Lease, decode, encode, fetch};
use base::error::Refusal;
use base::types::LeaseId;
use base::view::{Error, View};
use bytes::Bytes;

/// Distance between the ids that are tried for a lease.
const ID_STEP: u64 = 1 << 40;

impl Batch<'_, '_> {
    pub fn lease_grant(
        &mut self,
        context: &CommandContext,
        grant: &LeaseGrant,
    ) -> Result<LeaseDone, Abort> {
        if grant.ttl_ms == 0 {
            return Err(refuse(
                Refusal::Invalid,
                "the time to live of a lease must not be zero",
            ));
        }
        let lease = Lease {
            ttl_ms: grant.ttl_ms,
            granted_revision: self.meta.revision,
            // A chosen id can be used again. A late expiry of its last lease must not match.
            renewals: if grant.id == 0 { 0 } else { context.index },
            ending: false,
        };
        let id = self.new_lease_id(context, grant.id)?;
        let key = keys::lease(id);
        self.over.replace(key, None, Some(encode(&lease)));
        Ok(lease_done(id, grant.ttl_ms))
    }

    /// The wanted id, or a free one for zero.
    fn new_lease_id(&self, context: &CommandContext, wanted: u64) -> Result<u64, Abort> {
        let is_used = |id| Ok::<_, Error>(self.over.get(&keys::lease(id))?.is_some());
        if wanted != 0 {
            return if is_used(wanted)? {
                Err(refuse(Refusal::Conflict, "there is a lease with this id"))
            } else {
                Ok(wanted)
            };
        }
        // A client may have chosen the index of this entry before.
        let mut id = self.meta.new_id(context.index);
        while is_used(id)? {
            id = id.wrapping_add(ID_STEP);
        }
        Ok(id)
    }

    /// Returns the lease if further entries must delete its remaining keys.
    pub fn lease_revoke(
        &mut self,
        context: &mut CommandContext,
        revoke: &LeaseRevoke,
    ) -> Result<Option<LeaseDone>, Abort> {
        let lease = lease(&*self.over, LeaseId(revoke.id))?.ok_or_else(not_found)?;
        let has_ended = self.end_lease(context, revoke.id, lease)?;
        Ok((!has_ended).then(|| lease_done(revoke.id, 0)))
    }

    pub fn lease_keep_alive(&mut self, alive: &LeaseKeepAlive) -> Result<LeaseDone, Abort> {
        let key = keys::lease(alive.id);
        let raw = self.over.get(&key)?.ok_or_else(not_found)?;
        let mut lease: Lease = decode("lease", raw.clone())?;
        if lease.ending {
            return Err(not_found());
        }
        lease.renewals += 1;
        self.over.replace(key, Some(&raw), Some(encode(&lease)));
        Ok(lease_done(alive.id, lease.ttl_ms))
    }

    /// [`LeaseExpire`]: ends the leases that were not renewed in the meantime.
    pub fn lease_expire(
        &mut self,
        context: &mut CommandContext,
        expire: &LeaseExpire,
    ) -> Result<(), Abort> {
        for expired in &expire.leases {
            let lease = lease(&*self.over, LeaseId(expired.id))?;
            if let Some(lease) = lease.filter(|lease| lease.renewals == expired.renewals) {
                self.end_lease(context, expired.id, lease)?;
            }
        }
        Ok(())
    }

    /// Rejects a lease that no key can be attached to. Zero means no lease.
    pub(super) fn check_lease(&self, id: u64) -> Result<(), Abort> {
        if id == 0 {
            return Ok(());
        }
        match lease(&*self.over, LeaseId(id))? {
            Some(lease) if !lease.ending => Ok(()),
            _ => Err(not_found()),
        }
    }

    /// Deletes a lease and its keys, in key order. Returns false if keys remain because there are
    /// too many for one entry; the lease is then marked as ending.
    fn end_lease(
        &mut self,
        context: &mut CommandContext,
        id: u64,
        lease: Lease,
    ) -> Result<bool, Error> {
        let (start, end) = keys::lease_key_range(id);
        let (mut tied, mut is_complete) = (Vec::new(), true);
        for link in self.over.scan(&start, &end) {
            let key = keys::lease_key_user_key(&link?.0);
            is_complete = context.used.change(&key).is_ok();
            if !is_complete {
                break;
            }
            tied.push(key);
        }
        if is_complete || context.events == 0 {
            for key in tied {
                if let Some(held) = self.current_record(&key)? {
                    self.change(context, Some(held), None)?;
                }
            }
        }
        let ending = Lease {
            ending: true,
            ..lease
        };
        let left = (!is_complete).then(|| encode(&ending));
        self.over
            .replace(keys::lease(id), Some(&encode(&lease)), left);
        Ok(is_complete)
    }
}

fn lease_done(id: u64, ttl_ms: u64) -> LeaseDone {
    LeaseDone { id, ttl_ms }
}

fn not_found() -> Abort {
    refuse(Refusal::LeaseNotFound, "no such lease; it may have expired")
}

pub fn lease(view: &dyn View, id: LeaseId) -> Result<Option<Lease>, Error> {
    fetch(view, "lease", &keys::lease(id.0))
}

/// All leases, by id.
pub fn leases(view: &dyn View) -> Result<Vec<(LeaseId, Lease)>, Error> {
    let (start, end) = keys::lease_range();
    let mut found = Vec::new();
    for record in view.scan(&start, &end) {
        let (key, raw) = record?;
        found.push((LeaseId(keys::id(&key)), decode("lease", raw)?));
    }
    Ok(found)
}

/// The keys of a lease, in key order.
pub fn lease_keys(view: &dyn View, id: LeaseId) -> Result<Vec<Bytes>, Error> {
    let (start, end) = keys::lease_key_range(id.0);
    view.scan(&start, &end)
        .map(|link| Ok(keys::lease_key_user_key(&link?.0)))
        .collect()
}
