//! Applies entries of another cluster's log to a restored state: of a data directory, or of an
//! archive after a backup.

use backup::fetched::Until;
use backup::log::time_of;
use backup::restored::Replayed;
use base::types::{Index, Term};
use control::control_state::{BATCH_BYTES_MAX, conf_entry};
use prost::Message;
use raft::eraftpb::{ConfChange, ConfChangeType, ConfState, Entry, EntryType};
use state::Batch;
use store::Store;

/// Most entries of one write to the store.
const BATCH_ENTRIES: usize = 100;

/// Applies entries to a state, in order.
pub(super) struct Replay<'a> {
    store: &'a Store,
    level_max: u32,
    end: Until,
    conf: ConfState,
    applied: Index,
    pub(super) done: Replayed,
}

impl<'a> Replay<'a> {
    pub(super) fn new(store: &'a Store, level_max: u32, end: Until) -> Result<Self, String> {
        let describe_error = |error: base::view::Error| error.to_string();
        let meta = state::meta(store).map_err(describe_error)?;
        let applied = base::view::applied(store).map_err(describe_error)?;
        Ok(Replay {
            store,
            level_max,
            end,
            conf: meta.map(|meta| meta.conf).unwrap_or_default(),
            applied: Index(applied.map_or(0, |position| position.index)),
            done: Replayed::default(),
        })
    }

    /// Applies entries. Those that the state already has are skipped.
    pub(super) fn apply<'e>(
        &mut self,
        entries: impl Iterator<Item = &'e Entry>,
    ) -> Result<(), String> {
        let (end, applied) = (self.end, self.applied);
        let mut entries = entries.filter(|entry| entry.index > applied.0).peekable();
        while entries.peek().is_some() && !self.done.is_at_end {
            let batch = Batch::new(self.store).map_err(|error| error.to_string())?;
            let mut batch = batch.with_level_max(self.level_max);
            for entry in entries.by_ref().take(BATCH_ENTRIES) {
                if entry.index != self.applied.0 + 1 {
                    return Err(format!(
                        "entry {} is missing in the log",
                        self.applied.0 + 1
                    ));
                }
                let time_ms = time_of(entry);
                if end.entry.is_some_and(|last| entry.index > last.0)
                    || end.time_ms.is_some_and(|last| time_ms > last)
                {
                    self.done.is_at_end = true;
                    break;
                }
                change_conf(&mut self.conf, entry)?;
                apply(&mut batch, entry, &self.conf).map_err(|error| error.to_string())?;
                self.applied = Index(entry.index);
                self.done.entries += 1;
                self.done.last_ms = self.done.last_ms.max(time_ms);
                if batch.held_bytes() >= BATCH_BYTES_MAX {
                    break;
                }
            }
            let writes = batch.finish();
            self.store
                .write(writes)
                .map_err(|error| error.to_string())?;
        }
        self.done.is_at_end |= end.entry.is_some_and(|last| self.applied >= last);
        Ok(())
    }
}

/// Applies a membership change to the configuration. Ignores all other entries.
pub(super) fn change_conf(conf: &mut ConfState, entry: &Entry) -> Result<(), String> {
    if entry.get_entry_type() == EntryType::EntryNormal {
        return Ok(());
    }
    let change = <ConfChange as Message>::decode(entry.data.clone());
    let change = change.map_err(|error| format!("entry {}: {error}", entry.index))?;
    let id = change.node_id;
    conf.voters.retain(|voter| *voter != id);
    conf.learners.retain(|learner| *learner != id);
    match change.get_change_type() {
        ConfChangeType::AddNode => conf.voters.push(id),
        ConfChangeType::AddLearnerNode => conf.learners.push(id),
        ConfChangeType::RemoveNode => {}
    }
    Ok(())
}

fn apply(batch: &mut Batch<'_>, entry: &Entry, conf: &ConfState) -> Result<(), store::Error> {
    let (index, term) = (Index(entry.index), Term(entry.term));
    if entry.get_entry_type() == EntryType::EntryNormal {
        let payload = entry.data.clone();
        let entry = state::Entry {
            index,
            term,
            payload,
        };
        batch.apply(&entry)?;
    } else {
        // The members are replaced anyway, but a removal also decides which tokens admit a manager.
        batch.apply_conf(&conf_entry(entry, conf.clone())?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::knobs::Knobs;
    use base::member::Member;
    use base::types::ClusterId;
    use kv::command::{Compare, Put, Relation, Target, Txn};
    use state::command::{Command, Limits, Op};

    fn member(id: u64) -> Member {
        Member {
            id,
            name: format!("n{id}"),
            ..Member::default()
        }
    }

    fn founded(dir: &std::path::Path) -> Store {
        let store = Store::create(dir, &Knobs::default()).unwrap();
        let genesis = state::genesis(&state::Genesis {
            cluster_id: ClusterId(7),
            members: vec![member(1), member(2)],
            limits: Limits::default(),
            position: (Index(1), Term(1)),
        });
        store.write(genesis).unwrap();
        store
    }

    fn entry(index: u64, op: Op) -> Entry {
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        Entry {
            index,
            term: 1,
            data: command.encode_to_vec().into(),
            ..Entry::default()
        }
    }

    #[test]
    fn large_entries_are_written_before_a_batch_has_all_its_entries() {
        let dir = tempfile::tempdir().unwrap();
        let store = founded(dir.path());
        let put = Put {
            key: "a".into(),
            value: vec![1; 1 << 20].into(),
            ..Put::default()
        };
        let entries = Vec::from_iter((2..40).map(|index| entry(index, Op::Put(put.clone()))));
        let written = || base::view::applied(&store).unwrap().unwrap().index;
        let entries = entries.iter();
        let entries = entries.inspect(|entry| assert!(entry.index < written() + 20));
        let mut replay = Replay::new(&store, 1, Until::default()).unwrap();
        replay.apply(entries).unwrap();
        assert_eq!(written(), 39);
    }

    /// The store panics on such a key; the state in memory does not.
    #[test]
    fn a_very_long_key_in_a_comparison_does_not_reach_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let store = founded(dir.path());
        let range = |key: Vec<u8>, end: &'static str| Compare {
            key: key.into(),
            range_end: end.into(),
            target: Target::ModRevision as i32,
            relation: Relation::Equal as i32,
            ..Compare::default()
        };
        let txn = Txn {
            compare: vec![range(b"a".to_vec(), "z"), range(vec![b'b'; 65_536], "c")],
            ..Txn::default()
        };
        let mut replay = Replay::new(&store, 1, Until::default()).unwrap();
        replay.apply([entry(2, Op::Txn(txn))].iter()).unwrap();
    }

    #[test]
    fn a_removed_manager_stays_removed() {
        let dir = tempfile::tempdir().unwrap();
        let store = founded(dir.path());
        let removal = ConfChange {
            change_type: ConfChangeType::RemoveNode as i32,
            node_id: 2,
            ..ConfChange::default()
        };
        let entry = Entry {
            entry_type: EntryType::EntryConfChange as i32,
            index: 2,
            term: 1,
            data: removal.encode_to_vec().into(),
            ..Entry::default()
        };
        let mut replay = Replay::new(&store, 1, Until::default()).unwrap();
        replay.apply([entry].iter()).unwrap();
        assert_eq!(state::members(&store).unwrap(), [member(1)]);
    }
}
