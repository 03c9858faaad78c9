//! The state of a cluster that is one of two sites ([`cluster_types::site`]).
//!
//! Here: the command, and which commands a site refuses. [`kv::site`] copies the keys, and
//! [`crate::cluster`] changes the role.

use crate::apply::{Batch, CommandContext, NOTHING};
use crate::cluster::{KeySummary, SiteChange};
use crate::command::{Command, Done, Nothing, Op};
use base::error::Refusal;

use base::view::Error;
use bytes::Bytes;
use cluster_types::site::{REVISION_GAP, Site, SiteRole};
use kv::site::{Import, ImportAction, KeyBatch, LeaseChanges, Phase, SiteMeta};
use kv::{Abort, refuse};

/// Range of [`SiteMeta::id_offset`]. Ids stay exact in JSON.
const ID_SPREAD: u64 = 500 * REVISION_GAP;

/// Why a primary in mode `lease` refuses a request.
pub const NO_LEASE: &str =
    "this manager has no lease from the standby site or a witness: the standby may have taken over";

const IMPORTING: &str =
    "an import is not complete: wait for it, or run `seaworthy kv import` again or with --cancel";

/// A command of a site.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SiteCommand {
    /// Term of the leader that decided it; zero for a request of an operator. The command is
    /// refused in another term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// With a term: the version of the site's role for which it was decided.
    #[prost(uint64, tag = "2")]
    pub version: u64,
    #[prost(oneof = "SiteStep", tags = "10, 11, 12, 13, 14, 45, 46, 47")]
    pub step: Option<SiteStep>,
}

#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum SiteStep {
    /// JSON of a [`SiteChange`].
    #[prost(bytes = "bytes", tag = "10")]
    Change(Bytes),
    #[prost(message, boxed, tag = "11")]
    Keys(Box<KeyBatch>),
    #[prost(message, tag = "12")]
    Leases(LeaseChanges),
    /// Starts a full copy.
    #[prost(message, tag = "13")]
    StartCopy(Nothing),
    /// Starts a full copy from a backup with this revision.
    #[prost(uint64, tag = "45")]
    StartSeed(u64),
    /// The next keys of that backup.
    #[prost(message, boxed, tag = "46")]
    Seed(Box<KeyBatch>),
    /// A full copy from etcd, for a cluster that is not paired.
    #[prost(message, boxed, tag = "47")]
    Import(Box<Import>),
    /// Changes nothing itself. Each entry continues the local work of a [`kv::site::Phase`].
    #[prost(message, tag = "14")]
    Continue(Nothing),
}

impl From<SiteChange> for SiteStep {
    fn from(change: SiteChange) -> Self {
        let json = serde_json::to_vec(&change).expect("changes are plain data with text keys");
        SiteStep::Change(json.into())
    }
}

impl Batch<'_> {
    /// Refuses a change of the data that sites share, unless this site is the primary. This comes
    /// before the session, which must neither store the refusal nor acknowledge a repeated write.
    pub(crate) fn check_site(&self, command: &Command) -> Result<(), Abort> {
        let Some(site) = &self.meta.site else {
            return Ok(());
        };
        let has_lease = site.lease_epoch == 0 || site.lease_epoch == command.site_lease_epoch;
        let reason = match site.refusal.as_str() {
            _ if site.is_importing() => IMPORTING,
            "" if has_lease => return Ok(()),
            "" => NO_LEASE,
            reason => reason,
        };
        let is_refused = match &command.op {
            Some(Op::Put(_) | Op::Delete(_) | Op::Txn(_) | Op::FirstRevision(_)) => true,
            Some(Op::LeaseGrant(_) | Op::LeaseRevoke(_) | Op::LeaseKeepAlive(_)) => true,
            Some(Op::LeaseExpire(_)) => self.meta.is_passive(),
            // The export of a fenced site needs the history.
            Some(Op::Compact(compact)) => !site.follows && compact.revision > self.meta.compacted,
            Some(Op::CompactNamespace(compact)) => !site.follows && compact.revision != 0,
            Some(Op::Site(command)) => {
                site.is_importing() && !matches!(command.step, Some(SiteStep::Import(_)))
            }
            // Services and topics go on.
            _ if site.is_importing() => false,
            Some(Op::Cluster(command)) => crate::ClusterCommand::from_json(&command.json)
                .is_ok_and(|command| command.needs_primary()),
            _ => false,
        };
        if is_refused {
            return Err(refuse(Refusal::NotPrimary, reason));
        }
        Ok(())
    }

    /// The id of a session that this entry creates.
    pub(crate) fn new_id(&self, context: &CommandContext) -> u64 {
        context.index + self.meta.site.as_ref().map_or(0, |site| site.id_offset)
    }

    pub(crate) fn site_command(
        &mut self,
        context: &CommandContext,
        command: &SiteCommand,
    ) -> Result<Done, Abort> {
        let site = self.meta.site.as_ref();
        let version = site.map_or(0, |site| site.version);
        if command.term != 0 && (command.term, command.version) != (self.applied.term, version) {
            return Err(refuse(
                Refusal::Conflict,
                "the leader or the role of the site has changed",
            ));
        }
        if let Some(SiteStep::Keys(_) | SiteStep::StartCopy(_)) = command.step {
            self.with_keys(|keys| keys.check_no_seed(context.time_ms))?;
        }
        let site = self.meta.site.as_ref();
        match &command.step {
            Some(SiteStep::Change(json)) => {
                let change = serde_json::from_slice(json)
                    .map_err(|why| context.unreadable(format!("cannot read the change: {why}")))?;
                self.change_site(context, &change)?;
            }
            Some(SiteStep::Import(import)) => {
                if matches!(import.action(), ImportAction::Start | ImportAction::Install) {
                    self.check_writable(context)?;
                }
                self.key_command(context, |keys, at| keys.import(at, import))?;
            }
            None => return Err(context.unreadable("unknown step".to_owned())),
            Some(_) if !site.is_some_and(|site| site.follows) => {
                return Err(refuse(Refusal::Conflict, "this site is not a standby"));
            }
            Some(SiteStep::Keys(batch)) => {
                self.key_command(context, |keys, at| keys.follow_primary(at, batch))?;
            }
            Some(SiteStep::Leases(changes)) => {
                self.with_keys(|keys| keys.follow_leases(changes))?
            }
            Some(SiteStep::StartCopy(_)) => {
                self.check_installed()?;
                self.with_keys(|keys| keys.discard_staged(true))?;
            }
            Some(SiteStep::StartSeed(revision)) => {
                self.check_installed()?;
                self.change_site(context, &SiteChange::StartSeed(*revision))?;
                self.with_keys(|keys| keys.start_seed(context.time_ms, *revision))?;
            }
            Some(SiteStep::Seed(page)) => {
                self.key_command(context, |keys, at| keys.follow_seed(at, page))?
            }
            Some(SiteStep::Continue(_)) => {}
        }
        Ok(NOTHING)
    }

    fn change_site(&mut self, context: &CommandContext, change: &SiteChange) -> Result<(), Abort> {
        use SiteChange::{EndPromotion, Pair, Remove};
        self.check_copy(change)?;
        let was_passive = self.meta.is_passive();
        let at = self.entry_context(context);
        let keys = KeySummary {
            revision: self.meta.revision,
            count: self.meta.keys,
        };
        let (before, result, after) = self.change_cluster(|cluster| {
            let before = cluster.site.as_ref().map(|site| site.state.version);
            let result = cluster.change_site(&context.user, change, keys, at, context.wall_ms);
            (before, result, cluster.site.clone())
        })?;
        result.map_err(|refused| refuse(refused.why, refused.message))?;
        self.set_site(after.as_deref())?;
        if *change == Remove && was_passive {
            // The other site may have skipped one gap, and written after it.
            self.skip_revisions(2 * REVISION_GAP);
        }
        let Some(site) = after.filter(|site| Some(site.state.version) != before) else {
            return Ok(());
        };
        let has_loss = site
            .state
            .failover
            .is_some_and(|failover| failover.loss.is_some());
        match (change, site.state.role) {
            (Pair(_) | SiteChange::Rejoin { .. }, SiteRole::Standby | SiteRole::Follower) => {
                self.site_meta().sessions_from = context.index;
                self.with_keys(|keys| keys.discard_staged(true))?;
            }
            (EndPromotion { .. }, SiteRole::Primary) if has_loss => {
                self.skip_revisions(REVISION_GAP);
            }
            _ => {}
        }
        Ok(())
    }

    /// A watch that comes from the other site may have seen lost changes. It must read the keys
    /// again.
    fn skip_revisions(&mut self, count: u64) {
        self.meta.revision += count;
        self.meta.compacted = self.meta.revision;
    }

    /// Refuses a change that must wait for a full copy.
    fn check_copy(&mut self, change: &SiteChange) -> Result<(), Abort> {
        let is_copying = self.meta.phase() != Phase::Idle;
        match change {
            SiteChange::Pair(_) | SiteChange::Remove => self.check_installed(),
            // It may fence a follower, which then exports its keys.
            SiteChange::Observe(_) => self.check_installed(),
            SiteChange::StartPromotion(promotion) if is_copying && !promotion.accept_loss => {
                let message = "a full copy is in progress: wait for it, or add --accept-loss";
                Err(refuse(Refusal::Conflict, message))
            }
            // Before the first one, a seed may have begun since the keys were read, and go back.
            SiteChange::Progress {
                synced_ms: Some(_),
                primary_revision,
                ..
            } if is_copying || self.meta.revision < *primary_revision => {
                match self.change_cluster(|cluster| cluster.site.as_ref()?.synced_ms)? {
                    Some(_) => Ok(()),
                    None => Err(refuse(Refusal::Conflict, "the copy is not complete")),
                }
            }
            SiteChange::EndPromotion { is_complete } => {
                let promotion = self.change_cluster(|cluster| cluster.site.as_ref()?.promotion)?;
                if *is_complete || promotion.is_some_and(|promotion| promotion.accept_loss) {
                    self.check_installed()
                } else {
                    Ok(())
                }
            }
            _ => Ok(()),
        }
    }

    /// Copies what commands for keys need to know of the site.
    pub(crate) fn set_site(&mut self, site: Option<&Site>) -> Result<(), Error> {
        let follows = site.is_some_and(|site| site.state.role.follows());
        if self.site_meta().follows && !follows {
            self.with_keys(|keys| keys.discard_staged(false))?;
        }
        let id_offset = REVISION_GAP + self.meta.cluster_id % ID_SPREAD;
        let meta = self.site_meta();
        if follows && meta.id_offset == 0 {
            meta.id_offset = id_offset;
        }
        meta.follows = follows;
        meta.version = site.map_or(0, |site| site.state.version);
        meta.refusal = site.and_then(Site::refusal).unwrap_or_default();
        let leased = site.filter(|site| site.needs_lease());
        meta.lease_epoch = leased.map_or(0, |site| site.state.epoch);
        Ok(())
    }

    fn check_installed(&mut self) -> Result<(), Abort> {
        self.with_keys(|keys| keys.check_installed())
    }

    fn site_meta(&mut self) -> &mut SiteMeta {
        self.meta.site.get_or_insert_default()
    }
}
