//! Founding state, Raft configuration, members and shared limits.

use super::apply::{Batch, CommandContext, NOTHING};
use super::command::{Done, Limits, Outcome};
use super::keys;
use super::record::Meta;
use base::error::Refusal;
use base::feature_level;
use base::member::Member;
use base::records::EntryContext;
use base::types::{ClusterId, Index, NodeId, Term};
use base::view::{Applied, Error, FORMAT, View, Writes, record_hash};
use bytes::Bytes;
use kv::record::{decode, encode, fetch};
use kv::{Abort, refuse};
use raft::eraftpb::ConfState;

/// Initial data of a cluster. All founders must write the same.
#[derive(Clone, Debug, PartialEq)]
pub struct Genesis {
    pub cluster_id: ClusterId,
    /// The founding members; all are voters.
    pub members: Vec<Member>,
    /// Limits shared by all replicas. Not taken from a node's own knobs, which may differ.
    /// [`super::command::Op::SetLimits`] changes them.
    pub limits: Limits,
    /// Log position of the founding. The first entry follows it.
    pub position: (Index, Term),
}

/// A committed configuration change.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfEntry {
    pub index: Index,
    pub term: Term,
    /// The configuration after the change, as raft-rs returned it.
    pub conf: ConfState,
    /// A member to add, or whose record is replaced.
    pub add: Option<Member>,
    /// A member to remove.
    pub remove: Option<NodeId>,
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a learner, which gets a new id.
    Add {
        name: String,
        peer: String,
        http: String,
    },
    /// Promotes a learner that has caught up to voter.
    Promote {
        id: NodeId,
    },
    /// Makes a voter a learner, until an operator promotes it.
    Demote {
        id: NodeId,
    },
    Remove {
        id: NodeId,
    },
    /// Transfers leadership to a voter that has caught up.
    Transfer {
        /// Target; zero lets the leader choose the most up-to-date follower.
        to: NodeId,
    },
}

/// The first writes of a new cluster, at revision 0 and this version's feature level.
pub fn genesis(genesis: &Genesis) -> Writes {
    genesis_at_level(genesis, feature_level::MAX)
}

/// The first writes of a cluster that was bootstrapped at `feature_level`.
pub fn genesis_at_level(genesis: &Genesis, feature_level: u32) -> Writes {
    let mut voters: Vec<u64> = genesis.members.iter().map(|member| member.id).collect();
    voters.sort_unstable();
    let meta = Meta {
        format: FORMAT,
        cluster_id: genesis.cluster_id.0,
        next_node_id: voters.last().map_or(1, |last| last + 1),
        conf: ConfState {
            voters,
            ..ConfState::default()
        },
        limits: genesis.limits,
        feature_level,
        ..Meta::default()
    };
    let mut writes = Writes::default();
    let mut hash = 0u64;
    let mut set = |key: Bytes, value: Bytes| {
        hash = hash.wrapping_add(record_hash(&key, &value));
        writes.set(key, Some(value));
    };
    set(Bytes::from_static(&base::view::META_KEY), encode(&meta));
    for member in &genesis.members {
        set(keys::member(member.id), encode(member));
    }
    let (index, term) = genesis.position;
    let applied = Applied {
        index: index.0,
        term: term.0,
        state_hash: hash,
    };
    writes.set(
        Bytes::from_static(&base::view::APPLIED_KEY),
        Some(encode(&applied)),
    );
    writes
}

impl Batch<'_> {
    /// Applies a configuration change. Its index must follow the last applied one.
    pub fn apply_conf(&mut self, entry: &ConfEntry) -> Result<Outcome, Error> {
        self.advance(entry.index, entry.term);
        let mut gone = None;
        if let Some(id) = entry.remove {
            gone = member(&self.over, id)?;
            self.set_member(id.0, None)?;
        }
        if let Some(member) = &entry.add {
            self.meta.next_node_id = self.meta.next_node_id.max(member.id.saturating_add(1));
            self.set_member(member.id, Some(member))?;
        }
        if let Some(gone) = gone {
            self.member_removed(&gone.name, entry.index)?;
            self.demote_machine(&gone, entry)?;
        }
        self.meta.conf = entry.conf.clone();
        self.meta.conf_index = entry.index.0;
        self.sweep(entry.index.0)?;
        Ok(self.outcome(&CommandContext::at(entry.index), NOTHING))
    }

    /// Called after a member called `name` was removed. If no other member has the name, it was not
    /// replaced, and existing tokens no longer admit it.
    fn member_removed(&mut self, name: &str, index: Index) -> Result<(), Error> {
        let others = members(&self.over)?;
        if !name.is_empty() && others.iter().all(|member| member.name != name) {
            self.change_cluster(|cluster| cluster.manager_removed(name, index.0))?;
        }
        Ok(())
    }

    /// Takes from a machine what it had as the manager `gone`.
    fn demote_machine(
        &mut self,
        gone: &base::member::Member,
        entry: &ConfEntry,
    ) -> Result<(), Error> {
        let is_replaced = members(&self.over)?
            .iter()
            .any(|member| member.name == gone.name);
        let feature_level = self.meta.level();
        self.change_cluster(|cluster| {
            let at = EntryContext {
                index: entry.index.0,
                term: entry.term,
                // A configuration change has no timestamp.
                time_ms: cluster.newest_ms(),
                feature_level,
            };
            if !is_replaced {
                cluster.fleet.manager_removed(&gone.name, at);
                cluster.note_manager_left(&gone.name, at);
            }
            cluster.change_access(at.index, |access| {
                access.revoke_machine_keys(NodeId(gone.id), at)
            });
        })
    }

    pub(super) fn set_member(&mut self, id: u64, member: Option<&Member>) -> Result<(), Error> {
        let key = keys::member(id);
        let old = self.over.get(&key)?;
        let new = member.map(encode);
        if old.is_some() || new.is_some() {
            self.over.replace(key, old.as_deref(), new);
        }
        Ok(())
    }

    /// [`super::command::Op::MemberUpdate`]: sets name and addresses, and the incarnation if it is
    /// not set yet.
    pub(super) fn member_update(&mut self, update: &Member) -> Result<Done, Abort> {
        let known = member(&self.over, NodeId(update.id))?
            .ok_or_else(|| refuse(Refusal::Invalid, "no such member"))?;
        let all = members(&self.over)?;
        if all
            .iter()
            .any(|other| other.id != update.id && other.name == update.name)
        {
            return Err(refuse(Refusal::Invalid, "another member has that name"));
        }
        // The update may be older than a demotion, and must not undo it.
        let mut update = Member {
            replaces: known.replaces,
            token: known.token,
            ..update.clone()
        };
        if update.incarnation == 0 {
            update.incarnation = known.incarnation;
        }
        // A member with another incarnation has lost its disk and must rejoin under a new id.
        if known.incarnation != 0 && known.incarnation != update.incarnation {
            return Err(refuse(
                Refusal::Precondition,
                "the member is registered with another incarnation",
            ));
        }
        self.set_member(update.id, Some(&update))?;
        if known.etcd != update.etcd {
            let index = self.applied.index;
            self.change_cluster(|cluster| cluster.etcd_address_changed(index))?;
        }
        Ok(NOTHING)
    }

    pub(super) fn set_limits(&mut self, limits: &Limits) -> Result<Done, Abort> {
        if limits.sessions_max == 0 || limits.history_revisions == 0 {
            return Err(refuse(Refusal::Invalid, "limits must not be zero"));
        }
        self.meta.limits = *limits;
        Ok(NOTHING)
    }
}

pub fn member(view: &dyn View, id: NodeId) -> Result<Option<Member>, Error> {
    fetch(view, "member", &keys::member(id.0))
}

/// All members, by id.
pub fn members(view: &dyn View) -> Result<Vec<Member>, Error> {
    let (start, end) = keys::member_range();
    let records = view.scan(&start, &end);
    records.map(|record| decode("member", record?.1)).collect()
}
