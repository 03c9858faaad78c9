//! Clients of streams, in the runs whose managers serve Kafka clients.
//!
//! Each client has its own host and speaks Kafka's protocol over the simulated network. A [`Mix`]
//! says which topics and clients a run has. `workload` is their part of the ending, with `replicas`
//! for what the disks must hold.
//!
//! Scenarios about streams add clients (`further`), faults of files (`files`) and measures
//! (`observer`). `restored` has the clients that go on after a restore, and `probes` those
//! of the availability checker.

mod files;
mod further;
mod observer;
mod probes;
mod rebuild;
mod replicas;
mod restored;
pub(crate) mod workload;

pub use observer::StreamObserver;
pub(crate) use observer::is_moving;
pub(crate) use probes::{PartitionProbe, PartitionProbes};
pub(crate) use replicas::has_lost_quorum;

use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use crate::env::task::JoinHandle;
use rand::RngExt;
use rand::seq::IndexedRandom;
use replicas::batches_on_disk;
use scenarios::Topic;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use workloads::salt::Salted;
use workloads::streams::admin::Admin;
use workloads::streams::auditor::{Audit, Auditor};
use workloads::streams::client::{Bootstrap, Client, Locator, PORT};
use workloads::streams::fetch::Fetcher;
use workloads::streams::history::{
    AGING, COMPACTED, REPLACED, REPLICATED, RESIZED, RecordId, StreamRecorder, TIERED, TRIMMED,
};
use workloads::streams::member::Member;
use workloads::streams::producer::Producer;
use workloads::streams::straggler::Straggler;
use workloads::streams::transactional::TransactionalProducer;
use workloads::swarm::{Scale, Swarm};

/// How long a client waits for an answer.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two comparisons.
const LOOK_PAUSE: Duration = Duration::from_millis(100);
/// Length of the group's sessions, milliseconds.
const SESSION_MS: i32 = 3_000;
/// The shortest session that brokers accept, milliseconds.
const SESSION_MS_MIN: i32 = 1_000;
/// The consumer group that reads all topics.
const READERS: &str = "readers";

/// The address for Kafka clients of the manager `name`.
pub fn address(name: &str) -> String {
    format!("{name}:{PORT}")
}

/// Leads clients to `hosts`, with the credentials that the operator has at that time.
pub(crate) fn locator(cluster: &Cluster, hosts: Vec<String>) -> Locator {
    let access = cluster.access.clone();
    Arc::new(move || Bootstrap {
        hosts: hosts.clone(),
        options: access.client_options(),
    })
}

fn is_done(done: &Arc<AtomicBool>) -> impl Fn() -> bool + use<> {
    let done = Arc::clone(done);
    move || done.load(Ordering::Relaxed)
}

/// The topics and the numbers of clients. Generated runs draw them.
struct Mix {
    topics: Vec<&'static str>,
    /// Of the first topic.
    partitions: u32,
    producers: u32,
    readers: u32,
    members: u32,
    is_classic: bool,
    has_lone_member: bool,
    transactors: u32,
    auditors: u32,
}

impl Mix {
    fn draw(scale: Option<Scale>, rng: &mut impl RngExt) -> Mix {
        let mut mix = Mix {
            topics: vec![
                REPLICATED,
                Topic::Single.name(),
                REPLACED,
                Topic::Short.name(),
                COMPACTED,
                TIERED,
            ],
            partitions: rng.random_range(1..=3),
            producers: 3,
            readers: 1,
            members: 2,
            is_classic: rng.random_bool(0.6),
            has_lone_member: true,
            transactors: 2,
            auditors: 1,
        };
        let Some(scale) = scale else { return mix };
        let mut others = mix.topics.split_off(1);
        others.extend([AGING, RESIZED, TRIMMED]);
        let count = scale.count([2, 3, 4], rng) as usize;
        mix.topics.extend(others.sample(rng, count));
        mix.has_lone_member = rng.random_bool(0.4);
        let mut count =
            |share, maxima| u32::from(rng.random_bool(share)) * scale.count(maxima, rng);
        Mix {
            partitions: count(0.8, [3, 8, 24]).max(1),
            producers: count(1.0, [2, 5, 20]),
            readers: count(0.3, [1, 3, 8]),
            members: count(0.45, [2, 4, 16]),
            transactors: count(0.45, [2, 4, 8]),
            auditors: count(0.9, [1, 2, 4]),
            ..mix
        }
    }
}

/// The clients of a run.
pub struct StreamClients {
    pub(crate) recorder: StreamRecorder,
    cluster: Cluster,
    locator: Locator,
    rng: Salted,
    mix: Mix,
    tasks: Vec<JoinHandle<()>>,
}

impl StreamClients {
    /// Starts them. They stop after `done`.
    pub fn start(cluster: &Cluster, locator: Locator, done: &Arc<AtomicBool>) -> Self {
        let (mut clients, recorder) = (
            StreamClients::new(cluster, locator),
            cluster.recorder.clone(),
        );
        // Transactions are the hard part of a copy.
        let drawn = cluster.plan.generated;
        if (drawn.backups || drawn.standby) && clients.rng.random_bool(0.5) {
            clients.mix.transactors = clients.mix.transactors.max(2);
        }
        let disks = move |bytes: &[u8]| recorder.read(|recorded| recorded.oracle.is_durable(bytes));
        clients.recorder.disks = Some(Arc::new(disks));
        clients.spawn(
            "founders",
            replicas::report_founders(cluster.clone(), is_done(done)),
        );
        let (mut admin, is_over) = (clients.admin(), is_done(done));
        let (topics, partitions) = (clients.mix.topics.clone(), clients.mix.partitions as i32);
        clients.spawn("admin", async move {
            admin.run(&topics, partitions, is_over).await
        });
        clients.start_all(done);
        clients
    }

    fn new(cluster: &Cluster, locator: Locator) -> Self {
        let (clock, mut rng) = (cluster.recorder.clone(), cluster.world.stream("streams"));
        StreamClients {
            recorder: StreamRecorder::new(move || clock.now()),
            cluster: cluster.clone(),
            locator,
            mix: Mix::draw(cluster.plan.generated.streams, &mut *rng),
            rng,
            tasks: Vec::new(),
        }
    }

    fn admin(&self) -> Admin {
        let speedup = self.cluster.plan.scenario.speedup();
        let (client, rng) = self.client("admin");
        // A copy that misses a tombstone begins again, and promises nothing meanwhile.
        let drawn = &self.cluster.plan.generated;
        let is_brief = self.is_generated() && !drawn.standby && !drawn.backups;
        Admin {
            client,
            recorder: self.recorder.clone(),
            rng,
            replicas: self.replicas(),
            retention_bytes: 40_000 / u64::from(speedup.pow(2)),
            tombstone_ms: if is_brief { 1_000 } else { 6_000 },
            speedup,
        }
    }

    fn start_all(&mut self, done: &Arc<AtomicBool>) {
        let value_bytes = self.rng.random_range(0..2) * self.rng.random_range(50..1_500);
        for index in 0..self.mix.producers {
            let (name, is_over) = (format!("writer{index}"), is_done(done));
            let is_idempotent = if self.is_generated() {
                self.rng.random_bool(0.6)
            } else {
                index < 2
            };
            let mut producer = self.producer(&name, (100 + index, is_idempotent), value_bytes);
            let pause_ms = (10, self.rng.random_range(60..400) + 20 * u64::from(index));
            self.spawn(&name, async move { producer.run(pause_ms, is_over).await });
        }
        for index in 0..self.mix.readers {
            let (name, is_over) = (format!("reader{index}"), is_done(done));
            let mut reader = self.fetcher(&name);
            self.spawn(&name, async move { reader.run(is_over).await });
        }
        for index in 0..self.mix.auditors {
            let (name, is_over) = (format!("auditor{index}"), is_done(done));
            let mut auditor = self.auditor(&name, 200 + index);
            let (audits, pause_ms) = if self.is_generated() {
                (Audit::draw(&mut *self.rng), 60)
            } else {
                (
                    Swarm::draw(&[(Audit::Fetch, 1)], &[], &mut *self.rng),
                    1_000,
                )
            };
            let pause = Duration::from_millis(pause_ms);
            self.spawn(
                &name,
                async move { auditor.run(audits, pause, is_over).await },
            );
        }
        if self.is_generated() && self.rng.random_bool(0.7) {
            let (writer, is_over) = (self.producer("straggler", (300, false), 0), is_done(done));
            let mut straggler = Straggler::new(writer, self.client("stale-reader").0);
            self.spawn("straggler", async move { straggler.run(is_over).await });
        }
        self.start_members(done);
        self.start_transactions(done);
    }

    fn start_members(&mut self, done: &Arc<AtomicBool>) {
        let (speedup, is_classic) = (self.cluster.plan.scenario.speedup(), self.mix.is_classic);
        for number in u32::from(!self.mix.has_lone_member)..=self.mix.members {
            let (name, is_over) = (format!("member{number}"), is_done(done));
            let (client, rng) = self.client(&name);
            let fetcher = Fetcher::new(client, self.recorder.clone(), Some(READERS.to_owned()));
            let session_ms = (SESSION_MS / speedup.cast_signed()).max(SESSION_MS_MIN);
            let mut member = Member::new(fetcher, rng, READERS, session_ms);
            member.speedup = speedup;
            self.spawn(&name, async move {
                match number {
                    0 => member.run_alone(is_over).await,
                    _ if is_classic => member.run(is_over).await,
                    _ => member.run_consumer(is_over).await,
                }
            });
        }
    }

    fn start_transactions(&mut self, done: &Arc<AtomicBool>) {
        for producer in 1..=self.mix.transactors {
            // The name decides the coordinator of its group.
            let name = format!("transactor{producer}-{}", self.rng.random::<u8>());
            let ((client, rng), replicas) = (self.client(&name), self.replicas());
            let mut producer = TransactionalProducer {
                client,
                recorder: self.recorder.clone(),
                rng,
                next: RecordId {
                    producer,
                    number: 0,
                },
                coordinators: Default::default(),
                fencing: Default::default(),
                speedup: self.cluster.plan.scenario.speedup(),
                is_done: Box::new(is_done(done)),
            };
            self.spawn(&name, async move { producer.run(replicas).await });
        }
    }

    fn replicas(&self) -> i16 {
        let plan = &self.cluster.plan;
        let wanted = plan.scenario.streams.replicas.unwrap_or(3);
        if plan.nodes < wanted.into() {
            1
        } else {
            wanted.into()
        }
    }

    fn is_generated(&self) -> bool {
        self.cluster.plan.generated.streams.is_some()
    }

    /// `kind` has its number, and whether it is idempotent.
    fn producer(&self, host: &str, kind: (u32, bool), value_bytes: usize) -> Producer {
        let (client, rng) = self.client(host);
        Producer::new(client, self.recorder.clone(), rng, kind, value_bytes)
    }

    fn fetcher(&self, host: &str) -> Fetcher {
        Fetcher::new(self.client(host).0, self.recorder.clone(), None)
    }

    fn auditor(&self, host: &str, number: u32) -> Auditor {
        let ((client, rng), producer) = (
            self.client(host),
            self.producer(&format!("{host}-records"), (number, false), 0),
        );
        Auditor::new(
            self.cluster.world.env(host, NoJournal),
            client,
            rng,
            producer,
        )
    }

    /// A client on a new host, with random numbers for what it does.
    fn client(&self, host: &str) -> (Client, Salted) {
        self.cluster.world.network.add_host(host);
        let env = self.cluster.world.env(host, NoJournal);
        let mut client = Client::new(&env, host.to_owned(), self.locator.clone(), CLIENT_TIMEOUT);
        let mut rng = Salted::new(&env.rngs, "actions");
        client.reporter = Some(Arc::new(self.cluster.recorder.clone()));
        if self.is_generated() {
            client.vary(&mut *rng);
            client.timeout = CLIENT_TIMEOUT.mul_f64(rng.random_range(0.15..0.6));
        }
        (client, rng)
    }

    fn spawn(&mut self, host: &str, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(observer::spawn_on_new_host(host, work));
    }

    /// Waits until all clients have stopped.
    pub async fn stop(&mut self) {
        for task in self.tasks.drain(..) {
            task.await.ok();
        }
    }
}
