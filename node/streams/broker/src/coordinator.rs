//! Runs the state machine of consumer groups on the node that leads the partition of the committed
//! offsets: keeps the waiting requests, and the time.
//!
//! Another leader knows no members. They join again, and continue at their committed offsets.

use crate::local::lock;
use base::types::Term;
use rt::Clock;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::ErrorCode;
use stream::group::{Answer, Answers, Groups, Options, Sender, Ticket};
use tokio::sync::{Notify, oneshot};

struct State {
    /// Distinguishes the ids of members from those of other coordinators.
    incarnation: u64,
    /// The term in which this node coordinates; none if it does not.
    term: Option<Term>,
    groups: Groups,
    waiting: BTreeMap<Ticket, oneshot::Sender<Answer>>,
    tickets: Ticket,
    /// When the timer will look at the groups.
    timer_at: Option<u64>,
}

#[derive(Clone)]
pub(crate) struct Coordinator {
    state: Arc<Mutex<State>>,
    clock: Clock,
    /// Tells the timer that it must look earlier.
    earlier: Arc<Notify>,
}

impl Coordinator {
    pub(crate) fn new(incarnation: u64, clock: Clock) -> Self {
        let state = State {
            incarnation,
            term: None,
            groups: Groups::new(Options::default(), incarnation),
            waiting: BTreeMap::new(),
            tickets: 0,
            timer_at: None,
        };
        Coordinator {
            state: Arc::new(Mutex::new(state)),
            clock,
            earlier: Arc::default(),
        }
    }

    /// Sets the term in which this node coordinates. With a new one, all members are forgotten, and
    /// waiting requests are refused.
    pub(crate) fn set_term(&self, term: Option<Term>) {
        let mut state = lock(&self.state);
        if state.term != term {
            state.term = term;
            let incarnation = state.incarnation ^ term.unwrap_or_default().0;
            state.groups = Groups::new(Options::default(), incarnation);
            state.waiting.clear();
        }
    }

    /// Lets members expire and rebalances end. Runs as long as the broker.
    pub(crate) async fn run_timer(self) {
        loop {
            let now = self.now();
            let next = {
                let mut state = lock(&self.state);
                let answers = state.groups.tick(now);
                state.deliver(answers);
                state.timer_at = state.groups.next_deadline();
                state.timer_at
            };
            let wait = async {
                match next {
                    Some(at) => {
                        let span = Duration::from_millis(at.saturating_sub(now).max(1));
                        self.clock.sleep(span).await;
                    }
                    None => std::future::pending().await,
                }
            };
            // The order does not matter: both only lead to the next look.
            tokio::select! {
                biased;
                () = self.earlier.notified() => {}
                () = wait => {}
            }
        }
    }

    /// Passes a request to the groups. The answer may come later.
    pub(crate) fn ask(
        &self,
        request: impl FnOnce(&mut Groups, Ticket, u64) -> Answers,
    ) -> impl Future<Output = Answer> + Send {
        let (answer, answered) = oneshot::channel();
        self.step(|state, now| {
            state.tickets += 1;
            let ticket = state.tickets;
            state.waiting.insert(ticket, answer);
            let answers = request(&mut state.groups, ticket, now);
            state.deliver(answers);
        });
        async move {
            // The node stops, or does not coordinate any more.
            let refused = Answer::Refused(ErrorCode::NotCoordinator);
            answered.await.unwrap_or(refused)
        }
    }

    /// A request that is answered at once, and answers no other one.
    pub(crate) fn tell<T>(&self, request: impl FnOnce(&mut Groups, u64) -> T) -> T {
        self.step(|state, now| request(&mut state.groups, now))
    }

    pub(crate) fn leave(&self, sender: &Sender) -> Result<(), ErrorCode> {
        self.step(|state, now| {
            let (result, answers) = state.groups.leave(sender, now);
            state.deliver(answers);
            result
        })
    }

    /// Names of the groups with members.
    pub(crate) fn names(&self) -> Vec<String> {
        self.tell(|groups, _| groups.names().map(str::to_owned).collect())
    }

    fn step<T>(&self, step: impl FnOnce(&mut State, u64) -> T) -> T {
        let mut state = lock(&self.state);
        let result = step(&mut state, self.now());
        let next = state.groups.next_deadline();
        if next.is_some_and(|next| state.timer_at.is_none_or(|at| next < at)) {
            self.earlier.notify_one();
        }
        result
    }

    fn now(&self) -> u64 {
        u64::try_from(self.clock.now().0.as_millis()).unwrap_or(u64::MAX)
    }
}

impl State {
    fn deliver(&mut self, answers: Answers) {
        for (ticket, answer) in answers {
            if let Some(waiting) = self.waiting.remove(&ticket) {
                // A client that is gone needs no answer.
                drop(waiting.send(answer));
            }
        }
    }
}
