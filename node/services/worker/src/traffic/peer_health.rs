//! What other workers say about their own tasks while no manager answers, and whom to ask next.
//! Pure.
//!
//! An answer lists all tasks of its worker that serve, and counts only for the newest question to
//! that worker. So order needs no clock, and survives restarts. An answer can only take out tasks
//! that managers have named. Silence changes nothing, and an answer that is not repeated expires.

use base::types::{TaskId, WorkerId};
use proxy::Table;
use rt::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time between two calls of [`PeerHealth::questions`], and the shortest one between two questions
/// to a worker.
pub(crate) const ROUND: Duration = Duration::from_secs(1);
/// Questions in one round, however many workers there are.
const QUESTIONS_MAX: usize = 8;
/// First and longest pause after a question without an answer.
const SILENCE_PAUSE: (Duration, Duration) = (Duration::from_secs(4), Duration::from_secs(32));
/// Distance between the questions that a worker invites.
const ANSWER_PAUSE: Duration = Duration::from_millis(20);
/// Longest pause that a worker may ask for.
const ASK_AGAIN_MAX: Duration = Duration::from_secs(60);
/// How long an answer holds after the next question was due.
const OVERDUE_MAX: Duration = Duration::from_secs(30);

/// The tasks of each other worker, as managers have named them.
pub(crate) type Owners = BTreeMap<WorkerId, BTreeSet<TaskId>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Question {
    pub(crate) worker: WorkerId,
    number: u64,
    asked: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct PeerHealth {
    peers: BTreeMap<WorkerId, Peer>,
    /// Number of the last question.
    number: u64,
}

#[derive(Debug, Default)]
struct Peer {
    tasks: BTreeSet<TaskId>,
    /// Number of the last question to it.
    number: u64,
    /// When it is asked again.
    due: Instant,
    /// The pause after the last question. Zero if that was answered.
    pause: Duration,
    /// Those of `tasks` that do not serve.
    down: BTreeSet<TaskId>,
    expires: Instant,
}

impl PeerHealth {
    /// Begins a round of the worker `own`, and returns whom it must ask.
    pub(crate) fn questions(
        &mut self,
        own: WorkerId,
        owners: Owners,
        now: Instant,
    ) -> Vec<Question> {
        self.peers.retain(|worker, _| owners.contains_key(worker));
        for (worker, tasks) in owners {
            let peer = self.peers.entry(worker).or_default();
            let is_valid = now < peer.expires;
            peer.down.retain(|task| is_valid && tasks.contains(task));
            peer.tasks = tasks;
        }
        let mut due = Vec::from_iter(self.peers.iter_mut().filter(|(_, peer)| peer.due <= now));
        // Each worker begins with another one.
        due.sort_by_key(|(worker, peer)| (peer.due, worker.0.wrapping_sub(own.0)));
        // Half of the questions are for tasks that may be back.
        let has_down = |(_, peer): &mut (&WorkerId, &mut Peer)| !peer.down.is_empty();
        let urgent = Vec::from_iter(due.extract_if(.., has_down).take(QUESTIONS_MAX / 2));
        let mut questions = Vec::new();
        for (worker, peer) in urgent.into_iter().chain(due).take(QUESTIONS_MAX) {
            self.number += 1;
            peer.number = self.number;
            peer.pause = (2 * peer.pause).clamp(SILENCE_PAUSE.0, SILENCE_PAUSE.1);
            peer.due = now.plus(peer.pause);
            questions.push(Question {
                worker: *worker,
                number: self.number,
                asked: now,
            });
        }
        questions
    }

    /// The worker of `question` has named its tasks that serve, and when to ask again.
    pub(crate) fn hear(&mut self, question: Question, serving: &BTreeSet<TaskId>, again: Duration) {
        let peer = self.peers.get_mut(&question.worker);
        if let Some(peer) = peer.filter(|peer| peer.number == question.number) {
            peer.down = peer.tasks.difference(serving).copied().collect();
            peer.pause = Duration::ZERO;
            peer.due = question.asked.plus(again.clamp(ROUND, ASK_AGAIN_MAX));
            peer.expires = peer.due.plus(OVERDUE_MAX);
        }
    }

    /// Managers answer again. Answers to earlier questions are ignored, too.
    pub(crate) fn forget(&mut self) {
        self.peers.clear();
    }

    /// The tasks that do not serve, as their workers have answered.
    pub(crate) fn down(&self) -> BTreeSet<TaskId> {
        let all = self.peers.values().flat_map(|peer| &peer.down);
        all.copied().collect()
    }
}

/// Takes tasks out, but never all of a service: the proxy would find one that is back sooner than
/// the next question does.
pub(crate) fn take_out(table: &mut Table, down: &BTreeSet<TaskId>) {
    for service in table.services.values_mut() {
        if service.tasks.keys().any(|task| !down.contains(task)) {
            service.tasks.retain(|task, _| !down.contains(task));
        }
    }
}

/// Spreads the questions to this worker, which all others may have.
#[derive(Debug, Default)]
pub(crate) struct Pacer {
    /// The first time that no worker was given.
    free: Instant,
}

impl Pacer {
    /// After what time a worker that asks now should ask again.
    pub(crate) fn ask_again(&mut self, now: Instant) -> Duration {
        let turn = self.free.clamp(now.plus(ROUND), now.plus(ASK_AGAIN_MAX));
        self.free = turn.plus(ANSWER_PAUSE);
        turn.since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::ServiceId;
    use proptest::prelude::*;
    use proxy::{Backend, Service};

    const OWN: WorkerId = WorkerId(0);

    fn at(seconds: u64) -> Instant {
        Instant(Duration::from_secs(seconds))
    }

    fn tasks(ids: impl IntoIterator<Item = u64>) -> BTreeSet<TaskId> {
        ids.into_iter().map(TaskId).collect()
    }

    /// Worker N has the tasks 2N and 2N + 1.
    fn owners(count: u64) -> Owners {
        let owner = |worker| (WorkerId(worker), tasks([2 * worker, 2 * worker + 1]));
        (1..=count).map(owner).collect()
    }

    #[test]
    fn a_task_dies_and_is_back() {
        let mut health = PeerHealth::default();
        for (second, serving, down) in [
            (0, vec![2, 3], vec![]),
            (1, vec![2], vec![3]),
            (2, vec![2, 3, 99], vec![]),
        ] {
            let asked = health.questions(OWN, owners(1), at(second));
            health.hear(asked[0], &tasks(serving), ROUND);
            assert_eq!(health.down(), tasks(down));
        }
    }

    #[test]
    fn a_silent_worker_is_asked_less_often_and_its_answer_expires() {
        let mut health = PeerHealth::default();
        let first = health.questions(OWN, owners(1), at(0));
        health.hear(first[0], &tasks([2]), ROUND);
        let mut asked = Vec::new();
        for second in 1..100 {
            asked.extend(
                health
                    .questions(OWN, owners(1), at(second))
                    .iter()
                    .map(|_| second),
            );
            assert_eq!(health.down(), tasks((second < 31).then_some(3)), "{second}");
        }
        assert_eq!(asked, [1, 5, 13, 29, 61, 93]);
    }

    #[test]
    fn among_a_thousand_workers_all_are_asked_and_one_with_a_dead_task_in_each_round() {
        let (mut health, mut asked) = (PeerHealth::default(), BTreeSet::new());
        for second in 0..143 {
            let questions = health.questions(OWN, owners(1_000), at(second));
            assert_eq!((questions.len(), questions[0].worker), (8, WorkerId(1)));
            for question in questions {
                let worker = question.worker.0;
                let serving = tasks(
                    [2 * worker, 2 * worker + 1]
                        .into_iter()
                        .filter(|id| *id != 3),
                );
                health.hear(question, &serving, ROUND);
                asked.insert(worker);
            }
        }
        assert_eq!((asked.len(), health.down()), (1_000, tasks([3])));
    }

    #[test]
    fn a_worker_that_a_thousand_ask_gets_fifty_questions_a_second() {
        let mut pacer = Pacer::default();
        let mut all = Vec::from_iter((0..1_000).map(|_| PeerHealth::default()));
        for second in 0..60 {
            let mut count = 0;
            for health in &mut all {
                for question in health.questions(OWN, owners(1), at(second)) {
                    health.hear(question, &tasks([2]), pacer.ask_again(at(second)));
                    count += 1;
                }
                assert_eq!(health.down(), tasks([3]));
            }
            assert!(second == 0 || count <= 50, "{count} in second {second}");
        }
        (0..10_000).for_each(|_| assert!(pacer.ask_again(at(60)) <= ASK_AGAIN_MAX));
        assert_eq!(pacer.ask_again(at(121)), ROUND);
    }

    #[test]
    fn answers_never_empty_a_service() {
        let service = |ids: [u64; 2]| Service {
            tasks: ids.map(|id| (TaskId(id), Backend::default())).into(),
            ..Service::default()
        };
        let mut table = Table {
            services: [
                (ServiceId(1), service([1, 2])),
                (ServiceId(2), service([3, 4])),
            ]
            .into(),
            ..Table::default()
        };
        take_out(&mut table, &tasks([2, 3, 4]));
        let left = table
            .services
            .values()
            .flat_map(|service| service.tasks.keys());
        assert_eq!(left.copied().collect::<BTreeSet<_>>(), tasks([1, 3, 4]));
    }

    #[derive(Clone, Debug)]
    enum Step {
        /// After this many seconds.
        Round(u64),
        /// To any open question, with any tasks and any pause.
        Answer(prop::sample::Index, BTreeSet<u64>, u64),
        ManagersAnswer,
    }

    fn step() -> impl Strategy<Value = Step> {
        let serving = prop::collection::btree_set(0..30u64, 0..30);
        let answer = (
            any::<prop::sample::Index>(),
            serving,
            prop_oneof![0..3u64, any::<u64>()],
        );
        prop_oneof![
            5 => (1..20u64).prop_map(Step::Round),
            20 => answer.prop_map(|(which, serving, again)| Step::Answer(which, serving, again)),
            1 => Just(Step::ManagersAnswer),
        ]
    }

    proptest! {
        /// Answers are lost, late, out of order and invented.
        #[test]
        fn only_the_newest_answer_of_its_owner_takes_a_task_out(
            steps in prop::collection::vec(step(), 0..200),
        ) {
            let (mut health, mut now, mut open) = (PeerHealth::default(), 0, Vec::new());
            let mut newest: BTreeMap<WorkerId, Question> = BTreeMap::new();
            let mut answers: BTreeMap<WorkerId, (Instant, BTreeSet<TaskId>)> = BTreeMap::new();
            for step in steps {
                match step {
                    Step::Round(seconds) => {
                        now += seconds;
                        let questions = health.questions(OWN, owners(12), at(now));
                        prop_assert!(questions.len() <= QUESTIONS_MAX);
                        newest.extend(questions.iter().map(|question| (question.worker, *question)));
                        open.extend(questions);
                    }
                    Step::Answer(..) if open.is_empty() => {}
                    Step::Answer(which, serving, again) => {
                        let question: Question = open.swap_remove(which.index(open.len()));
                        let (worker, serving) = (question.worker, tasks(serving));
                        health.hear(question, &serving, Duration::from_secs(again));
                        if newest.get(&worker) == Some(&question) {
                            answers.insert(worker, (question.asked, &owners(12)[&worker] - &serving));
                        }
                    }
                    Step::ManagersAnswer => {
                        health.forget();
                        (newest, answers) = Default::default();
                    }
                }
                let younger = |age: Duration| -> BTreeSet<TaskId> {
                    let fresh = answers.values().filter(|(asked, _)| at(now).since(*asked) < age);
                    fresh.flat_map(|(_, down)| down).copied().collect()
                };
                prop_assert!(health.down().is_superset(&younger(OVERDUE_MAX)));
                prop_assert!(health.down().is_subset(&younger(Duration::MAX)));
            }
            health.questions(OWN, owners(12), at(now).plus(ASK_AGAIN_MAX + OVERDUE_MAX));
            prop_assert!(health.down().is_empty());
        }
    }
}
