//! Runs the state machine of one share of the consumer groups, while this node holds that share:
//! keeps the waiting requests and the time, and sends the changes of groups to the log.
//!
//! Changes are written in rounds, one at a time. A round is repeated until it is applied or the
//! tenure is over, so the saved groups are always the base of the next one.

use crate::command::{GroupChanges, Op};
use crate::local::{LocalPartition, lock};
use crate::shared::Shared;
use base::types::{Consistency, GroupId};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::ErrorCode;
use stream::group::shares::Stamp;
use stream::group::{Answer, Change, Groups, Options, Responses, Sender, Ticket};
use tokio::sync::{Notify, oneshot, watch};

/// An entry gets no further group after so many bytes.
const ENTRY_BYTES: usize = 1 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long an answer waits until its group is saved.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The claim by which this node holds the share.
#[derive(Clone)]
struct Held {
    /// The partition of the offsets.
    group: GroupId,
    local: Arc<LocalPartition>,
    /// That of the replica: a snapshot may replace its state by an older one.
    generation: u64,
    epoch: u64,
}

struct State {
    held: Option<Held>,
    /// That of the last stamp.
    sequence: u64,
    groups: Groups,
    waiting: BTreeMap<Ticket, oneshot::Sender<Answer>>,
    tickets: Ticket,
    /// When the timer will look at the groups.
    timer_at: Option<u64>,
    /// The last round that has begun, and its groups.
    round: u64,
    saving: BTreeSet<String>,
    /// The last round that is applied.
    saved: watch::Sender<u64>,
}

#[derive(Clone)]
pub(crate) struct Coordinator {
    shared: Arc<Shared>,
    share: u32,
    /// Locked before the state of the partition.
    state: Arc<Mutex<State>>,
    /// Distinguishes the ids of members from those of other coordinators.
    incarnation: u64,
    /// Tells the timer that it must look earlier.
    earlier: Arc<Notify>,
    /// Tells the writer of changes.
    changed: Arc<Notify>,
}

/// A coordinator during one claim. Afterwards all its functions fail with `NotCoordinator`.
pub(crate) struct Tenure {
    coordinator: Coordinator,
    held: Held,
}

impl Coordinator {
    pub(crate) fn start(
        shared: Arc<Shared>,
        share: u32,
        incarnation: u64,
        tasks: &rt::TaskGroup,
    ) -> Self {
        let coordinator = Coordinator {
            shared,
            share,
            state: Arc::new(Mutex::new(State::idle())),
            incarnation,
            earlier: Arc::default(),
            changed: Arc::default(),
        };
        tasks.spawn(coordinator.clone().run_timer());
        tasks.spawn(coordinator.clone().run_writer());
        coordinator
    }

    /// Loads the groups after the claim of `epoch` was applied, and begins their sessions.
    pub(crate) fn begin(&self, group: GroupId, local: &Arc<LocalPartition>, epoch: u64) {
        let (saved, generation) = {
            let applied = lock(&local.state);
            (applied.groups.of_share(self.share), applied.generation)
        };
        let groups = Groups::load(
            Options::default(),
            self.incarnation ^ epoch,
            &saved,
            self.now(),
        );
        let local = Arc::clone(local);
        *lock(&self.state) = State::new(
            Some(Held {
                group,
                local,
                generation,
                epoch,
            }),
            groups,
        );
        self.earlier.notify_one();
    }

    /// `NotCoordinator` unless this node holds the share, as far as it knows.
    pub(crate) fn tenure(&self) -> Result<Tenure, ErrorCode> {
        let held = lock(&self.state)
            .held
            .clone()
            .filter(|held| self.is_last(held));
        Ok(Tenure {
            held: held.ok_or(ErrorCode::NotCoordinator)?,
            coordinator: self.clone(),
        })
    }

    /// Forgets the groups, and refuses their waiting requests.
    pub(crate) fn resign(&self) {
        *lock(&self.state) = State::idle();
    }

    pub(crate) fn resign_if_replaced(&self) {
        let mut state = lock(&self.state);
        if state.held.as_ref().is_some_and(|held| !self.is_last(held)) {
            *state = State::idle();
        }
    }

    /// Whether this node knows no later claim, and still has the replica with which it began.
    fn is_last(&self, held: &Held) -> bool {
        let (view, local) = (self.shared.control.view(), self.shared.local(held.group));
        let offsets = view.streams().partitions.get(&held.group);
        // A removed manager does not learn any more which topics were deleted.
        let has_replica = !self.shared.control.is_removed()
            && offsets.is_some_and(|offsets| offsets.has_replica(self.shared.control.id()))
            && local.is_some_and(|local| Arc::ptr_eq(&local, &held.local));
        let applied = lock(&held.local.state);
        has_replica
            && offsets.is_some_and(|offsets| offsets.holder(self.share).epoch <= held.epoch)
            && applied.generation == held.generation
            && applied.groups.shares.holder(self.share).epoch == held.epoch
    }

    /// Lets members expire and rebalances end.
    async fn run_timer(self) {
        loop {
            let now = self.now();
            let next = {
                let mut state = lock(&self.state);
                assert!(
                    state.held.is_some() || state.waiting.is_empty(),
                    "no request waits at a coordinator that has resigned"
                );
                let answers = state.groups.tick(now);
                state.deliver(answers);
                state.timer_at = state.groups.next_deadline();
                if state.groups.has_changes() {
                    self.changed.notify_one();
                }
                state.timer_at
            };
            match next {
                Some(at) => {
                    let span = Duration::from_millis(at.saturating_sub(now).max(1));
                    _ = self
                        .shared
                        .clock
                        .timeout(span, self.earlier.notified())
                        .await;
                }
                None => self.earlier.notified().await,
            }
        }
    }

    async fn run_writer(self) {
        loop {
            self.changed.notified().await;
            if let Ok(tenure) = self.tenure()
                && let Err(code) = tenure.write_round().await
            {
                tracing::debug!("cannot save consumer group changes: {code:?}");
            }
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.shared.clock.now().0.as_millis()).unwrap_or(u64::MAX)
    }
}

impl Tenure {
    /// This node's replica of the committed offsets.
    pub(crate) fn local(&self) -> &LocalPartition {
        &self.held.local
    }

    /// Passes a request to `group`. Waits for the answer, and until that holds at any coordinator.
    pub(crate) async fn ask(
        &self,
        group: &str,
        request: impl FnOnce(&mut Groups, Ticket, u64) -> Responses,
    ) -> Result<Answer, ErrorCode> {
        let (answer, answered) = oneshot::channel();
        self.step(|state, now| {
            state.tickets += 1;
            let ticket = state.tickets;
            let previous = state.waiting.insert(ticket, answer);
            assert!(previous.is_none(), "tickets are unique within a tenure");
            let answers = request(&mut state.groups, ticket, now);
            state.deliver(answers);
        })?;
        let answer = answered.await.map_err(|_| ErrorCode::NotCoordinator)?;
        match answer {
            Answer::Joined(_) | Answer::Synced(_) => self.wait_until_saved(group).await?,
            Answer::Refused(_) => self.confirm().await?,
            Answer::MemberIdRequired(_) => {}
        }
        Ok(answer)
    }

    /// A request that is answered at once, and answers no other one.
    pub(crate) fn tell<T>(
        &self,
        request: impl FnOnce(&mut Groups, u64) -> T,
    ) -> Result<T, ErrorCode> {
        self.step(|state, now| request(&mut state.groups, now))
    }

    pub(crate) fn leave(&self, sender: &Sender) -> Result<(), ErrorCode> {
        self.step(|state, now| {
            let (result, answers) = state.groups.leave(sender, now);
            state.deliver(answers);
            result
        })?
    }

    /// Executes `op` if `check` allows it, and waits until this node has applied it.
    ///
    /// It is checked and stamped in one step, so it is executed before all later decisions, or
    /// never. Otherwise an offset could replace that of the next owner of its partition.
    pub(crate) async fn execute(
        &self,
        op: Op,
        check: impl FnOnce(&mut Groups, u64) -> Result<(), ErrorCode>,
    ) -> Result<(), ErrorCode> {
        let (shared, share, epoch) = (self.shared(), self.coordinator.share, self.held.epoch);
        let proposed = self.step(|state, now| {
            check(&mut state.groups, now)?;
            state.sequence += 1;
            let sequence = state.sequence;
            let stamp = Some(Stamp {
                share,
                epoch,
                sequence,
            });
            Ok((
                sequence,
                shared.propose_as_replica(self.held.group, op, stamp),
            ))
        })?;
        let (sequence, proposed) = self.confirm_refusal(proposed).await?;
        proposed.await.map_err(|code| match code {
            ErrorCode::NotCoordinator => self.end(),
            // The log changes its leader. After this code, clients ask the same broker again.
            ErrorCode::NotLeaderOrFollower
            | ErrorCode::RequestTimedOut
            | ErrorCode::KafkaStorageError => ErrorCode::CoordinatorLoadInProgress,
            code => code,
        })?;
        let is_applied = || {
            let holder = lock(&self.local().state).groups.shares.holder(share);
            (holder.epoch, holder.sequence) >= (epoch, sequence)
        };
        if !shared.wait_until_applied(is_applied).await {
            self.end();
        }
        Ok(())
    }

    /// Confirms that no broker has claimed the share before this call.
    pub(crate) async fn confirm(&self) -> Result<(), ErrorCode> {
        let groups = &self.shared().groups;
        let read = groups.wait_for_read(self.held.group, Consistency::Linearizable);
        read.await.map_err(|_| self.end())?;
        self.step(|_, _| ())
    }

    /// A member that is refused joins again. A former coordinator must not cause that.
    pub(crate) async fn confirm_refusal<T>(
        &self,
        result: Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        if result.is_err() {
            self.confirm().await?;
        }
        result
    }

    /// As [`Tenure::confirm`], and each earlier commit is then applied, or never will be.
    pub(crate) async fn settle_commits(&self) -> Result<(), ErrorCode> {
        let writing = self.write(Vec::new());
        let written = self.shared().clock.timeout(SAVE_TIMEOUT, writing).await;
        written.unwrap_or(Err(ErrorCode::CoordinatorNotAvailable))
    }

    /// Waits until all changes of `group` so far are applied, which settles the commits before.
    pub(crate) async fn wait_until_saved(&self, group: &str) -> Result<(), ErrorCode> {
        let (round, mut saved) =
            self.step(|state, _| (state.round_of(group), state.saved.subscribe()))?;
        let waiting = async move { saved.wait_for(|saved| *saved >= round).await.is_ok() };
        match self.shared().clock.timeout(SAVE_TIMEOUT, waiting).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(ErrorCode::NotCoordinator),
            Err(_) => Err(ErrorCode::CoordinatorNotAvailable),
        }
    }

    async fn write_round(&self) -> Result<(), ErrorCode> {
        let mut changes = self.step(|state, _| {
            let changes = state.groups.take_changes(&lock(&self.local().state).groups);
            state.round += 1;
            state.saving = changes.iter().map(|change| change.name.clone()).collect();
            changes
        })?;
        while !changes.is_empty() {
            self.write(take_entry(&mut changes)).await?;
        }
        self.step(|state, _| {
            if cfg!(debug_assertions) {
                let saved = lock(&self.local().state)
                    .groups
                    .of_share(self.coordinator.share);
                if self.coordinator.is_last(&self.held) {
                    state.groups.check_saved(&saved);
                }
            }
            let saved_round = *state.saved.borrow();
            assert!(
                saved_round <= state.round,
                "the saved round never goes back"
            );
            state.saved.send_replace(state.round);
        })
    }

    /// Fails only when the tenure is over.
    async fn write(&self, changes: Vec<Change>) -> Result<(), ErrorCode> {
        let op = Op::SaveGroups(GroupChanges { changes });
        loop {
            match self.execute(op.clone(), |_, _| Ok(())).await {
                result @ (Ok(()) | Err(ErrorCode::NotCoordinator)) => return result,
                Err(_) => self.shared().clock.sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Gives up the groups. This node claims them again if it can follow the log.
    fn end(&self) -> ErrorCode {
        _ = self.step(|state, _| *state = State::idle());
        ErrorCode::NotCoordinator
    }

    fn step<T>(&self, step: impl FnOnce(&mut State, u64) -> T) -> Result<T, ErrorCode> {
        let (coordinator, own) = (&self.coordinator, &self.held);
        let mut state = lock(&coordinator.state);
        let is_own = |held: &Held| (held.group, held.epoch) == (own.group, own.epoch);
        if !state.held.as_ref().is_some_and(is_own) {
            return Err(ErrorCode::NotCoordinator);
        }
        if !coordinator.is_last(own) {
            *state = State::idle();
            return Err(ErrorCode::NotCoordinator);
        }
        let result = step(&mut state, coordinator.now());
        let next = state.groups.next_deadline();
        if next.is_some_and(|next| state.timer_at.is_none_or(|at| next < at)) {
            coordinator.earlier.notify_one();
        }
        if state.groups.has_changes() {
            coordinator.changed.notify_one();
        }
        Ok(result)
    }

    fn shared(&self) -> &Shared {
        &self.coordinator.shared
    }
}

fn take_entry(changes: &mut Vec<Change>) -> Vec<Change> {
    let (mut entry, mut bytes) = (Vec::new(), 0);
    while let Some(change) = changes.pop_if(|_| bytes < ENTRY_BYTES) {
        bytes += change.encoded_len();
        entry.push(change);
    }
    assert!(
        !entry.is_empty() || changes.is_empty(),
        "each entry makes progress"
    );
    entry
}

impl State {
    fn idle() -> State {
        State::new(None, Groups::new(Options::default(), 0))
    }

    fn new(held: Option<Held>, groups: Groups) -> State {
        State {
            held,
            sequence: 0,
            groups,
            waiting: BTreeMap::new(),
            tickets: 0,
            timer_at: None,
            round: 0,
            saving: BTreeSet::new(),
            saved: watch::Sender::new(0),
        }
    }

    /// After this round, the current state of `group` is saved.
    fn round_of(&self, group: &str) -> u64 {
        if self.groups.is_changed(group) {
            self.round + 1
        } else if self.saving.contains(group) {
            self.round
        } else {
            0
        }
    }

    fn deliver(&mut self, answers: Responses) {
        for (ticket, answer) in answers {
            if let Some(waiting) = self.waiting.remove(&ticket) {
                // A client that is gone needs no answer.
                drop(waiting.send(answer));
            }
        }
    }
}
