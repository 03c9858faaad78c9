//! Clients of streams, in the runs whose managers serve Kafka clients.
//!
//! Each client has its own host and speaks Kafka's protocol over the simulated network. After the
//! faults, every partition must accept a record, and its copies on the disks must be equal. Then
//! [`workloads::check::streams`] compares everything that clients were told with the partitions.
//!
//! A partition is not judged if most of its replicas were lost with their managers, before others
//! had copies.
//!
//! Scenarios about streams add clients (`further`), faults of files (`files`) and measures
//! (`observer`). `restored` has the clients that go on after a restore.

mod files;
mod further;
mod observer;
mod rebuild;
mod restored;
pub(crate) mod workload;

pub use observer::StreamObserver;
pub(crate) use observer::is_moving;

use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use crate::run::report::Report;
use crate::trace::Level;
use base::types::{GroupId, NodeId};
use bytes::Buf;
use madsim::runtime::Handle;
use madsim::task::JoinHandle;
use madsim::time;
use rand::Rng;
use scenarios::{Failure, failure};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use stream_log::batch::Header;
use topics::Partition;
use workloads::check;
use workloads::salt::Salted;
use workloads::streams::admin::Admin;
use workloads::streams::client::{Bootstrap, Client, Locator, PORT};
use workloads::streams::committed::CommittedReader;
use workloads::streams::fetch::Fetcher;
use workloads::streams::finish;
use workloads::streams::history::{
    AGING, RESIZED, RecordId, StreamRecorder, TIERED, TopicPartition,
};
use workloads::streams::member::Member;
use workloads::streams::producer::Producer;
use workloads::streams::transactional::{PARTITIONS, TOPIC, TransactionalProducer};

/// How long a client waits for an answer.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest time until a partition accepts a record after all faults.
const WRITE_MAX: Duration = Duration::from_secs(30);
/// Longest time until a partition was read completely.
const READ_MAX: Duration = Duration::from_secs(60);
/// Longest time until all copies of a partition are equal.
const EQUAL_MAX: Duration = Duration::from_secs(30);
/// Time for the removal of expired records, besides two rounds of retention.
const EXPIRY_MARGIN: Duration = Duration::from_secs(10);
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

/// The clients of a run.
pub struct StreamClients {
    pub(crate) recorder: StreamRecorder,
    cluster: Cluster,
    locator: Locator,
    rng: Salted,
    tasks: Vec<JoinHandle<()>>,
}

impl StreamClients {
    /// Starts them. They stop after `done`.
    pub fn start(cluster: &Cluster, managers: &[String], done: &Arc<AtomicBool>) -> Self {
        let mut clients = StreamClients::new(cluster, managers);
        let (mut admin, is_over) = (clients.admin(), is_done(done));
        clients.spawn("admin", async move { admin.run(is_over).await });
        clients.start_all(done);
        clients.start_transactions(done);
        clients.start_lone_member(done);
        clients
    }

    fn new(cluster: &Cluster, managers: &[String]) -> Self {
        let clock = cluster.recorder.clone();
        StreamClients {
            recorder: StreamRecorder::new(move || clock.now()),
            cluster: cluster.clone(),
            locator: locator(cluster, managers.to_vec()),
            rng: cluster.world.stream("streams"),
            tasks: Vec::new(),
        }
    }

    fn admin(&self) -> Admin {
        let speedup = self.cluster.plan.scenario.speedup();
        let (client, rng) = self.client("admin");
        Admin {
            client,
            recorder: self.recorder.clone(),
            rng,
            replicas: self.replicas(),
            retention_bytes: 40_000 / u64::from(speedup.pow(2)),
            speedup,
        }
    }

    fn start_all(&mut self, done: &Arc<AtomicBool>) {
        let value_bytes = self.rng.random_range(0..2) * self.rng.random_range(50..1_500);
        let speedup = self.cluster.plan.scenario.speedup();
        for number in 1..=3 {
            let name = format!("producer{number}");
            let mut producer = self.producer(&name, number, value_bytes);
            let pause_ms = (10, self.rng.random_range(20..300));
            let is_over = is_done(done);
            self.spawn(&name, async move { producer.run(pause_ms, is_over).await });
        }
        let (client, _) = self.client("reader");
        let mut reader = Fetcher::new(client, self.recorder.clone(), None);
        let is_over = is_done(done);
        self.spawn("reader", async move { reader.run(is_over).await });
        let is_classic = self.rng.random_bool(0.6);
        for number in 1..=2 {
            let name = format!("member{number}");
            let (client, rng) = self.client(&name);
            let group = Some(READERS.to_owned());
            let fetcher = Fetcher::new(client, self.recorder.clone(), group);
            let session_ms = (SESSION_MS / speedup.cast_signed()).max(SESSION_MS_MIN);
            let mut member = Member::new(fetcher, rng, READERS, session_ms);
            member.speedup = speedup;
            let is_over = is_done(done);
            self.spawn(&name, async move {
                if is_classic {
                    member.run(is_over).await
                } else {
                    member.run_consumer(is_over).await
                }
            });
        }
    }

    fn start_lone_member(&mut self, done: &Arc<AtomicBool>) {
        let ((client, rng), is_over) = (self.client("lone"), is_done(done));
        let fetcher = Fetcher::new(client, self.recorder.clone(), None);
        let mut member = Member::new(fetcher, rng, "lone", SESSION_MS);
        member.speedup = self.cluster.plan.scenario.speedup();
        self.spawn("lone", async move { member.run_alone(is_over).await });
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

    fn start_transactions(&mut self, done: &Arc<AtomicBool>) {
        for producer in 1..=2 {
            // Their groups have different coordinators.
            let mut names = (1..100).map(|number| format!("transactor{number}"));
            let name = names.find(|name| workloads::streams::share_of(name) == producer - 1);
            let (name, done) = (name.expect("each share has names"), Arc::clone(done));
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
                speedup: self.cluster.plan.scenario.speedup(),
                is_done: Box::new(move || done.load(Ordering::Relaxed)),
            };
            self.spawn(&name, async move { producer.run(replicas).await });
        }
        let partition = self.rng.random_range(0..PARTITIONS);
        let mut reader = CommittedReader::new(self.client("committed-reader").0, partition);
        let (recorder, done) = (self.recorder.clone(), Arc::clone(done));
        self.spawn("committed-reader", async move {
            while !done.load(Ordering::Relaxed) {
                reader.poll().await;
            }
            recorder
                .edit()
                .committed_reads
                .insert(partition, reader.records);
        });
    }

    /// Waits until no transaction is open, and compares what is committed with the history.
    async fn check_transactions(&self) -> Result<(), String> {
        if self.recorder.edit().transactions.is_empty() {
            return Ok(());
        }
        let mut partitions = Vec::new();
        for number in 0..PARTITIONS {
            let place = TopicPartition::new(TOPIC, number);
            let (group, partition) = self
                .group_of(&place)
                .ok_or("the managers do not know the topic")?;
            if !self.is_majority_left(&partition.voters) {
                return Ok(());
            }
            let (client, _) = self.client(&format!("last-committed-reader{number}"));
            let mut reader = CommittedReader::new(client, number);
            let reading = async { while !reader.poll().await {} };
            if time::timeout(READ_MAX, reading).await.is_err() {
                return Err(format!(
                    "{place} has an open transaction or no leader after {READ_MAX:?}"
                ));
            }
            let compared = self.compare_copies(group, &partition.replicas, None).await;
            compared.map_err(|why| format!("{place}: {why}"))?;
            partitions.push(reader.records);
        }
        // The decisions were lost with the offsets.
        if self.are_offsets_lost() {
            Ok(())
        } else {
            check::transactions(&self.recorder.edit(), &partitions)
        }
    }

    /// The last producer is not idempotent.
    fn producer(&self, host: &str, number: u32, value_bytes: usize) -> Producer {
        let (client, rng) = self.client(host);
        let recorder = self.recorder.clone();
        Producer::new(client, recorder, rng, (number, number != 3), value_bytes)
    }

    /// A client on a new host, with random numbers for what it does.
    fn client(&self, host: &str) -> (Client, Salted) {
        self.cluster.world.network.add_host(host);
        let env = self.cluster.world.env(host, NoJournal);
        let client = Client::new(&env, host.to_owned(), self.locator.clone(), CLIENT_TIMEOUT);
        (client, Salted::new(&env.rngs, "actions"))
    }

    fn spawn(&mut self, host: &str, work: impl Future<Output = ()> + Send + 'static) {
        let node = Handle::current().create_node().name(host).build();
        self.tasks.push(node.spawn(work));
    }

    /// Waits until all clients have stopped.
    pub async fn stop(&mut self) {
        for task in self.tasks.drain(..) {
            task.await.ok();
        }
    }

    /// Writes a record to each partition that has a majority on the managers `core`. The error is
    /// one that has accepted none within `longest`.
    pub async fn write_to_partitions_of(
        &mut self,
        core: &[String],
        longest: Duration,
    ) -> Result<(), TopicPartition> {
        let handles = core.iter().filter_map(|name| self.cluster.handle(name));
        let ids: Vec<NodeId> = handles.map(|handle| handle.status().id).collect();
        let mut producer = self.producer("majority-producer", 8, 0);
        for topic in self.recorder.topics() {
            for partition in 0..topic.partitions {
                let place = TopicPartition::new(&topic.name, partition);
                let has_majority = self.group_of(&place).is_some_and(|(_, partition)| {
                    let most = |nodes: &[NodeId]| {
                        2 * nodes.iter().filter(|id| ids.contains(id)).count() > nodes.len()
                    };
                    // Between its steps, a change of several replicas has still other voters.
                    let is_known = place.topic != RESIZED || !partition.is_moving();
                    is_known && most(&partition.voters) && most(&partition.replicas)
                });
                if has_majority
                    && finish::write(&mut producer, &place, longest)
                        .await
                        .is_none()
                {
                    return Err(place);
                }
            }
        }
        Ok(())
    }

    /// Checks all topics after the faults, when all members run.
    pub async fn check(&mut self, report: &mut Report) {
        let partitions = self.read_partitions(report).await;
        self.judge(&partitions, report).await;
        if self.cluster.plan.scenario.streams.rebuild
            && let Err(why) = self.rebuild().await
        {
            self.fail(failure!(
                Partitions,
                "partition_unavailable: rebuild: {why}"
            ));
        }
    }

    /// Writes to each partition, reads it, and compares its copies.
    async fn read_partitions(&mut self, report: &mut Report) -> Vec<finish::FinalPartition> {
        let mut producer = self.producer("last-producer", 9, 0);
        let (client, _) = self.client("last-reader");
        let mut fetcher = Fetcher::new(client, self.recorder.clone(), None);
        let (mut partitions, mut slowest) = (Vec::new(), Duration::ZERO);
        for topic in self.recorder.topics() {
            for partition in 0..topic.partitions {
                let place = TopicPartition::new(&topic.name, partition);
                let Some((group, partition)) = self.group_of(&place) else {
                    self.fail(failure!(
                        Records,
                        "records_lost: {place}: the managers do not know it"
                    ));
                    continue;
                };
                let replicas = partition.replicas;
                if !self.is_majority_left(&partition.voters) {
                    self.cluster
                        .recorder
                        .sometimes("a partition was lost with its managers");
                    continue;
                }
                let Some(took) = finish::write(&mut producer, &place, WRITE_MAX).await else {
                    self.fail(failure!(
                        Partitions,
                        "partition_unavailable: {place} accepts no record in {WRITE_MAX:?}"
                    ));
                    continue;
                };
                slowest = slowest.max(took);
                // Its records vanish while they are read.
                if place.topic == AGING {
                    self.check_expiry(&mut producer, &mut fetcher, &place).await;
                    continue;
                }
                // Otherwise the next leader could lack the tombstone of a key that was read.
                if place.is_compacted()
                    && let Err(why) = self.compare_copies(group, &replicas, None).await
                {
                    self.fail(failure!(Copies, "copies_differ: {place}: {why}"));
                }
                let read = finish::read(&mut fetcher, &place, READ_MAX).await;
                let Some(read) = read else {
                    self.fail(failure!(
                        Partitions,
                        "partition_unavailable: {place} cannot be read in {READ_MAX:?}"
                    ));
                    continue;
                };
                if let Err(why) = self.compare_copies(group, &replicas, Some(&read)).await {
                    self.fail(failure!(Copies, "copies_differ: {place}: {why}"));
                }
                if self.is_tiered(group) {
                    self.check_uploads(group, &replicas, &read);
                }
                partitions.push(read);
            }
        }
        let slowest_ms = slowest.as_secs_f64() * 1_000.0;
        report
            .measures
            .insert("partition_write_ms".to_owned(), slowest_ms);
        partitions
    }

    async fn check_expiry(
        &self,
        producer: &mut Producer,
        fetcher: &mut Fetcher,
        place: &TopicPartition,
    ) {
        if !self.cluster.world.clocks.have_always_agreed() {
            return;
        }
        let longest = self.cluster.plan.knobs.stream_compaction_interval * 2 + EXPIRY_MARGIN;
        match finish::await_expiry(producer, fetcher, place, longest).await {
            Ok(()) => self
                .cluster
                .recorder
                .sometimes("retention by age was judged"),
            Err(why) => self.fail(failure!(Retention, "retention_by_age: {place}: {why}")),
        }
    }

    /// Compares what clients were told with `partitions`.
    async fn judge(&self, partitions: &[finish::FinalPartition], report: &mut Report) {
        if let Err(why) = self.check_transactions().await {
            self.fail(failure!(Transactions, "transactions: {why}"));
        }
        let mut history = self.recorder.edit().clone();
        report.records = history.sent.len() as u64;
        if self.are_offsets_lost() {
            self.cluster
                .recorder
                .sometimes("the committed offsets were lost with their managers");
            history.commits.clear();
            history.committed.clear();
            history.needless_rebalances.clear();
        }
        for failure in check::streams(&history, partitions) {
            self.fail(failure);
        }
        self.count_probes(&history, partitions);
    }

    fn fail(&self, what: Failure) {
        self.cluster.recorder.fail(what);
    }

    fn count_probes(
        &self,
        history: &workloads::streams::history::StreamHistory,
        partitions: &[finish::FinalPartition],
    ) {
        let recorder = &self.cluster.recorder;
        let acknowledged = history
            .sent
            .values()
            .filter(|record| record.acknowledged.is_some());
        let text = format!(
            "streams: {} of {} records acknowledged, {} read, {} offsets committed",
            acknowledged.count(),
            history.sent.len(),
            history.reads.len(),
            history.commits.len()
        );
        recorder.log("streams", Level::Story, text);
        for topic in &history.topics {
            let text = format!(
                "topic {}: {:?} to {:?}",
                topic.name, topic.created, topic.removed
            );
            recorder.log("streams", Level::Detail, text);
        }
        for probe in history.probes.keys() {
            recorder.sometimes(probe);
        }
        if partitions.iter().any(|partition| partition.start > 0) {
            recorder.sometimes("retention removed records");
        }
        for partition in partitions
            .iter()
            .filter(|partition| partition.place.is_compacted())
        {
            let offsets: BTreeSet<i64> = partition
                .records
                .iter()
                .map(|record| record.offset)
                .collect();
            if (0..partition.end).any(|offset| !offsets.contains(&offset)) {
                recorder.sometimes("compaction removed records");
            }
            let keys: BTreeSet<String> = partition
                .records
                .iter()
                .map(|record| record.id.key())
                .collect();
            let mut sent = history.sent.iter();
            if sent.any(|(id, sent)| {
                sent.place == partition.place && sent.offset.is_some() && !keys.contains(&id.key())
            }) {
                recorder.sometimes("compaction removed a deleted key");
            }
        }
        if !history.commits.is_empty() {
            recorder.sometimes("a consumer group committed offsets");
        }
    }

    /// Whether the committed offsets were lost with their managers, which the cluster reports.
    fn are_offsets_lost(&self) -> bool {
        let leader = self.cluster.leader();
        let handle = leader.and_then(|leader| self.cluster.handle(&leader));
        handle.is_some_and(|handle| {
            let state = handle.cluster();
            state
                .events
                .values()
                .any(|event| event.kind == "offsets.lost")
        })
    }

    /// The Raft group of a partition, and its replicas.
    fn group_of(&self, place: &TopicPartition) -> Option<(GroupId, Partition)> {
        let leader = self.cluster.leader()?;
        let state = self.cluster.handle(&leader)?.cluster();
        let topic = state.streams.topics.get(&place.topic)?;
        let group = topic
            .partitions
            .get(usize::try_from(place.partition).ok()?)?;
        let partition = state.streams.partitions.get(group)?;
        Some((*group, partition.clone()))
    }

    /// The members, by id.
    fn members(&self) -> BTreeMap<NodeId, String> {
        let names = self.cluster.member_names();
        let statuses = self.cluster.statuses().into_iter();
        let members = statuses.filter(|(name, _)| names.contains(name));
        members.map(|(name, status)| (status.id, name)).collect()
    }

    fn is_majority_left(&self, voters: &[NodeId]) -> bool {
        let members = self.members();
        let left = voters.iter().filter(|id| members.contains_key(id));
        left.count() * 2 > voters.len()
    }

    fn is_tiered(&self, group: GroupId) -> bool {
        let tiered = self.group_of(&TopicPartition::new(TIERED, 0));
        tiered.is_some_and(|(tiered, _)| tiered == group)
    }

    /// Each record that has left the disk of a replica is in an object that was verified.
    fn check_uploads(&self, group: GroupId, replicas: &[NodeId], read: &finish::FinalPartition) {
        let end = self.cluster.world.objects.verified_end(group, read.start);
        let members = self.members();
        for name in replicas.iter().filter_map(|id| members.get(id)) {
            let first = batches_on_disk(name, group, read.start).into_keys().next();
            if let Some(first) = first.filter(|first| *first > end) {
                self.fail(failure!(
                    Uploads,
                    "upload_not_verified: {}: {name} begins at {first}, but verified objects end at {end}",
                    read.place
                ));
            }
        }
    }

    /// Waits until the segment files of all replicas have the same records, from the start of what
    /// was `read` on.
    async fn compare_copies(
        &self,
        group: GroupId,
        replicas: &[NodeId],
        read: Option<&finish::FinalPartition>,
    ) -> Result<(), String> {
        let start = read.map_or(0, |read| read.start);
        let has_records = read.is_some_and(|read| !read.records.is_empty());
        let members = self.members();
        let names: Vec<&String> = replicas.iter().filter_map(|id| members.get(id)).collect();
        let began = self.cluster.recorder.now();
        loop {
            let copies = names.iter().map(|name| batches_on_disk(name, group, start));
            let mut copies: Vec<BTreeMap<i64, Vec<u8>>> = copies.collect();
            if self.is_tiered(group) {
                keep_local_part(&mut copies);
            }
            // During a move, all replicas may still wait for their copies.
            let are_missing =
                has_records && !self.is_tiered(group) && copies.iter().all(BTreeMap::is_empty);
            if !are_missing && copies.windows(2).all(|pair| pair[0] == pair[1]) {
                return Ok(());
            }
            if self.cluster.recorder.now() - began > EQUAL_MAX {
                if are_missing {
                    return Err("no replica has its records".to_owned());
                }
                return Err(describe_difference(&names, &copies));
            }
            time::sleep(LOOK_PAUSE).await;
        }
    }
}

/// Leaves out the batches that a copy has given to remote storage. Copies remove whole segments,
/// and those begin at different offsets. The last reader has checked these batches.
fn keep_local_part(copies: &mut [BTreeMap<i64, Vec<u8>>]) {
    let firsts = copies.iter().filter_map(|copy| copy.keys().next());
    let first = firsts.max().copied().unwrap_or_default();
    for copy in copies {
        *copy = copy.split_off(&first);
    }
}

/// Names the first offset at which copies differ.
fn describe_difference(names: &[&String], copies: &[BTreeMap<i64, Vec<u8>>]) -> String {
    let offsets: BTreeSet<i64> = copies.iter().flat_map(BTreeMap::keys).copied().collect();
    let differs = |offset: &&i64| {
        copies
            .iter()
            .any(|copy| copy.get(offset) != copies[0].get(offset))
    };
    let first = offsets.iter().find(differs).copied().unwrap_or_default();
    let each = names.iter().zip(copies).map(|(name, copy)| {
        let last = copy.keys().next_back();
        let bytes = copy.get(&first).map(Vec::len);
        format!("{name} has {bytes:?} bytes there, and its last batch at {last:?}")
    });
    let each: Vec<String> = each.collect();
    format!("its copies differ at offset {first}: {}", each.join("; "))
}

/// The batches in the segment files of a partition that end after `start`, by first offset. Empty
/// ones do not count: they depend on where the segments of a replica begin.
fn batches_on_disk(name: &str, group: GroupId, start: i64) -> BTreeMap<i64, Vec<u8>> {
    let disk = simdisk::disk(name);
    let dir = format!("manager/groups/{}/partition/", group.0);
    let mut batches = BTreeMap::new();
    for (path, _) in disk.list_files() {
        if !path.contains(&dir) || !path.ends_with(".log") {
            continue;
        }
        let bytes = disk.read_file(&path).unwrap_or_default();
        let mut rest = &bytes[..];
        while let Ok(header) = Header::parse(rest)
            && header.bytes <= rest.len()
        {
            if header.next_offset() > start && header.record_count > 0 {
                batches.insert(header.base_offset, rest[..header.bytes].to_vec());
            }
            rest.advance(header.bytes);
        }
    }
    batches
}
