//! Verdicts on machines, from reports of their probes.

use super::*;
use base::records::EntryContext;
use base::types::Term;
use fleet::{Command, WorkerDetails};
use service::Spec;

const SECOND: Duration = Duration::from_secs(1);

/// Workers 1 to `count`, which send a heartbeat every second.
struct TestCluster {
    fleet: Fleet,
    assessor: Assessor,
    now: Instant,
    index: u64,
}

impl TestCluster {
    /// Returns when all workers probe each other.
    fn new(count: u64) -> Self {
        let mut cluster = TestCluster {
            fleet: Fleet::default(),
            assessor: Assessor::new(TimeScale::default(), SECOND),
            now: Instant::default(),
            index: 100,
        };
        let mut spec = Spec::new("web", &["serve"]);
        spec.image = Some("web:1".to_owned());
        cluster.apply(&Command::ServiceCreate { spec });

        for id in (1..=count).map(WorkerId) {
            let worker = Worker {
                id,
                name: format!("m{id}"),
                status: Status::Ready,
                ..Worker::default()
            };
            let details = WorkerDetails {
                address: format!("m{id}:8201"),
                ..WorkerDetails::default()
            };
            cluster.fleet.view.workers.insert(id, worker);
            cluster.fleet.worker_details.insert(id, details);
        }
        cluster.run(10, |_, _| false);
        cluster
    }

    fn apply(&mut self, command: &Command) {
        self.index += 1;
        let at = EntryContext {
            index: self.index,
            term: Term(1),
            time_ms: self.index,
            feature_level: base::feature_level::MAX,
        };
        let mut access = access::Access::default();
        self.fleet.apply(command, &mut access, at).unwrap();
    }

    /// `fails` says whether the probes from one worker to another time out.
    fn run(&mut self, seconds: u32, fails: impl Fn(u64, u64) -> bool) {
        for _ in 0..seconds {
            self.now = self.now.plus(SECOND);
            for from in Vec::from_iter(self.fleet.view.workers.keys().copied()) {
                let report = |target: ProbeTarget| ProbeReport {
                    worker: target.worker,
                    path: ProbePath::Cluster,
                    fault: fails(from.0, target.worker.0).then_some(MachineFault::NoConnection),
                    address: target.address,
                };
                let targets = self.assessor.targets(from).unwrap_or_default();
                let status = ProbeStatus {
                    port: Some(28_999),
                    reports: targets.into_iter().map(report).collect(),
                    ..ProbeStatus::default()
                };
                self.assessor.on_heartbeat(from, status, self.now);
            }

            let findings = self.assessor.assess(&self.fleet, self.now);
            self.apply(&Command::ProbeResults {
                term: Term(1),
                workers: findings.workers,
                addresses: findings.addresses,
            });
        }
    }

    fn unfit(&self) -> Vec<u64> {
        let workers = self.fleet.view.workers.values();
        let unfit = workers.filter(|worker| worker.is_unfit());
        unfit.map(|worker| worker.id.0).collect()
    }
}

#[test]
fn a_machine_that_no_prober_reaches_is_unfit_until_it_has_been_well_for_a_while() {
    let mut cluster = TestCluster::new(3);
    cluster.run(1, |_, to| to == 2);
    assert_eq!(cluster.unfit(), [2]);

    cluster.run(9, |_, _| false);
    assert_eq!(cluster.unfit(), [2]);
    cluster.run(1, |_, _| false);
    assert!(cluster.unfit().is_empty());
}

#[test]
fn a_relapse_doubles_the_recovery_time() {
    let mut cluster = TestCluster::new(3);
    for recovery_s in [10, 20, 40] {
        cluster.run(2, |_, to| to == 2);
        cluster.run(recovery_s - 1, |_, _| false);
        assert_eq!(cluster.unfit(), [2]);
        cluster.run(1, |_, _| false);
        assert!(cluster.unfit().is_empty());
    }
}

#[test]
fn a_faulty_prober_or_one_cut_link_accuses_nobody() {
    let faulty_prober: fn(u64, u64) -> bool = |from, _| from == 1;
    for fails in [faulty_prober, |from, to| from + to == 3] {
        let mut cluster = TestCluster::new(3);
        cluster.run(60, fails);
        assert!(cluster.unfit().is_empty());

        let second = cluster.fleet.view.workers.get(&WorkerId(2)).unwrap();
        assert_eq!(second.fitness.failed_probes[0].from, WorkerId(1));
    }
}

#[test]
fn two_machines_cannot_tell_which_of_them_is_at_fault() {
    let mut cluster = TestCluster::new(2);
    cluster.run(60, |_, to| to == 2);
    assert!(cluster.unfit().is_empty());
}

#[test]
fn a_mass_failure_moves_nothing() {
    let mut cluster = TestCluster::new(9);
    cluster.run(60, |_, to| to % 2 == 0);
    assert!(cluster.unfit().is_empty());

    cluster.run(1, |_, to| to % 3 == 0);
    assert_eq!(cluster.unfit(), [3, 6, 9]);
}

#[test]
fn each_machine_probes_three_others_however_many_there_are() {
    let cluster = TestCluster::new(50);
    let mut probers = BTreeMap::new();
    for from in cluster.fleet.view.workers.keys() {
        for target in cluster.assessor.targets(*from).unwrap() {
            *probers.entry(target.worker).or_insert(0) += 1;
        }
    }
    assert_eq!(Vec::from_iter(probers.into_values()), [TARGETS_MAX; 50]);
}
