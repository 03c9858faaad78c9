//! An event loop that a test drives by hand, and what it does with groups besides the control
//! group. The test plays the other members.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

mod stalls;

use super::*;
use crate::tests::cluster::WAIT_TIMEOUT;
use crate::{Setup, prepare, startup};
use base::config::Config;
use base::knobs::Knobs;
use base::types::Consistency;
use base::types::{GroupId, NodeId, Role};
use host::group::GroupResult;
use host::groups::hosted::GroupEvent;
use host::groups::{GroupCall, GroupStatus};
use host::limits::disk::DiskUse;
use host::snapshots::files::FetchResult;
use host::snapshots::send_queue::Turn;
use host::snapshots::transfer::FetchError;
use host::{BOOTSTRAP_POSITION, Groups};
use manager_api::Handle;
use raft::eraftpb::{ConfState, Entry, Message, MessageType};
use replica::SnapshotDemand;
use replica::state_machine::{SnapshotTarget, StateMachine};
use replica::testing::TextMap;
use rt::clock::ClockDriver;
use rt::{Clock, real};
use std::collections::BTreeSet;
use telemetry::Metrics;
use tokio::sync::oneshot;

/// A real clock until it is stopped. Then only the test sets it, and no timer expires.
#[derive(Clone)]
struct ManualClock {
    real: Clock,
    stopped_at: Arc<Mutex<Option<Instant>>>,
}

impl ClockDriver for ManualClock {
    fn now(&self) -> Instant {
        let stopped_at = *self.stopped_at.lock().unwrap();
        stopped_at.unwrap_or_else(|| self.real.now())
    }

    fn wall_ms(&self) -> u64 {
        self.real.wall_ms()
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        match *self.stopped_at.lock().unwrap() {
            None => self.real.sleep_until(deadline),
            Some(now) if deadline <= now => Box::pin(std::future::ready(())),
            Some(_) => Box::pin(std::future::pending()),
        }
    }
}

/// The only manager of a cluster, which leads. It has no ticks and no periodic tasks.
pub(crate) struct ManualNode {
    inner: EventLoop,
    pub(crate) handle: Handle,
    groups: Groups,
    clock: ManualClock,
    /// Keeps the inbox open, and empty.
    _peers: mpsc::Sender<Inbound>,
    _home: tempfile::TempDir,
}

impl ManualNode {
    pub(crate) async fn start() -> Self {
        let (home, mut env) = (tempfile::tempdir().unwrap(), real::env("n1").unwrap());
        let clock = ManualClock {
            real: env.clock,
            stopped_at: Arc::default(),
        };
        env.clock = Clock::new(clock.clone());
        let config = Config::single_node(home.path());
        let prepared = prepare(Setup {
            peer_listener: env.net.listen(&config.listen.peer).await.unwrap(),
            tasks: env.tasks(),
            env,
            config,
            // A new node waits this long for calls of an older cluster.
            knobs: Knobs {
                connect_timeout: Duration::ZERO,
                reconnect_max: Knobs::default().reconnect_min,
                ..Knobs::default()
            },
            metrics: Metrics::new(),
        });
        let (mut node, (peers, mut inbox)) = (prepared.replica, mpsc::channel(1));
        let _lock = host::datadir::lock_data_dir(&node.shared.host)
            .await
            .unwrap();
        let started = startup::start_up(&node.shared, &mut node.requests, &mut inbox).await;
        let started = started.ok().expect("the node starts");
        *clock.stopped_at.lock().unwrap() = Some(clock.real.now());
        let (requests, group_requests) = (node.requests, node.group_requests);
        let inner = EventLoop::new(node.shared, started, requests, group_requests, inbox);
        let mut node = ManualNode {
            inner: inner.unwrap(),
            handle: prepared.handle,
            groups: prepared.groups,
            clock,
            _peers: peers,
            _home: home,
        };
        node.settle().await;
        for _ in 0..node.election_ticks() {
            let (control, host) = node.parts();
            control.step(host, Input::Tick);
            node.settle().await;
        }
        assert!(node.inner.control.group.replica.leads());
        node
    }

    pub(crate) fn parts(&mut self) -> (&mut Control, &mut Host) {
        (&mut self.inner.control, &mut self.inner.host)
    }

    /// Lets time pass. Returns the new time.
    pub(crate) fn pass(&self, span: Duration) -> Instant {
        let now = self.clock.now().plus(span);
        *self.clock.stopped_at.lock().unwrap() = Some(now);
        now
    }

    /// Runs the loop until `request` is answered.
    pub(crate) async fn answer<T>(&mut self, request: impl Future<Output = T>) -> T {
        let mut request = std::pin::pin!(self.clock.real.timeout(WAIT_TIMEOUT, request));
        loop {
            self.inner.process();
            tokio::select! {
                biased; // The test goes on as soon as it can.
                answer = &mut request => return answer.expect("there is an answer in time"),
                input = self.inner.next() => self.inner.handle_input(input),
            }
        }
    }

    /// Runs the loop until both logs are durable, and the control group has applied its log.
    pub(crate) async fn settle(&mut self) {
        loop {
            self.inner.process();
            let (host, replica) = (&self.inner.host, &self.inner.control.group.replica);
            let is_applied = replica.applied().0 == replica.raft().commit();
            if is_applied && host.control_log().is_idle() && host.groups_log.is_idle() {
                return;
            }
            let input = self.clock.real.timeout(WAIT_TIMEOUT, self.inner.next());
            let input = input.await.expect("the work ends in time");
            self.inner.handle_input(input);
        }
    }

    fn election_ticks(&self) -> usize {
        let profile = self.inner.host.shared.config.profile;
        profile.timing().election_ticks_max
    }

    /// This node as a follower in `GROUP`, which has the voters 1, 2 and 3.
    async fn follower() -> Self {
        ManualNode::follower_with_shortages(0).await
    }

    /// The same, with a state machine that lacks space for so many tasks.
    async fn follower_with_shortages(tasks: u32) -> Self {
        let mut node = ManualNode::start().await;
        node.open_group(|map| map.lack_space(tasks)).await;
        node
    }

    /// Opens `GROUP` with an empty map, which `prepare` gets first.
    async fn open_group(&mut self, prepare: impl FnOnce(&mut TextMap)) -> Arc<Mutex<TextMap>> {
        let conf = ConfState::from((vec![1, 2, 3], Vec::new()));
        let cluster = self.inner.host.identity.cluster_id;
        let mut map = TextMap::new(cluster, BOOTSTRAP_POSITION, conf);
        prepare(&mut map);
        let machine = Arc::new(Mutex::new(map));
        let groups = self.groups.clone();
        let opened = groups.open(
            GROUP,
            Arc::clone(&machine),
            host::groups::Membership {
                founders: [1, 2, 3].map(NodeId).into(),
                ..Default::default()
            },
        );
        self.answer(opened).await.unwrap();
        self.settle().await;
        machine
    }

    /// This node as the leader of `GROUP`. Member 2 has its whole log; member 3 is silent.
    async fn leader() -> Self {
        let mut node = ManualNode::follower().await;
        node.win_election().await;
        node
    }

    async fn win_election(&mut self) {
        for _ in 0..self.election_ticks() {
            self.deliver(GroupEvent::Tick);
        }
        for kind in [
            MessageType::MsgRequestPreVoteResponse,
            MessageType::MsgRequestVoteResponse,
        ] {
            self.receive(message(kind, 2));
            self.settle().await;
        }
        self.acknowledge(2).await;
        assert_eq!(self.status().role, Role::Leader);
    }

    fn deliver(&mut self, event: GroupEvent) {
        (self.inner.groups).deliver(&mut self.inner.host, GROUP, event);
    }

    fn receive(&mut self, message: Message) {
        self.inner.handle_inbound(Inbound::Raft {
            from: NodeId(message.from),
            group: GROUP,
            messages: vec![message],
            read_only: false,
        });
    }

    /// The member `from` has the whole log.
    async fn acknowledge(&mut self, from: u64) {
        let mut response = message(MessageType::MsgAppendResponse, from);
        response.index = self.status().last_index.0;
        self.receive(response);
        self.settle().await;
    }

    /// The leader 2 sends `count` more entries. Returns the last index of this node after that.
    async fn append(&mut self, count: u64, is_committed: bool) -> u64 {
        let mut append = message(MessageType::MsgAppend, 2);
        let last = self.status().last_index.0;
        (append.index, append.log_term) = (last, if last == 1 { 1 } else { TERM });
        append.commit = if is_committed { last + count } else { last };
        append.entries = Vec::from_iter((last + 1..=last + count).map(|index| Entry {
            index,
            term: TERM,
            ..Entry::default()
        }));
        self.receive(append);
        self.settle().await;
        self.status().last_index.0
    }

    /// Raft accepts a snapshot whose file does not exist. Its mark is not durable yet.
    fn accept_snapshot(&mut self) {
        let mut message = message(MessageType::MsgSnapshot, 2);
        let snapshot = message.snapshot.get_or_insert_default();
        let meta = snapshot.metadata.get_or_insert_default();
        (meta.index, meta.term) = (20, TERM);
        meta.conf_state = Some(ConfState::from((vec![1, 2, 3], Vec::new())));
        let result = Ok("never read".into());
        let fetched = GroupResult::SnapshotFetched(FetchResult { message, result });
        self.deliver(GroupEvent::Result(fetched));
        self.inner.process();
    }

    async fn wait_for_copy_problem(&mut self) {
        while self
            .inner
            .host
            .replication_problem(self.clock.now())
            .is_none()
        {
            let input = self.clock.real.timeout(WAIT_TIMEOUT, self.inner.next());
            let input = input.await.expect("the shortage is reported in time");
            self.inner.handle_input(input);
            self.inner.process();
        }
    }

    fn call<T>(
        &mut self,
        call: impl FnOnce(rt::Reply<T>) -> GroupCall,
    ) -> oneshot::Receiver<Result<T, Error>> {
        let (reply, response) = oneshot::channel();
        self.deliver(GroupEvent::Call(call(reply)));
        response
    }

    fn status(&mut self) -> GroupStatus {
        self.call(GroupCall::Status).try_recv().unwrap().unwrap()
    }
}

const GROUP: GroupId = GroupId(1);
/// The term of the first leader.
const TERM: u64 = 2;

fn message(kind: MessageType, from: u64) -> Message {
    let mut message = Message {
        from,
        to: 1,
        term: TERM,
        ..Message::default()
    };
    message.set_msg_type(kind);
    message
}

#[tokio::test]
async fn a_member_that_ends_answers_all_requests_and_only_reads_have_a_known_outcome() {
    for code in [Code::NotFound, Code::Internal] {
        let mut node = ManualNode::leader().await;
        let deadline = node.clock.now().plus(WAIT_TIMEOUT);
        let mut command = node.call(|reply| GroupCall::Propose {
            command: "a=1".into(),
            deadline,
            reply,
        });
        let mut read = node.call(|reply| GroupCall::Read {
            consistency: Consistency::Linearizable,
            deadline,
            reply,
        });
        node.settle().await;
        if code == Code::NotFound {
            let groups = node.groups.clone();
            node.answer(groups.remove(GROUP)).await.unwrap();
        } else {
            node.deliver(GroupEvent::Call(GroupCall::Corrupt("a test".to_owned())));
        }
        let command = command.try_recv().unwrap().unwrap_err();
        assert_eq!((command.code, command.outcome_unknown), (code, true));
        let read = read.try_recv().unwrap().unwrap_err();
        assert_eq!((read.code, read.outcome_unknown), (code, false));
    }
}

#[tokio::test]
async fn a_leader_that_has_failed_does_not_become_quiet_when_its_transfers_are_lost() {
    let mut node = ManualNode::leader().await;
    node.acknowledge(3).await;
    while node.status().applied_index < node.status().last_index {
        let input = node.clock.real.timeout(WAIT_TIMEOUT, node.inner.next());
        let input = input.await.expect("the entry is applied in time");
        node.inner.handle_input(input);
        node.inner.process();
    }
    node.deliver(GroupEvent::SendCommit);
    node.settle().await;
    node.deliver(GroupEvent::Call(GroupCall::Corrupt("a test".to_owned())));
    let tick = node.inner.host.shared.config.profile.timing().tick;
    // Only a leader that is awake notices that nobody responds. Then it has a role again.
    for responders in [&[2, 3][..], &[]] {
        for _ in 0..10 * node.election_ticks() {
            node.pass(tick);
            for from in responders {
                node.receive(message(MessageType::MsgHeartbeatResponse, *from));
            }
            node.inner.groups.tick(&mut node.inner.host, Vec::new);
            node.inner.process();
            node.inner.groups.check(&mut node.inner.host, None);
            node.inner.process();
        }
        let has_role = node.groups.subscribe_roles().borrow().contains_key(&GROUP);
        assert_eq!(has_role, responders.is_empty());
    }
}

#[tokio::test]
async fn a_fetch_removes_the_files_after_the_log() {
    let mut node = ManualNode::follower().await;
    let last = node.append(3, false).await;
    let host = &node.inner.host;
    let target = SnapshotTarget {
        dir: host::datadir::Dirs::new(&host.shared.config.data_dir).snapshots_of(GROUP),
        group: GROUP,
        time_ms: 0,
        spare: 0,
    };
    let conf = ConfState::from((vec![1, 2, 3], Vec::new()));
    for index in [last, last + 1] {
        let position = (base::types::Index(index), base::types::Term(TERM));
        let mut map = TextMap::new(host.identity.cluster_id, position, conf.clone());
        TextMap::write(&map.freeze().unwrap().view.unwrap(), &target).unwrap();
    }
    let mut offer = message(MessageType::MsgSnapshot, 2);
    let (snapshot, size, checksum) = (offer.snapshot.get_or_insert_default(), 1_000, 0);
    snapshot.data = replica::message::SnapshotFile { size, checksum }.to_data();
    let meta = snapshot.mut_metadata();
    (meta.index, meta.term, meta.conf_state) = (20, TERM, Some(conf));
    node.receive(offer);
    let list = move || store::snapshot::list(&target.dir).unwrap();
    let left = node.inner.host.snapshot_thread_of(GROUP).run(list).await;
    let left = left.unwrap().into_iter();
    let left = Vec::from_iter(left.map(|file| file.meta.unwrap().index.0));
    assert_eq!(left, [last]);
}

#[tokio::test]
async fn a_leader_reports_a_member_that_was_not_up_to_date_for_ten_seconds() {
    let mut node = ManualNode::leader().await;
    let roles = node.groups.subscribe_roles();
    let behind_after = |node: &mut ManualNode, ms| {
        node.pass(Duration::from_millis(ms));
        node.deliver(GroupEvent::Check(None));
        roles.borrow()[&GROUP].behind.clone()
    };
    assert_eq!(behind_after(&mut node, 0), []);
    assert_eq!(behind_after(&mut node, 9_999), []);
    assert_eq!(behind_after(&mut node, 1), [NodeId(3)]);
    assert_eq!(behind_after(&mut node, 60_000), [NodeId(3)]);
    node.acknowledge(3).await;
    assert_eq!(behind_after(&mut node, 0), []);
}

#[tokio::test]
async fn only_new_entries_of_a_full_group_may_use_the_reserve_of_the_disk() {
    let mut node = ManualNode::follower().await;
    let low = node.inner.host.shared.knobs.disk_low_bytes;
    let (enough, least) = (low + low / 2, low / 4);
    for case @ (free, is_full, is_committed, is_accepted) in [
        (enough, false, false, true),
        (enough, false, true, true),
        (enough - 1, false, false, false),
        (enough - 1, true, false, true),
        (enough - 1, true, true, false),
        (least, true, false, true),
        (least - 1, true, false, false),
    ] {
        let full = BTreeSet::from_iter(is_full.then_some(GROUP));
        let groups = node.groups.clone();
        node.answer(groups.set_full(full)).await.unwrap();
        (node.inner.host).on_disk_checked(Some(DiskUse::with_free(free)));
        let before = node.status().last_index.0;
        let after = node.append(1, is_committed).await;
        assert_eq!(after > before, is_accepted, "{case:?}");
    }
    node.append(0, true).await;
    let status = node.status();
    assert_eq!(status.commit_index, status.last_index, "it needs no space");
}

#[tokio::test]
async fn an_iteration_does_all_work_unless_it_has_too_many_committed_entries() {
    let mut node = ManualNode::follower().await;
    for (count, has_more) in [(COMMITTED_MAX - 1, false), (COMMITTED_MAX, true)] {
        let mut heartbeat = message(MessageType::MsgHeartbeat, 2);
        heartbeat.commit = node.append(count as u64, false).await;
        node.receive(heartbeat);
        node.inner.process();
        assert_eq!(node.inner.has_more, has_more, "{count} entries");
        node.inner.process();
        assert!(!node.inner.has_more);
    }
}

#[tokio::test]
async fn no_earlier_job_can_write_to_a_log_of_groups_that_was_closed() {
    let mut node = ManualNode::follower().await;
    let wal = node.inner.host.groups_log.writer().unwrap().shared_wal();
    let write = || {
        wal.lock()
            .unwrap()
            .append_and_sync(&[wal::Record::Note("a".into())])
    };
    assert!(write().is_ok());
    node.inner.host.exclude(GROUP, "a test");
    node.inner.process();
    node.inner
        .host
        .record_lost_groups_log(&mut node.inner.results)
        .await;
    assert!(wal.lock().unwrap().poisoned().is_some());
    assert!(write().is_err());
}

#[tokio::test]
async fn an_installation_that_lacks_space_is_reported_and_gets_the_space_of_unread_files() {
    let mut node = ManualNode::follower_with_shortages(1).await;
    let (written_at, now) = (node.clock.now(), node.pass(Duration::from_secs(1_000)));
    node.accept_snapshot();
    node.wait_for_copy_problem().await;
    let problem = node.inner.host.replication_problem(now).unwrap();
    assert!(problem.contains("cannot be installed: the disk is full"));
    let demand = SnapshotDemand {
        follower: Some(NodeId(2)),
        bytes: 1,
        is_writing: false,
        has_file: true,
    };
    let queue = &mut node.inner.host.send_queue;
    let turns = [written_at, now].map(|at| queue.report(GroupId(9), demand, None, at));
    assert_eq!(turns, [Turn::Granted, Turn::Expired]);
}

#[tokio::test]
async fn a_held_log_requests_no_save_from_a_state_machine_that_needs_snapshots() {
    let mut node = ManualNode::start().await;
    let machine = node.open_group(TextMap::fail_next_read).await;
    // A request to save is a question, and only the first question fails.
    let was_asked = || {
        let mut copy = machine.lock().unwrap().clone();
        copy.answer(()).unwrap().unanswered.is_none()
    };
    node.deliver(GroupEvent::LogHeld { log_bytes: 1 });
    // Tasks run in order, so a question would come before this entry.
    let last = node.append(1, true).await;
    while !was_asked() && node.status().applied_index.0 < last {
        let input = node.clock.real.timeout(WAIT_TIMEOUT, node.inner.next());
        let input = input.await.expect("the entry is applied in time");
        node.inner.handle_input(input);
        node.inner.process();
    }
    assert!(!was_asked());
}

#[tokio::test]
async fn a_follower_refuses_appends_while_too_many_entries_wait_for_its_log() {
    let mut node = ManualNode::follower().await;
    node.inner.host.shared.knobs.uncommitted_bytes_max = 250_000;
    let mut last = node.append(1, false).await;
    for _ in 0..2 {
        // The loop learns of the end of a sync only in `settle`.
        for index in last..last + 10 {
            let mut append = message(MessageType::MsgAppend, 2);
            (append.index, append.log_term) = (index, TERM);
            append.entries = vec![Entry {
                index: index + 1,
                term: TERM,
                data: vec![0; 100_000].into(),
                ..Entry::default()
            }];
            node.receive(append);
            node.inner.process();
        }
        last += 3;
        assert_eq!(node.status().last_index.0, last);
        node.settle().await;
    }
}

#[tokio::test]
async fn a_state_that_a_snapshot_is_about_to_replace_is_not_saved() {
    let mut node = ManualNode::start().await;
    let prepare = |map: &mut TextMap| {
        map.lack_space(1);
        map.fail_next_read();
    };
    let machine = node.open_group(prepare).await;
    node.accept_snapshot();
    node.deliver(GroupEvent::Call(GroupCall::Save));
    // A request to save is a question. The applier starts it before the sync ends.
    node.inner.process();
    node.wait_for_copy_problem().await;
    let answer = machine.lock().unwrap().answer(()).unwrap();
    assert!(answer.unanswered.is_some(), "only the first question fails");
}

#[tokio::test]
async fn a_partition_whose_snapshot_does_not_fit_is_reported() {
    let mut node = ManualNode::follower().await;
    let message = message(MessageType::MsgSnapshot, 2);
    let result = Err(FetchError {
        reason: "it does not fit".to_owned(),
        lacks_space: true,
    });
    let fetched = GroupResult::SnapshotFetched(FetchResult { message, result });
    node.deliver(GroupEvent::Result(fetched));
    let problem = node
        .inner
        .host
        .replication_problem(node.clock.now())
        .unwrap();
    assert!(problem.ends_with(": it does not fit"), "{problem}");
}
