//! Limits the snapshot files that a node has for the followers of its partitions, by number and by
//! disk space.
//!
//! Followers are served in rotation, and the groups of one follower in the order of their arrival.
//! A group offers a snapshot only when it has the file, so the `fetch_queue` of another node never
//! waits for this queue. A file that nobody reads is removed when others need its place. So is one
//! whose space this node may need for a fetch or an installation: two nodes can need copies from
//! each other.

use crate::Host;
use crate::snapshots::fetch_queue::FETCHES_MAX;
use crate::snapshots::transfer::{FetchError, SPACE_ADVICE};
use base::types::{GroupId, NodeId};
use rand_core::Rng;
use replica::SnapshotDemand;
use rt::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// Groups that may have a file at the same time.
const FILES_MAX: usize = 8;
/// The same for one follower. It fetches no more at a time.
const FOLLOWER_FILES_MAX: usize = FETCHES_MAX;
/// Several files use at most this fraction of the free space: one in so many. Records and fetches
/// need the rest.
const SPACE_SHARE: u64 = 2;

/// A file may be unread for so many times `Knobs::snapshot_timeout`.
const UNREAD_TIMEOUTS: u32 = 6;
/// A large file gets one more second for so many bytes: it takes long to write and to verify.
const UNREAD_BYTES_PER_S: u64 = 10 << 20;
const UNREAD_EXTRA_MAX: Duration = Duration::from_secs(300);
/// Bounds of the pause in which the space of unread files is left to this node's fetches, as
/// multiples of `Knobs::snapshot_timeout`. It is random, so that one of two nodes goes first.
const PAUSE_TIMEOUTS: (u32, u32) = (2, 8);

const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// A fetch that lacked space is reported for so many times `Knobs::snapshot_timeout`. It is
/// repeated earlier, as long as the copy is needed.
const NO_SPACE_TIMEOUTS: u32 = 6;

/// What a group may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    Waiting,
    Granted,
    /// It must remove its file, and wait again.
    Expired,
}

struct Ticket {
    /// Order of arrival.
    number: u64,
    demand: SnapshotDemand,
    is_granted: bool,
    /// When the file was last written or read, or the turn began.
    used_at: Instant,
    /// Since when the file would not even fit alone.
    too_large_since: Option<Instant>,
    /// False if the group has not reported since the last round: it is closed, or needs nothing.
    is_current: bool,
}

#[derive(Default)]
pub struct SendQueue {
    /// `Knobs::snapshot_timeout`.
    timeout: Duration,
    tickets: BTreeMap<GroupId, Ticket>,
    /// Counts arrivals and turns.
    last_number: u64,
    /// The number of each follower's last turn.
    served: BTreeMap<Option<NodeId>, u64>,
    /// True if a group waits for the files of others.
    is_contended: bool,
    fetch_failed_at: Option<Instant>,
    /// True if a file was removed for a fetch, and the pause has not begun yet.
    must_pause: bool,
    paused_until: Instant,
    next_warning: Instant,
    /// Why a partition that this node leads cannot be copied, as of the last round.
    too_large: Option<String>,
    /// The last fetch of a partition that lacked space, with its error and time.
    no_space: Option<(GroupId, String, Instant)>,
}

impl SendQueue {
    pub(crate) fn new(timeout: Duration) -> Self {
        SendQueue {
            timeout,
            ..SendQueue::default()
        }
    }

    /// This node could not fetch a snapshot. It may lack the space that its own files use.
    pub(crate) fn on_fetch_failed(&mut self, now: Instant) {
        self.fetch_failed_at = Some(now);
    }

    /// Records the result of the fetch of a partition.
    pub(crate) fn on_fetched(&mut self, group: GroupId, error: Option<&FetchError>, now: Instant) {
        self.no_space.take_if(|(last, ..)| *last == group);
        if let Some(error) = error.filter(|error| error.lacks_space) {
            self.no_space = Some((group, error.reason.clone(), now));
        }
    }

    /// Why a partition cannot be copied from or to this node, if that is for lack of space.
    fn problem(&self, now: Instant) -> Option<&str> {
        let recent = (self.no_space.as_ref())
            .filter(|(.., at)| now.since(*at) < self.timeout * NO_SPACE_TIMEOUTS);
        (self.too_large.as_deref()).or(recent.map(|(_, error, _)| error.as_str()))
    }

    /// Records what `group` needs, and when a follower has last read its file. A group keeps its
    /// place by doing so in each round.
    pub fn report(
        &mut self,
        group: GroupId,
        demand: SnapshotDemand,
        read_at: Option<Instant>,
        now: Instant,
    ) -> Turn {
        let uses_disk = |demand: &SnapshotDemand| demand.is_writing || demand.has_file;
        // A turn is for one file. If that has failed or is gone, others are next.
        let had_file = |ticket: &Ticket| uses_disk(&ticket.demand);
        if !uses_disk(&demand) && self.tickets.get(&group).is_some_and(had_file) {
            self.tickets.remove(&group);
        }
        self.last_number += 1;
        let ticket = self.tickets.entry(group).or_insert(Ticket {
            number: self.last_number,
            demand,
            is_granted: false,
            used_at: now,
            too_large_since: None,
            is_current: true,
        });
        (ticket.demand, ticket.is_current) = (demand, true);
        // A file from before a restart counts, too.
        ticket.is_granted |= uses_disk(&demand);
        if !ticket.is_granted {
            return Turn::Waiting;
        }
        let used_at = if demand.is_writing {
            Some(now)
        } else {
            read_at
        };
        ticket.used_at = ticket.used_at.max(used_at.unwrap_or_default());
        let unread_min = self.timeout * UNREAD_TIMEOUTS;
        let extra = Duration::from_secs(demand.bytes / UNREAD_BYTES_PER_S).min(UNREAD_EXTRA_MAX);
        let is_unread = now.since(ticket.used_at) >= unread_min + extra;
        let blocks_fetch = (self.fetch_failed_at).is_some_and(|at| now.since(at) < unread_min);
        if !is_unread || !(self.is_contended || blocks_fetch) {
            return Turn::Granted;
        }
        self.must_pause |= blocks_fetch;
        self.tickets.remove(&group);
        Turn::Expired
    }

    /// Ends a round of reports, and gives turns. `available` is the disk space for files, bytes.
    fn admit(&mut self, available: u64, now: Instant, random: impl FnOnce() -> u32) {
        (self.tickets).retain(|_, ticket| std::mem::take(&mut ticket.is_current));
        if std::mem::take(&mut self.must_pause) {
            let (least, most) = PAUSE_TIMEOUTS;
            self.paused_until = now.plus(self.timeout * (least + random() % (most - least + 1)));
        }
        let claimed = self.claimed_bytes();
        for ticket in self.tickets.values_mut() {
            let fits =
                ticket.is_granted || ticket.demand.bytes <= available.saturating_add(claimed);
            ticket.too_large_since = (!fits).then(|| ticket.too_large_since.unwrap_or(now));
        }
        while now >= self.paused_until
            && let Some(group) = self.next(available, now)
            && let Some(ticket) = self.tickets.get_mut(&group)
        {
            (ticket.is_granted, ticket.used_at) = (true, now);
            self.last_number += 1;
            self.served.insert(ticket.demand.follower, self.last_number);
        }
        let is_contended = self.waiting(now).next().is_some();
        self.is_contended = is_contended;
    }

    /// The group whose turn begins now. None overtakes one that waits for space.
    fn next(&self, available: u64, now: Instant) -> Option<GroupId> {
        let followers: Vec<_> = self
            .granted()
            .map(|ticket| ticket.demand.follower)
            .collect();
        let has_place = |ticket: &Ticket| {
            let own = followers.iter().filter(|id| **id == ticket.demand.follower);
            followers.len() < FILES_MAX && own.count() < FOLLOWER_FILES_MAX
        };
        let order = |ticket: &Ticket| (self.served.get(&ticket.demand.follower), ticket.number);
        let waiting = self.waiting(now).filter(|(_, ticket)| has_place(ticket));
        let (group, first) = waiting.min_by_key(|(_, ticket)| order(ticket))?;
        let bytes_max = if followers.is_empty() {
            available
        } else {
            available / SPACE_SHARE
        };
        (self.claimed_bytes() + first.demand.bytes <= bytes_max).then_some(*group)
    }

    fn granted(&self) -> impl Iterator<Item = &Ticket> {
        self.tickets.values().filter(|ticket| ticket.is_granted)
    }

    fn claimed_bytes(&self) -> u64 {
        self.granted().map(|ticket| ticket.demand.bytes).sum()
    }

    /// The groups that wait, except those whose files do not fit.
    fn waiting(&self, now: Instant) -> impl Iterator<Item = (&GroupId, &Ticket)> {
        let tickets = self.tickets.iter();
        tickets.filter(move |(_, ticket)| !ticket.is_granted && !self.is_too_large(ticket, now))
    }

    /// Not at once: the space of a removed file is known only after the next check of the disk.
    fn is_too_large(&self, ticket: &Ticket, now: Instant) -> bool {
        (ticket.too_large_since).is_some_and(|since| now.since(since) >= self.timeout)
    }

    /// What the operator must know about files that do not fit.
    fn find_too_large(&self, free: u64, reserve: u64, now: Instant) -> Option<(GroupId, String)> {
        let tickets = self.tickets.iter();
        let too_large = tickets.filter(|(_, ticket)| self.is_too_large(ticket, now));
        let count = too_large.clone().count();
        let (group, largest) = too_large.max_by_key(|(_, ticket)| ticket.demand.bytes)?;
        let text = format!(
            "cannot be copied to node {}, so it is under-replicated: its snapshot needs {} MiB \
             and a reserve of {} MiB, but only {} MiB are free on this manager, its leader. \
             Partitions that do not fit: {count}. To continue, {SPACE_ADVICE}",
            largest.demand.follower?,
            largest.demand.bytes.div_ceil(1 << 20),
            reserve >> 20,
            free >> 20,
        );
        Some((*group, text))
    }

    /// The warning about files that do not fit; none if it was given recently.
    fn take_warning(&mut self, now: Instant) -> Option<&str> {
        let text = (self.too_large.as_deref()).filter(|_| now >= self.next_warning)?;
        self.next_warning = now.plus(WARNING_INTERVAL);
        Some(text)
    }
}

impl Host {
    /// Gives turns to write snapshots, after all groups have reported what they need.
    pub(crate) fn admit_snapshots(&mut self) {
        let (now, reserve) = (self.now(), self.control_reserve());
        let free = self.disk.groups_free().unwrap_or(u64::MAX);
        let (rngs, me) = (&self.shared.env.rngs, self.identity.id);
        let random = || rngs.stream(&format!("send pause {me} {now:?}")).next_u32();
        (self.send_queue).admit(free.saturating_sub(reserve), now, random);
        let found = self.send_queue.find_too_large(free, reserve, now);
        self.send_queue.too_large =
            found.map(|(group, text)| format!("{} {text}", self.describe_group(group)));
        if let Some(text) = self.send_queue.take_warning(now) {
            tracing::warn!("{text}");
        }
    }

    /// The installation of a snapshot of `group` had a shortage, and is repeated. It counts as a
    /// failed fetch: the fetches behind it wait for its space, and do not fail themselves.
    pub(crate) fn on_install_failed(&mut self, group: GroupId, reason: &str) {
        let (name, now) = (self.describe_group(group), self.now());
        let reason = format!(
            "{name}: its snapshot cannot be installed: {reason}. If the disk is full, \
            {SPACE_ADVICE}"
        );
        self.send_queue.on_fetch_failed(now);
        let error = FetchError {
            reason,
            lacks_space: true,
        };
        self.send_queue.on_fetched(group, Some(&error), now);
    }

    /// Why a partition lacks a replica until the operator makes space on this node.
    pub fn replication_problem(&self, now: Instant) -> Option<&str> {
        self.send_queue.problem(now)
    }

    /// A group as operators know it.
    pub fn describe_group(&self, group: GroupId) -> String {
        (self.shared.describe_group)(group).unwrap_or_else(|| format!("group {group}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A node with 100 MiB for files, whose groups write them when they may.
    struct Node {
        queue: SendQueue,
        groups: BTreeMap<u64, SnapshotDemand>,
        now: Instant,
        is_read: bool,
        random: u32,
    }

    impl Node {
        /// Groups from 1 on, each with its follower and its size in MiB.
        fn new(groups: &[(u64, u64)]) -> Self {
            let demand = |(follower, mib): &(u64, u64)| SnapshotDemand {
                follower: Some(NodeId(*follower)),
                bytes: mib * MIB,
                is_writing: false,
                has_file: false,
            };
            Node {
                queue: SendQueue::new(Duration::from_secs(10)),
                groups: (1..).zip(groups.iter().map(demand)).collect(),
                now: Instant::default(),
                is_read: false,
                random: 0,
            }
        }

        /// Lets time pass, and then some rounds. Returns the groups that have a file.
        fn pass(&mut self, seconds: u64) -> Vec<u64> {
            self.now = self.now.plus(Duration::from_secs(seconds));
            let (now, read_at) = (self.now, self.is_read.then_some(self.now));
            for _ in 0..3 {
                for (group, demand) in &mut self.groups {
                    let turn = self.queue.report(GroupId(*group), *demand, read_at, now);
                    demand.has_file = turn == Turn::Granted;
                }
                let files = self.groups.values().filter(|demand| demand.has_file);
                let used: u64 = files.map(|demand| demand.bytes).sum();
                self.queue.admit(100 * MIB - used, now, || self.random);
            }
            let files = self.groups.iter().filter(|(_, demand)| demand.has_file);
            files.map(|(group, _)| *group).collect()
        }
    }

    #[test]
    fn files_are_limited_for_each_follower_and_for_the_node() {
        assert_eq!(Node::new(&[(2, 1); 6]).pass(0), [1, 2, 3, 4]);
        let mut node = Node::new(&[[(2, 1); 4], [(3, 1); 4], [(4, 1); 4]].concat());
        assert_eq!(node.pass(0), [1, 2, 3, 5, 6, 7, 9, 10]);
        node.groups.remove(&1);
        assert_eq!(node.pass(0), [2, 3, 5, 6, 7, 9, 10, 11]);
    }

    #[test]
    fn files_share_half_of_the_space_and_a_large_one_is_not_overtaken() {
        let mut node = Node::new(&[(2, 20), (2, 20), (2, 90), (2, 1)]);
        node.is_read = true;
        assert_eq!(node.pass(0), [1, 2]);
        node.groups.remove(&1);
        assert_eq!(node.pass(1_000), [2]);
        node.groups.remove(&2);
        assert_eq!(node.pass(0), [3]);
        // Its file is gone, and it needs another one.
        node.groups.get_mut(&3).unwrap().has_file = false;
        assert_eq!(node.pass(0), [4]);
    }

    #[test]
    fn a_follower_that_never_fetches_delays_another_one_by_one_turn() {
        let mut node = Node::new(&[(2, 60), (2, 60), (2, 60), (3, 60)]);
        assert_eq!((node.pass(0), node.pass(65)), (vec![1], vec![1]));
        assert_eq!(node.pass(1), [4]);
        node.groups.retain(|group, _| *group == 4);
        node.pass(0);
        let (demand, later) = (node.groups[&4], node.now.plus(Duration::from_secs(1_000)));
        let turn = node.queue.report(GroupId(4), demand, None, later);
        assert_eq!(turn, Turn::Granted, "nobody else needs the space");
    }

    #[test]
    fn one_of_two_nodes_that_need_copies_from_each_other_goes_first() {
        let mut nodes = [0, 3].map(|random| Node {
            random,
            ..Node::new(&[(2, 60), (2, 60)])
        });
        let mut pass = |seconds| {
            nodes.each_mut().map(|node| {
                let at = node.now.plus(Duration::from_secs(seconds));
                node.queue.on_fetch_failed(at);
                node.pass(seconds).len()
            })
        };
        assert_eq!([pass(0), pass(70), pass(20)], [[1, 1], [0, 0], [1, 0]]);
    }

    #[test]
    fn a_partition_that_never_fits_is_reported_and_blocks_nobody() {
        let mut node = Node::new(&[(2, 500), (2, 1)]);
        let warning = |node: &mut Node| {
            let found = node.queue.find_too_large(484 * MIB, 384 * MIB, node.now);
            node.queue.too_large = found.map(|(_, text)| text);
            node.queue.take_warning(node.now).map(str::to_owned)
        };
        assert_eq!((node.pass(0), warning(&mut node)), (vec![], None));
        assert_eq!(node.pass(10), [2]);
        let text = warning(&mut node).unwrap();
        assert!(text.contains("needs 500 MiB and a reserve of 384 MiB, but only 484 MiB"));
        assert_eq!(warning(&mut node), None);
        assert_eq!(node.queue.problem(node.now), Some(text.as_str()));
        node.groups.remove(&1);
        node.pass(0);
        warning(&mut node);
        assert_eq!(node.queue.problem(node.now), None);
    }

    #[test]
    fn a_fetch_that_lacks_space_is_reported_until_it_succeeds_or_is_not_repeated() {
        let Node { mut queue, now, .. } = Node::new(&[]);
        let (large, small) = (GroupId(1), GroupId(2));
        let error = FetchError {
            reason: "it does not fit".to_owned(),
            lacks_space: true,
        };
        queue.on_fetched(small, Some(&"connection reset".to_owned().into()), now);
        assert_eq!(queue.problem(now), None);
        queue.on_fetched(large, Some(&error), now);
        queue.on_fetched(small, None, now);
        assert_eq!(queue.problem(now), Some("it does not fit"));
        assert_eq!(queue.problem(now.plus(Duration::from_secs(60))), None);
        queue.on_fetched(large, None, now);
        assert_eq!(queue.problem(now), None);
    }
}
