//! Runs the state machine of consumer groups on the node that leads the partition of the committed
//! offsets: keeps the waiting requests and the time, and writes the changes of groups to the log.
//!
//! Changes are written in rounds, one at a time. A round is repeated until it is applied or the
//! term is over, so the saved groups are always the base of the next one.

use crate::command::{GroupChanges, Op};
use crate::local::lock;
use crate::shared::{Led, Shared};
use base::types::{GroupId, Term};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::ErrorCode;
use stream::group::{Answer, Answers, Change, Groups, Options, Sender, Ticket};
use tokio::sync::{Notify, oneshot, watch};

/// An entry gets no further group after so many bytes.
const ENTRY_BYTES: usize = 1 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long an answer waits until its group is saved.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The partition of the offsets, and the term in which this node leads it. Later ones are greater.
type Leadership = (GroupId, Term);

struct State {
    leadership: Option<Leadership>,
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
    /// Locked before the state of the partition.
    state: Arc<Mutex<State>>,
    /// Distinguishes the ids of members from those of other coordinators.
    incarnation: u64,
    /// Tells the timer that it must look earlier.
    earlier: Arc<Notify>,
    /// Tells the writer of changes.
    changed: Arc<Notify>,
}

impl Coordinator {
    pub(crate) fn start(shared: Arc<Shared>, incarnation: u64, tasks: &rt::TaskGroup) -> Self {
        let state = State::new(None, Groups::new(Options::default(), incarnation));
        let coordinator = Coordinator {
            shared,
            state: Arc::new(Mutex::new(state)),
            incarnation,
            earlier: Arc::default(),
            changed: Arc::default(),
        };
        tasks.spawn(coordinator.clone().run_timer());
        tasks.spawn(coordinator.clone().run_writer());
        coordinator
    }

    /// Begins the sessions of all members if this node has become the coordinator. Refuses the
    /// waiting requests if it is none; its groups then expire.
    pub(crate) fn follow_role(&self) {
        let led = self.shared.offsets();
        if led.and_then(|led| self.tell(&led, |_, _| ())).is_err() {
            let mut state = lock(&self.state);
            state.waiting.clear();
            let saved = *state.saved.borrow();
            state.saved = watch::Sender::new(saved);
        }
    }

    /// Passes a request to `group`. Waits for the answer, and until that holds at any coordinator.
    pub(crate) async fn ask(
        &self,
        group: &str,
        request: impl FnOnce(&mut Groups, Ticket, u64) -> Answers,
    ) -> Result<Answer, ErrorCode> {
        let led = self.shared.offsets()?;
        let (answer, answered) = oneshot::channel();
        self.step(&led, |state, now| {
            state.tickets += 1;
            let ticket = state.tickets;
            state.waiting.insert(ticket, answer);
            let answers = request(&mut state.groups, ticket, now);
            state.deliver(answers);
        })?;
        let answer = answered.await.map_err(|_| ErrorCode::NotCoordinator)?;
        if matches!(answer, Answer::Joined(_) | Answer::Synced(_)) {
            self.wait_until_saved(&led, group).await?;
        }
        Ok(answer)
    }

    /// A request that is answered at once, and answers no other one.
    pub(crate) fn tell<T>(
        &self,
        led: &Led,
        request: impl FnOnce(&mut Groups, u64) -> T,
    ) -> Result<T, ErrorCode> {
        self.step(led, |state, now| request(&mut state.groups, now))
    }

    pub(crate) fn leave(&self, led: &Led, sender: &Sender) -> Result<(), ErrorCode> {
        self.step(led, |state, now| {
            let (result, answers) = state.groups.leave(sender, now);
            state.deliver(answers);
            result
        })?
    }

    /// Names of the groups with members.
    pub(crate) fn names(&self, led: &Led) -> Result<Vec<String>, ErrorCode> {
        self.tell(led, |groups, _| groups.names().map(str::to_owned).collect())
    }

    /// Waits until all changes of `group` so far are applied, and so the commits before them.
    pub(crate) async fn wait_until_saved(&self, led: &Led, group: &str) -> Result<(), ErrorCode> {
        let (round, mut saved) = self.step(led, |state, _| {
            (state.round_of(group), state.saved.subscribe())
        })?;
        let waiting = async move { saved.wait_for(|saved| *saved >= round).await.is_ok() };
        match self.shared.clock.timeout(SAVE_TIMEOUT, waiting).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(ErrorCode::NotCoordinator),
            Err(_) => Err(ErrorCode::CoordinatorNotAvailable),
        }
    }

    /// Lets members expire and rebalances end.
    async fn run_timer(self) {
        loop {
            let now = self.now();
            let next = {
                let mut state = lock(&self.state);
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
            if let Err(code) = self.write_round().await {
                tracing::debug!("changes of consumer groups are not saved: {code:?}");
            }
        }
    }

    async fn write_round(&self) -> Result<(), ErrorCode> {
        let led = self.shared.offsets()?;
        let mut changes = self.step(&led, |state, _| {
            let changes = state.groups.take_changes(&lock(&led.local.state).groups);
            state.round += 1;
            state.saving = changes.iter().map(|change| change.name.clone()).collect();
            changes
        })?;
        while !changes.is_empty() {
            let op = Op::SaveGroups(GroupChanges {
                term: led.term.0,
                changes: take_entry(&mut changes),
            });
            while let Err(code) = self.shared.propose(led.group, op.clone()).await {
                if self.shared.leads(led.group) != Some(led.term) {
                    return Err(code);
                }
                self.shared.clock.sleep(RETRY_PAUSE).await;
            }
        }
        self.step(&led, |state, _| {
            let applied = lock(&led.local.state);
            if cfg!(debug_assertions) && applied.partition.leader_term == led.term.0 {
                state.groups.check_saved(&applied.groups);
            }
            state.saved.send_replace(state.round);
        })
    }

    /// The first step of a term loads the groups. No other term changes them from then on.
    fn step<T>(&self, led: &Led, step: impl FnOnce(&mut State, u64) -> T) -> Result<T, ErrorCode> {
        let mut state = lock(&self.state);
        let (leadership, now) = (Some((led.group, led.term)), self.now());
        if leadership < state.leadership {
            return Err(ErrorCode::NotCoordinator);
        }
        if leadership > state.leadership {
            let saved = &lock(&led.local.state).groups;
            let groups = Groups::load(
                Options::default(),
                self.incarnation ^ led.term.0,
                saved,
                now,
            );
            *state = State::new(leadership, groups);
        }
        let result = step(&mut state, now);
        let next = state.groups.next_deadline();
        if next.is_some_and(|next| state.timer_at.is_none_or(|at| next < at)) {
            self.earlier.notify_one();
        }
        if state.groups.has_changes() {
            self.changed.notify_one();
        }
        Ok(result)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.shared.clock.now().0.as_millis()).unwrap_or(u64::MAX)
    }
}

fn take_entry(changes: &mut Vec<Change>) -> Vec<Change> {
    let (mut entry, mut bytes) = (Vec::new(), 0);
    while let Some(change) = changes.pop_if(|_| bytes < ENTRY_BYTES) {
        bytes += change.encoded_len();
        entry.push(change);
    }
    entry
}

impl State {
    fn new(leadership: Option<Leadership>, groups: Groups) -> State {
        State {
            leadership,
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

    fn deliver(&mut self, answers: Answers) {
        for (ticket, answer) in answers {
            if let Some(waiting) = self.waiting.remove(&ticket) {
                // A client that is gone needs no answer.
                drop(waiting.send(answer));
            }
        }
    }
}
