//! Applies one entry: decodes it, checks the session, executes the command, builds the outcome, and
//! cleans up.
//!
//! A [`Batch`] applies several entries over one view and returns all their writes at the end. After
//! an [`Error`] the batch may contain some of an entry's writes and must be dropped.
//!
//! Every replica runs this code on the same entries and must end up with the same bytes. So an
//! outcome may depend only on the state and the entry: not on a clock, on local settings, or on
//! where a batch begins.

use super::command::{Bundle, BundleDone, Command, Done, Nothing, Op, Outcome, WRITER};
use super::record::{self, Meta};
use crate::ClusterState;
use base::error::Refusal;
use base::types::{Index, Revision, Term};
use base::view::{Applied, Error, Overlay, View, Writes, record_hash};
use bytes::Bytes;
use kv::command::DeleteDone;
use kv::record::encode;
use kv::{Abort, TXN_READ_BUDGET, refuse};
use prost::Message;
use std::sync::Arc;

pub(super) const NOTHING: Done = Done::Nothing(Nothing {});
/// With debug assertions, the keys are checked if a batch begins at a multiple of this index.
const CHECK_INTERVAL: u64 = 512;
/// A batch ends when its transactions have read this many records.
const READ_RECORDS_MAX: u64 = 10_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub index: Index,
    pub term: Term,
    /// An encoded [`Command`]; empty for the entry with which a new leader starts its term.
    pub payload: Bytes,
}

/// The command being executed.
#[derive(Default)]
pub(super) struct CommandContext {
    /// Index of its entry.
    pub(super) index: u64,
    /// The leader's timestamp, milliseconds. It is ahead of `wall_ms` if a clock was set back.
    pub(super) time_ms: u64,
    /// Leader's wall clock, milliseconds.
    pub(super) wall_ms: u64,
    /// Version of the binary that wrote the command, as [`WRITER`]; zero if unknown.
    pub(super) writer: u32,
    /// The user whose request it is; may be empty.
    pub(super) user: String,
    /// See [`Command::grants`].
    pub(super) grants: Bytes,
}

impl CommandContext {
    /// The context of the entry `index`, before its command is decoded.
    pub(super) fn at(index: Index) -> Self {
        CommandContext {
            index: index.0,
            ..CommandContext::default()
        }
    }

    /// Handles a command that cannot be decoded. If this version wrote it, all managers reject it
    /// alike. If another version wrote it, managers of that version may have executed it. Rejecting
    /// it here would make the replicas diverge, so this one must stop.
    pub(super) fn unreadable(&self, why: String) -> Abort {
        match self.writer {
            0 | WRITER => refuse(Refusal::Invalid, why),
            writer => Abort::Error(Error::unknown_entry(self.index, writer, WRITER, why)),
        }
    }
}

/// Entries being applied on top of a view.
pub struct Batch<'a> {
    /// The state including the writes so far; its hash excludes the meta record.
    pub(super) over: Overlay<'a>,
    pub(super) meta: Meta,
    /// The meta record as stored in the view.
    meta_before: Bytes,
    /// The applied position as stored in the view.
    applied_before: Bytes,
    /// Position after the last entry. Its hash is only updated by [`Batch::finish`].
    pub(super) applied: Applied,
    /// The in-memory cluster state (services, topics, access) after the last entry; `None` until it
    /// is needed.
    pub(super) cluster: Option<Arc<ClusterState>>,
    /// Whether the batch changed `cluster`.
    pub(super) cluster_changed: bool,
    /// Whether the current entry removes compacted history even if little of it is waiting.
    pub(super) must_sweep: bool,
    has_compacted_namespace: bool,
    /// Bytes of records in the outcomes so far.
    result_bytes: usize,
    /// Records that the batch's transactions have read.
    read_records: u64,
    /// Highest feature level that this replica reads.
    pub(super) level_max: u32,
}

impl<'a> Batch<'a> {
    /// Starts a batch on a founded state.
    pub fn new(view: &'a dyn View) -> Result<Self, Error> {
        let record::FoundedState {
            meta,
            applied,
            meta_bytes: meta_before,
            applied_bytes: applied_before,
        } = record::founded(view)?;
        if cfg!(debug_assertions)
            && applied.index > 0
            && applied.index.is_multiple_of(CHECK_INTERVAL)
        {
            // Only violated invariants matter here. Ordinary reads report errors of the store.
            kv::check_invariants(view).ok();
        }
        // The hash is a sum over records, so one record can be taken out and added back. The meta
        // record changes with most entries and is only written by `finish`.
        let meta_hash = record_hash(&base::view::META_KEY, &meta_before);
        Ok(Batch {
            over: Overlay::new(view, applied.state_hash.wrapping_sub(meta_hash)),
            meta,
            meta_before,
            applied_before,
            applied,
            cluster: None,
            cluster_changed: false,
            must_sweep: false,
            has_compacted_namespace: false,
            result_bytes: 0,
            read_records: 0,
            level_max: u32::MAX,
        })
    }

    /// Provides the in-memory cluster state, so that the batch need not load it. It must match the
    /// records of the view.
    pub fn with_cluster(mut self, cluster: Arc<ClusterState>) -> Self {
        self.cluster = Some(cluster);
        self
    }

    /// The cluster state after the last entry, if the batch changed it.
    pub fn changed_cluster(&self) -> Option<Arc<ClusterState>> {
        self.cluster.clone().filter(|_| self.cluster_changed)
    }

    /// Applies the next entry. Its index must follow the last applied one.
    pub fn apply(&mut self, entry: &Entry) -> Result<Outcome, Error> {
        self.advance(entry.index, entry.term);
        let done = self.run_command(entry)?;
        // Background work advances with each entry and not on a timer, so that all replicas do the
        // same work at the same index.
        self.with_keys(|keys| keys.continue_copy(entry.index.0))?;
        self.sweep(entry.index.0)?;
        Ok(done)
    }

    /// Approximate memory held by the batch for its writes and outcomes, bytes.
    pub fn held_bytes(&self) -> usize {
        self.over.bytes() + self.result_bytes
    }

    /// Whether the batch has read so much that it should end, because the state is locked while it
    /// is applied. This may include reads that differ between replicas and that no entry's budget
    /// counts: where a batch ends changes no outcome.
    pub fn is_read_budget_used(&self) -> bool {
        self.read_records >= READ_RECORDS_MAX || self.over.read_bytes() >= TXN_READ_BUDGET.bytes
    }

    pub fn has_compacted_namespace(&self) -> bool {
        self.has_compacted_namespace
    }

    pub fn applied_index(&self) -> Index {
        Index(self.applied.index)
    }

    pub fn revision(&self) -> Revision {
        Revision(self.meta.revision)
    }

    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// The state after the last entry.
    pub fn view(&self) -> &dyn View {
        // The meta record and the position are outdated until `finish`. Readers of keys, leases and
        // members do not need them.
        &self.over
    }

    /// Hash of the whole state after the last entry.
    pub fn state_hash(&self) -> u64 {
        let meta = record_hash(&base::view::META_KEY, &encode(&self.meta));
        self.over.hash().wrapping_add(meta)
    }

    /// Position and hash after the last entry.
    pub fn position(&self) -> Applied {
        Applied {
            state_hash: self.state_hash(),
            ..self.applied
        }
    }

    /// All writes of the batch, including the meta record and the applied position. The position is
    /// stored with the data, so that replay after a crash resumes at exactly the next entry.
    pub fn finish(self) -> Writes {
        let applied = self.position();
        let (meta, applied) = (Some(encode(&self.meta)), Some(encode(&applied)));
        // These two records were kept outside the overlay, so that they are written once per batch
        // and not once per entry.
        let (mut over, key) = (self.over, Bytes::from_static);
        over.replace(key(&base::view::META_KEY), Some(&self.meta_before), meta);
        over.replace(
            key(&base::view::APPLIED_KEY),
            Some(&self.applied_before),
            applied,
        );
        over.into_writes()
    }

    /// Moves the position to the next entry.
    pub(super) fn advance(&mut self, index: Index, term: Term) {
        debug_assert_eq!(
            index.0,
            self.applied.index + 1,
            "entries are applied in order, each once"
        );
        debug_assert!(
            term.0 >= self.applied.term,
            "terms never fall along the log"
        );
        self.applied.index = index.0;
        self.applied.term = term.0;
    }

    /// Decodes an entry and executes its command.
    fn run_command(&mut self, entry: &Entry) -> Result<Outcome, Error> {
        let mut context = CommandContext::at(entry.index);
        if entry.payload.is_empty() {
            return Ok(self.outcome(&context, NOTHING));
        }
        let command = match Command::decode(entry.payload.clone()) {
            Ok(command) => command,
            Err(error) => {
                let stop = refuse(Refusal::Invalid, format!("unreadable command: {error}"));
                return self.finish_command(context, Err(stop));
            }
        };
        context.time_ms = command.time_ms;
        context.wall_ms = command.time_ms.saturating_sub(command.ahead_ms);
        context.writer = command.writer;
        context.user.clone_from(&command.user);
        context.grants = command.grants.clone();
        // Protobuf decoding silently drops unknown fields, which shows as a shorter encoding.
        // Executing the rest could ignore a condition that newer replicas honor.
        if command.writer > WRITER && command.encoded_len() != entry.payload.len() {
            let stop =
                context.unreadable("it has fields that are unknown to this version".to_owned());
            return self.finish_command(context, Err(stop));
        }
        self.check_level(entry.index, &command)?;
        self.run_in_session(context, &command)
    }

    /// Executes a command, within its session if it has one.
    fn run_in_session(
        &mut self,
        context: CommandContext,
        command: &Command,
    ) -> Result<Outcome, Error> {
        if let Err(stop) = self.check_site(command) {
            return self.finish_command(context, Err(stop));
        }
        if command.session == 0 {
            let result = self.execute(&context, command);
            return self.finish_command(context, result);
        }
        match self.begin_session(&context, command.session, command.seq) {
            // A retry of a command that was already executed: return the first outcome.
            Ok(Some(replay)) => return Ok(replay),
            Ok(None) => {}
            Err(stop) => return self.finish_command(context, Err(stop)),
        }
        let result = self.execute(&context, command);
        let outcome = self.finish_command(context, result)?;
        // Refusals are stored too. Otherwise a delayed duplicate could succeed after the client was
        // told that the command had failed.
        self.end_session(command.session, command.seq, &outcome)?;
        Ok(outcome)
    }

    /// Executes a command. Rejection happens before the first write, or its writes are rolled back.
    fn execute(&mut self, context: &CommandContext, command: &Command) -> Result<Done, Abort> {
        if changes_keys(&command.op) {
            self.check_writable(context)?;
        }
        if command.fence != 0 {
            self.check_fence(command.fence)?;
        }
        if !command.limits.is_empty() {
            self.with_keys(|keys| keys.check_limits(&command.limits))?;
        }
        match &command.op {
            Some(Op::Put(put)) => self
                .key_command(context, |keys, at| keys.put_command(at, put))
                .map(Done::Put),
            Some(Op::Delete(delete)) => self
                .key_command(context, |keys, at| keys.delete_command(at, delete))
                .map(Done::Delete),
            Some(Op::Txn(txn)) => self
                .key_command(context, |keys, at| keys.txn_command(at, txn))
                .map(Done::Txn),
            Some(Op::LeaseGrant(grant)) => self
                .key_command(context, |keys, at| keys.lease_grant(at, grant))
                .map(Done::Lease),
            Some(Op::LeaseRevoke(revoke)) => {
                let ending = self.key_command(context, |keys, at| keys.lease_revoke(at, revoke))?;
                Ok(ending.map_or(NOTHING, Done::Lease))
            }
            Some(Op::LeaseKeepAlive(alive)) => self
                .with_keys(|keys| keys.lease_keep_alive(alive))
                .map(Done::Lease),
            Some(Op::LeaseExpire(expire)) => {
                self.key_command(context, |keys, at| keys.lease_expire(at, expire))?;
                Ok(NOTHING)
            }
            Some(Op::SessionOpen(_)) => self.session_open(context),
            Some(Op::SessionClose(close)) => self.session_close(context, close),
            Some(Op::Compact(compact)) => {
                self.must_sweep = true;
                self.with_keys(|keys| keys.compact(compact))?;
                Ok(NOTHING)
            }
            Some(Op::CompactNamespace(compact)) => {
                self.has_compacted_namespace = true;
                let more = self.with_keys(|keys| keys.compact_namespace(compact))?;
                Ok(Done::Delete(DeleteDone {
                    more,
                    ..DeleteDone::default()
                }))
            }
            Some(Op::FirstRevision(_)) => {
                self.meta.revision = self.meta.revision.max(1);
                Ok(NOTHING)
            }
            Some(Op::MemberUpdate(member)) => self.member_update(member),
            Some(Op::SetLimits(limits)) => self.set_limits(limits),
            Some(Op::Cluster(command)) => self.cluster_command(context, command),
            Some(Op::Site(command)) => self.site_command(context, command),
            Some(Op::RaiseLevel(raise)) => self.raise_level(context, raise),
            Some(Op::Bundle(bundle)) if command.session == 0 => self.run_bundle(context, bundle),
            Some(Op::Bundle(_)) => Err(context.unreadable("a bundle has no session".to_owned())),
            None => Err(context.unreadable("unknown operation".to_owned())),
        }
    }

    /// Executes the commands of a bundle in order, each with its own session and outcome.
    fn run_bundle(&mut self, context: &CommandContext, bundle: &Bundle) -> Result<Done, Abort> {
        // Other commands derive ids from the index of their entry, so two of them in one entry
        // would get the same id.
        let may_share = |command: &Command| matches!(command.op, Some(Op::Put(_) | Op::Txn(_)));
        if !bundle.commands.iter().all(may_share) {
            return Err(context.unreadable("a bundle has only puts and transactions".to_owned()));
        }
        let mut outcomes = Vec::with_capacity(bundle.commands.len());
        for command in &bundle.commands {
            let context = CommandContext {
                user: command.user.clone(),
                grants: Bytes::new(),
                ..*context
            };
            outcomes.push(self.run_in_session(context, command)?);
        }
        Ok(Done::Bundle(BundleDone { outcomes }))
    }

    /// Executes a command that may change keys, and counts what it has used.
    pub(super) fn key_command<T>(
        &mut self,
        context: &CommandContext,
        command: impl FnOnce(&mut kv::Batch<'_, 'a>, &mut kv::CommandContext) -> Result<T, Abort>,
    ) -> Result<T, Abort> {
        let (result, used) =
            self.with_keys(|keys| keys.run(context.index, context.time_ms, command));
        self.result_bytes += used.result_bytes;
        self.read_records += TXN_READ_BUDGET.records - used.read_budget.records;
        result
    }

    /// Runs `change` on the key-value store. The `kv` crate does not know this crate's meta record,
    /// so its fields are copied in and back out.
    pub(super) fn with_keys<T>(&mut self, change: impl FnOnce(&mut kv::Batch<'_, 'a>) -> T) -> T {
        let all = &mut self.meta;
        let meta = kv::record::Meta {
            format: all.format,
            revision: all.revision,
            compacted: all.compacted,
            sweep_revision: all.sweep_revision,
            sweep_sub: all.sweep_sub,
            keys: all.keys,
            kept_revision: all.kept_revision,
            history_bytes: all.history_bytes,
            feature_level: all.feature_level,
            namespace_count: all.namespace_count,
            namespaces_history_bytes: all.namespaces_history_bytes,
            namespaces_compacted: all.namespaces_compacted,
            site: all.site.take(),
        };
        let over = &mut self.over;
        let mut keys = kv::Batch { over, meta };
        let result = change(&mut keys);
        kv::record::Meta {
            format: all.format,
            revision: all.revision,
            compacted: all.compacted,
            sweep_revision: all.sweep_revision,
            sweep_sub: all.sweep_sub,
            keys: all.keys,
            kept_revision: all.kept_revision,
            history_bytes: all.history_bytes,
            feature_level: all.feature_level,
            namespace_count: all.namespace_count,
            namespaces_history_bytes: all.namespaces_history_bytes,
            namespaces_compacted: all.namespaces_compacted,
            site: all.site,
        } = keys.meta;
        result
    }

    /// Runs after each entry: see [`kv::Batch::sweep`].
    pub(super) fn sweep(&mut self, index: u64) -> Result<(), Error> {
        let keep = self.meta.limits.history_revisions;
        let is_requested = std::mem::take(&mut self.must_sweep);
        self.with_keys(|keys| keys.sweep(index, keep, is_requested))
    }

    /// Refuses a change of data while an operator keeps the cluster read-only. It compares the
    /// entry's timestamp, so all replicas agree on when that ends.
    pub(super) fn check_writable(&self, context: &CommandContext) -> Result<(), Abort> {
        if context.time_ms < self.meta.read_only_until_ms {
            return Err(refuse(Refusal::ReadOnly, "the cluster is read-only"));
        }
        Ok(())
    }

    /// Builds a command's outcome. A refusal is the same on every replica and becomes an ordinary
    /// outcome. An error concerns only this replica, so it must never be reported as one.
    fn finish_command(
        &mut self,
        context: CommandContext,
        result: Result<Done, Abort>,
    ) -> Result<Outcome, Error> {
        let done = match result {
            Ok(done) => done,
            Err(Abort::Refused(refused)) => Done::Refused(*refused),
            Err(Abort::Error(error)) => return Err(error),
        };
        if let Done::Cluster(done) = &done {
            self.result_bytes += done.json.len();
        }
        Ok(self.outcome(&context, done))
    }

    /// An outcome with the current revision.
    pub(super) fn outcome(&self, context: &CommandContext, done: Done) -> Outcome {
        Outcome {
            revision: self.meta.revision,
            index: context.index,
            replayed: false,
            is_partial: false,
            done: Some(done),
        }
    }
}

/// Whether a client asks to change keys. Lease expiry does not count: it deletes its keys even
/// while the cluster is read-only.
fn changes_keys(op: &Option<Op>) -> bool {
    match op {
        Some(Op::Put(_) | Op::Delete(_) | Op::LeaseRevoke(_)) => true,
        Some(Op::Txn(txn)) => !txn.only_reads(),
        _ => false,
    }
}
