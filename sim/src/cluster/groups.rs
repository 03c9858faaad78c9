//! Several groups on the managers, besides the control group, in a share of all runs.
//!
//! [`GroupOwner`] stands for the part of a product that will own groups. It decides which groups
//! exist. On each manager a task opens and removes them accordingly, after every start of the
//! process. One client creates groups, writes to them with pauses in which they become quiet, and
//! removes some. Faults hit them like everything else.
//!
//! A run fails if an acknowledged write is missing at the end, if a group has no leader although
//! its members run, or if a removed group is back after a restart. At the end, a manager that leads
//! a quiet group is restarted so quickly that only its start number tells the others.

use crate::cluster::Cluster;
use crate::trace::Recorder;
use base::error::Error;
use base::types::Consistency;
use base::types::{GroupId, NodeId, Role};
use handle::{Handle, Status};
use host::groups::GroupStatus;
use host::{BOOTSTRAP_POSITION, Groups};
use madsim::time;
use raft::eraftpb::ConfState;
use rand::Rng;
use replica::testing::TextMap;
use scenarios::{Crash, Failure, failure};
use simdisk::CrashMode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Maximum number of groups at a time.
const GROUPS_MAX: usize = 4;
/// Pause between two checks of a manager whether groups were created or removed.
const OWNER_PAUSE: Duration = Duration::from_millis(50);
/// Longest pause between two requests of the client. Groups become quiet meanwhile.
const CLIENT_PAUSE_MAX_MS: u64 = 1_500;
/// A request that takes longer has an unknown outcome: a paused process does not answer.
const REQUEST_MAX: Duration = Duration::from_secs(5);
/// Longest time until a group has a leader after all faults.
const LEADER_MAX: Duration = Duration::from_secs(30);
/// Longest time until a group without work is quiet.
const QUIET_MAX: Duration = Duration::from_secs(60);

/// A group that should exist.
#[derive(Clone, Debug, Default)]
struct Group {
    founders: Vec<NodeId>,
    /// Keys of acknowledged writes. No key is written twice.
    acknowledged: BTreeSet<u64>,
}

#[derive(Default)]
struct State {
    groups: BTreeMap<GroupId, Group>,
    /// Id of the last group; none is used twice.
    last_group: u64,
    last_key: u64,
    /// Interfaces of the running managers.
    nodes: BTreeMap<String, Groups>,
    /// State machines of the open groups.
    machines: BTreeMap<(String, GroupId), Arc<Mutex<TextMap>>>,
    /// Groups that a manager has removed, by the manager's name and id.
    removed: BTreeSet<(String, NodeId, GroupId)>,
    /// A group that this manager must not open yet.
    held: Option<(String, GroupId)>,
}

/// Decides which groups exist. A clone is the same owner.
#[derive(Clone)]
pub struct GroupOwner {
    state: Arc<Mutex<State>>,
    recorder: Recorder,
}

impl GroupOwner {
    pub fn new(recorder: Recorder) -> Self {
        GroupOwner {
            state: Arc::default(),
            recorder,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Opens and removes groups on the manager `name`, until its process ends.
    pub async fn run_on_node(self, name: String, handle: Handle, groups: Groups) {
        // Those of its former process are not open any more.
        self.lock().machines.retain(|(of, _), _| *of != name);
        let status = loop {
            let status = handle.status();
            if status.id.0 != 0 {
                break status;
            }
            time::sleep(OWNER_PAUSE).await;
        };
        let Ok(found) = groups.list().await else {
            return;
        };
        for group in found {
            let removed = (name.clone(), status.id, group);
            // A disk that lied about a sync may have lost the removal.
            if self.lock().removed.contains(&removed) && !simdisk::disk(&name).has_lied() {
                let text = failure!(
                    RemovedGroups,
                    "removed_groups_back: {name} has group {group} again"
                );
                self.recorder.fail(text);
            }
        }
        self.lock().nodes.insert(name.clone(), groups.clone());
        let mut open = BTreeSet::new();
        loop {
            // If their log has failed, all groups were closed.
            if let Ok(running) = groups.running().await {
                open.retain(|group| running.contains(group));
            }
            let wanted = self.groups_of(status.id);
            let held = self.lock().held.clone();
            let is_held = |group| held == Some((name.clone(), group));
            for (group, founders) in &wanted {
                if !open.contains(group)
                    && !is_held(*group)
                    && self.open(&name, &status, *group, founders).await
                {
                    open.insert(*group);
                }
            }
            // A manager that was down learns from its own log which groups it must remove.
            for group in groups.list().await.unwrap_or_default() {
                if !wanted.contains_key(&group) && groups.remove(group).await.is_ok() {
                    open.remove(&group);
                    let removed = (name.clone(), status.id, group);
                    self.lock().removed.insert(removed);
                    self.recorder
                        .sometimes("a group was removed from a manager");
                }
            }
            time::sleep(OWNER_PAUSE).await;
        }
    }

    /// The groups that member `id` should have, with their founders.
    fn groups_of(&self, id: NodeId) -> BTreeMap<GroupId, Vec<NodeId>> {
        let state = self.lock();
        let groups = state.groups.iter();
        let own = groups.filter(|(_, group)| group.founders.contains(&id));
        own.map(|(id, group)| (*id, group.founders.clone()))
            .collect()
    }

    /// Opens a group on a manager. False if that failed: it is tried again.
    async fn open(&self, name: &str, status: &Status, group: GroupId, founders: &[NodeId]) -> bool {
        let voters: Vec<u64> = founders.iter().map(|id| id.0).collect();
        let conf = ConfState::from((voters, Vec::new()));
        let machine = TextMap::new(status.cluster_id, BOOTSTRAP_POSITION, conf);
        let machine = Arc::new(Mutex::new(machine));
        let Some(groups) = self.lock().nodes.get(name).cloned() else {
            return false;
        };
        let membership = host::groups::Membership {
            founders: founders.to_vec(),
            ..Default::default()
        };
        let opened = groups.open(group, Arc::clone(&machine), membership);
        if opened.await.is_err() {
            return false;
        }
        self.lock()
            .machines
            .insert((name.to_owned(), group), machine);
        true
    }

    /// Creates, uses and removes groups until `done`.
    pub async fn change_and_write(self, cluster: Cluster, done: Arc<AtomicBool>) {
        let mut rng = cluster.world.stream("groups");
        while !done.load(Ordering::Relaxed) {
            let count = self.lock().groups.len();
            match rng.random_range(0..6) {
                0 if count > 1 => self.remove_one(rng.random_range(0..count)),
                _ if count == 0 => drop(self.create(&cluster)),
                1 if count < GROUPS_MAX => drop(self.create(&cluster)),
                _ => {
                    let place = rng.random_range(0..count);
                    let group = self.lock().groups.keys().nth(place).copied();
                    if let Some(group) = group {
                        self.write(&cluster, group).await;
                    }
                }
            }
            let pause_ms = rng.random_range(0..CLIENT_PAUSE_MAX_MS);
            time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// Creates a group with all current voters as founders, if there is a leader to name them.
    fn create(&self, cluster: &Cluster) -> Option<GroupId> {
        let leader = cluster.leader().and_then(|name| cluster.handle(&name))?;
        let members = leader.status().members;
        let voters = members.iter().filter(|member| member.role != Role::Learner);
        let founders: Vec<NodeId> = voters.map(|voter| NodeId(voter.member.id)).collect();
        if founders.is_empty() {
            return None;
        }
        let mut state = self.lock();
        state.last_group += 1;
        let (id, acknowledged) = (GroupId(state.last_group), BTreeSet::new());
        let group = Group {
            founders,
            acknowledged,
        };
        state.groups.insert(id, group);
        Some(id)
    }

    fn remove_one(&self, place: usize) {
        let mut state = self.lock();
        let group = state.groups.keys().nth(place).copied();
        if let Some(group) = group {
            state.groups.remove(&group);
        }
    }

    /// Writes a new key to a group, on the first manager that leads it. True if that was
    /// acknowledged.
    async fn write(&self, cluster: &Cluster, group: GroupId) -> bool {
        let (key, nodes) = {
            let mut state = self.lock();
            state.last_key += 1;
            (state.last_key, state.nodes.clone())
        };
        let running = cluster.running_managers();
        for (_, groups) in nodes.iter().filter(|(name, _)| running.contains(name)) {
            let proposed = groups.propose(group, format!("{key}=x").into_bytes());
            match time::timeout(REQUEST_MAX, proposed).await {
                Ok(Ok(_)) => {
                    if let Some(known) = self.lock().groups.get_mut(&group) {
                        known.acknowledged.insert(key);
                    }
                    return true;
                }
                Ok(Err(error)) if !error.outcome_unknown => {}
                // It may still be executed.
                Ok(Err(_)) | Err(_) => return false,
            }
        }
        false
    }

    /// Checks all groups whose founders are still members, after all faults have ended.
    pub async fn check(&self, cluster: &Cluster) {
        let members = cluster.member_names();
        let statuses = cluster.statuses().into_iter();
        // A removed manager may still run, but the others do not talk to it.
        let ids: BTreeMap<NodeId, String> = statuses
            .filter(|(name, _)| members.contains(name))
            .map(|(name, status)| (status.id, name))
            .collect();
        let groups = self.lock().groups.clone();
        for (id, group) in groups {
            // A member that has lost its disk has a new id.
            let names: Option<Vec<&String>> = group.founders.iter().map(|id| ids.get(id)).collect();
            let Some(names) = names else { continue };
            // A request would wake the group.
            if !self.gets_leader(cluster, id).await {
                let text = failure!(
                    GroupLeader,
                    "group_without_leader: {id} has none after {LEADER_MAX:?}"
                );
                return self.recorder.fail(text);
            }
            let start = self.recorder.now();
            while !self.write(cluster, id).await {
                if self.recorder.now() - start > LEADER_MAX {
                    let text = failure!(
                        GroupLeader,
                        "group_without_leader: no write to {id} in {LEADER_MAX:?}"
                    );
                    return self.recorder.fail(text);
                }
                time::sleep(OWNER_PAUSE).await;
            }
            self.recorder
                .sometimes("a group besides the control group was checked");
            for name in names {
                if let Err(wrong) = self
                    .check_member(cluster, name, id, &group.acknowledged)
                    .await
                {
                    self.recorder.fail(wrong);
                }
            }
        }
    }

    /// Restarts the leader of a quiet group so quickly that its heartbeats hardly pause. It runs
    /// that group again only when there is another leader, so it cannot wake the members itself.
    pub async fn check_quick_restart(&self, cluster: &Cluster) {
        // The second group keeps the heartbeats of the nodes going.
        let (Some(group), Some(_)) = (self.create(cluster), self.create(cluster)) else {
            return;
        };
        if self.lock().groups[&group].founders.len() < 3 {
            return; // The others have no majority.
        }
        let start = self.recorder.now();
        let leader = loop {
            let statuses = self.statuses(cluster, group).await;
            let is_quiet = statuses.values().all(|status| status.is_quiet);
            let mut leaders = statuses.into_iter();
            let leader = leaders.find(|(_, status)| status.role == Role::Leader);
            if let Some((name, _)) = leader.filter(|_| is_quiet) {
                break name;
            }
            if self.recorder.now() - start > QUIET_MAX {
                let text = format!("group_never_quiet: {group} has work for {QUIET_MAX:?}");
                return self.recorder.fail(text);
            }
            time::sleep(OWNER_PAUSE).await;
        };
        self.lock().held = Some((leader.clone(), group));
        let mode = CrashMode::KeepAll; // Matters only for a power loss.
        cluster.end_process(&leader, Crash::Kill, mode).await;
        cluster.start_process(&leader);
        if !self.gets_leader(cluster, group).await {
            let text = failure!(
                GroupLeader,
                "group_without_leader: {group} has none {LEADER_MAX:?} after {leader} was restarted"
            );
            self.recorder.fail(text);
        }
        self.recorder
            .sometimes("the leader of a quiet group was restarted quickly");
        self.lock().held = None;
    }

    /// Waits until a member leads the group. Sends no requests, which would wake it. False if that
    /// takes longer than [`LEADER_MAX`].
    async fn gets_leader(&self, cluster: &Cluster, group: GroupId) -> bool {
        let start = self.recorder.now();
        while self.recorder.now() - start <= LEADER_MAX {
            let statuses = self.statuses(cluster, group).await;
            if statuses.values().any(|status| status.role == Role::Leader) {
                return true;
            }
            time::sleep(OWNER_PAUSE).await;
        }
        false
    }

    /// The state of a group on the managers that run it. Does not wake the group.
    async fn statuses(&self, cluster: &Cluster, group: GroupId) -> BTreeMap<String, GroupStatus> {
        let nodes = self.lock().nodes.clone();
        let mut statuses = BTreeMap::new();
        for name in cluster.running_managers() {
            let Some(groups) = nodes.get(&name) else {
                continue;
            };
            if let Ok(Ok(status)) = time::timeout(REQUEST_MAX, groups.status(group)).await {
                statuses.insert(name, status);
            }
        }
        statuses
    }

    /// Checks that a member has all acknowledged writes.
    async fn check_member(
        &self,
        cluster: &Cluster,
        name: &str,
        group: GroupId,
        acknowledged: &BTreeSet<u64>,
    ) -> Result<(), Failure> {
        let (start, key) = (self.recorder.now(), (name.to_owned(), group));
        // The owner opens one group after the other, and may be behind after a slow disk
        // (`snapshots-overlap`, seed 20329).
        let is_open = || self.lock().machines.contains_key(&key);
        while !is_open() && self.recorder.now() - start <= LEADER_MAX {
            time::sleep(OWNER_PAUSE).await;
        }
        let (groups, machine) = {
            let state = self.lock();
            let machine = state.machines.get(&key).cloned();
            (state.nodes.get(name).cloned(), machine)
        };
        let (Some(groups), Some(machine)) = (groups, machine) else {
            return Err(failure!("group_not_open: {name} does not run {group}"));
        };
        // The leader may change, and a member may still install a snapshot.
        while let Err(error) = self.read(&groups, group).await {
            if self.recorder.now() - start > LEADER_MAX {
                let statuses = self.statuses(cluster, group).await;
                return Err(failure!(
                    "group_not_readable: {group} on {name}: {error}; {statuses:?}"
                ));
            }
            time::sleep(OWNER_PAUSE).await;
        }
        let machine = machine
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        let missing = acknowledged
            .iter()
            .find(|key| machine.get(&key.to_string()).is_none());
        match missing {
            Some(key) => Err(failure!(
                GroupWrites,
                "group_writes_lost: {name} lacks {key} in {group}"
            )),
            None => Ok(()),
        }
    }

    async fn read(&self, groups: &Groups, group: GroupId) -> Result<(), Error> {
        groups.wait_for_read(group, Consistency::Linearizable).await
    }
}
