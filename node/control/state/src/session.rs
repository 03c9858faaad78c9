//! Client sessions: a command that is sent twice is executed once.
//!
//! A client whose request timed out cannot know whether it was committed, so its retry may put the
//! command into the log twice. The client therefore numbers its commands, and the session stores
//! the number and outcome of the last one (Raft thesis 6.3).
//!
//! A command closes a session. If there are too many, the least recently used one is evicted. Use
//! is measured in log indexes and not in time, so all replicas evict the same one.

use super::apply::{Batch, CommandContext, NOTHING};
use super::command::{Done, Outcome, SessionClose, SessionDone};
use super::keys;
use super::record::Session;
use base::error::Refusal;
use base::view::{Error, View};
use bytes::Bytes;
use kv::command::{Step as StepDone, TxnDone};
use kv::record::{decode, encode};
use kv::{Abort, refuse};
use prost::Message;

/// Largest outcome that a session stores completely, bytes. Previous values and reads are removed
/// from larger ones.
const OUTCOME_BYTES_MAX: usize = 4 << 10;
/// Maximum number of sessions dropped by one entry, so that lowering the limit does not make an
/// entry slow.
const EVICTIONS_MAX: usize = 8;

impl Batch<'_> {
    /// Starts a command of a session. Returns the stored outcome if the command was executed
    /// before.
    pub(super) fn begin_session(
        &mut self,
        context: &CommandContext,
        id: u64,
        seq: u64,
    ) -> Result<Option<Outcome>, Abort> {
        let key = keys::session(id);
        // Never recreate a missing session: its last outcome is gone, so a retry would be executed
        // a second time.
        let raw = self.over.get(&key)?.ok_or_else(unknown)?;
        let mut session: Session = decode("session", raw.clone())?;
        let valid_from = self.meta.site.as_ref().map_or(0, |site| site.sessions_from);
        // A session of another user looks like a missing one, because its outcome may contain
        // values that this user must not read. Sessions from before this site became a standby are
        // void too.
        if session.owner != context.user || session.used_index < valid_from {
            return Err(unknown());
        }
        // A new session is at zero, so a command with that number would not be a new one.
        if seq == 0 {
            return Err(refuse(Refusal::Invalid, "sequence numbers start at 1"));
        }
        // The client has moved on, so this is a delayed duplicate. Its outcome is no longer stored,
        // and executing it could undo a later write.
        if seq < session.seq {
            return Err(refuse(
                Refusal::SessionStale,
                format!("the session is already at sequence number {}", session.seq),
            ));
        }
        let replay = session.outcome.clone().filter(|_| seq == session.seq);
        // A retry counts as use too: a client that is still retrying needs its session most.
        self.over
            .replace(keys::session_use(session.used_index, id), Some(&[]), None);
        session.used_index = context.index;
        self.record_use(id, context.index);
        self.over.replace(key, Some(&raw), Some(encode(&session)));
        Ok(replay.map(|outcome| Outcome {
            replayed: true,
            ..outcome
        }))
    }

    /// Stores the outcome, unless the command closed the session.
    pub(super) fn end_session(
        &mut self,
        id: u64,
        seq: u64,
        outcome: &Outcome,
    ) -> Result<(), Error> {
        let key = keys::session(id);
        let Some(raw) = self.over.get(&key)? else {
            return Ok(());
        };
        let mut session: Session = decode("session", raw.clone())?;
        debug_assert!(
            seq > session.seq,
            "a command of a session was executed twice"
        );
        session.seq = seq;
        session.outcome = Some(outcome_to_store(outcome));
        self.over.replace(key, Some(&raw), Some(encode(&session)));
        Ok(())
    }

    pub(super) fn session_open(&mut self, context: &CommandContext) -> Result<Done, Abort> {
        // The id comes from the entry's index, so it is unique and the same on every replica.
        let id = self.new_id(context);
        let session = Session {
            used_index: context.index,
            owner: context.user.clone(),
            ..Session::default()
        };
        self.over
            .replace(keys::session(id), None, Some(encode(&session)));
        self.record_use(id, context.index);
        self.meta.sessions += 1;
        self.evict()?;
        Ok(Done::Session(SessionDone { id }))
    }

    pub(super) fn session_close(
        &mut self,
        context: &CommandContext,
        close: &SessionClose,
    ) -> Result<Done, Abort> {
        let raw = self.over.get(&keys::session(close.id))?;
        let raw = raw.ok_or_else(unknown)?;
        if decode::<Session>("session", raw.clone())?.owner != context.user {
            return Err(unknown());
        }
        self.remove_session(close.id, &raw)?;
        Ok(NOTHING)
    }

    /// Adds the session to the index that orders sessions by their last use.
    fn record_use(&mut self, id: u64, index: u64) {
        let key = keys::session_use(index, id);
        self.over.replace(key, None, Some(Bytes::new()));
    }

    /// Drops the least recently used sessions while there are too many.
    fn evict(&mut self) -> Result<(), Error> {
        for _ in 0..EVICTIONS_MAX {
            // At least one, or a new session would be evicted by the entry that opens it.
            if self.meta.sessions <= self.meta.limits.sessions_max.max(1) {
                return Ok(());
            }
            let (start, end) = keys::session_use_range(self.meta.session_floor);
            let oldest = self.over.scan(&start, &end).next().transpose()?;
            let (key, _) = oldest.ok_or_else(|| Error::corrupt("sessions miscounted"))?;
            let (used_index, id) = keys::session_use_parts(&key);
            let raw = self.over.get(&keys::session(id))?;
            self.remove_session(
                id,
                &raw.ok_or_else(|| Error::corrupt("a session is missing"))?,
            )?;
            // The next scan starts here, so it need not skip the deleted records before it.
            self.meta.session_floor = used_index;
        }
        Ok(())
    }

    fn remove_session(&mut self, id: u64, raw: &Bytes) -> Result<(), Error> {
        let session: Session = decode("session", raw.clone())?;
        let used = keys::session_use(session.used_index, id);
        self.over.replace(used, Some(&[]), None);
        self.over.replace(keys::session(id), Some(raw), None);
        self.meta.sessions = self.meta.sessions.saturating_sub(1);
        Ok(())
    }
}

/// The part of an outcome that a session stores. A large one loses the records that it returned,
/// which bounds the size of sessions. A retry still learns whether the command took effect.
fn outcome_to_store(outcome: &Outcome) -> Outcome {
    let mut outcome = outcome.clone();
    if outcome.encoded_len() <= OUTCOME_BYTES_MAX {
        return outcome;
    }
    outcome.is_partial = true;
    match &mut outcome.done {
        Some(Done::Put(put)) => put.prev = None,
        Some(Done::Delete(delete)) => delete.prev.clear(),
        Some(Done::Txn(txn)) => remove_records(txn),
        _ => {}
    }
    outcome
}

fn remove_records(txn: &mut TxnDone) {
    for result in &mut txn.results {
        match &mut result.step {
            Some(StepDone::Put(put)) => put.prev = None,
            Some(StepDone::Delete(delete)) => delete.prev.clear(),
            Some(StepDone::Get(get)) => get.kvs.clear(),
            Some(StepDone::Txn(txn)) => remove_records(txn),
            None => {}
        }
    }
}

fn unknown() -> Abort {
    refuse(
        Refusal::SessionUnknown,
        "no such session; it may have been dropped: open a new one",
    )
}
