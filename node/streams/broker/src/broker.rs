//! The broker: answers the requests of Kafka clients from the partitions that this node leads, and
//! administrates topics through the control group.

use crate::command::{Commits, Op};
use crate::compaction::Compactor;
use crate::control::ControlGroup;
use crate::local::lock;
use crate::machine::Sizes;
use crate::markers::{self, Markers};
use crate::options::Options;
use crate::produce::Appender;
use crate::reads::Reads;
use crate::reconcile::Reconciler;
use crate::shared::{Led, Shared, broker_id, leader_of, settings_of};
use crate::shares::{self, Coordinators};
use crate::topics::info;
use crate::{liveness, readiness, remote, retention, rolling, scrub, space};
use base::knobs::Knobs;
use base::types::Consistency;
use futures::stream::{FuturesUnordered, StreamExt};
use host::Groups;
use kafka::Broker;
use kafka::broker::*;
use kafka::verify::ReplicaDigest;
use rand_core::Rng;
use rt::net::BoxFuture;
use rt::{Env, TaskGroup};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use stream::ErrorCode;
use stream::backup::Checkpoint;
use stream::group::shares::share_of;
use stream::group::{GroupInfo, GroupSummary, Sender};
use stream::isolation::Isolation;
use stream::offsets::{Commit, Committed, TopicPartition};
use stream::partition::{self, AdvanceStart};
use stream::topics::{Refusal, TopicId};
use stream_log::batch;
use stream_log::validation::ValidBatch;
use telemetry::Metrics;
use tokio::sync::watch;
use topics::{Command, Streams};

/// Ids of idempotent producers that a broker reserves at once.
const PRODUCER_IDS: u32 = 1_000;

/// The streams of a cluster, as one of its managers serves them.
pub struct ClusterBroker {
    pub(crate) shared: Arc<Shared>,
    pub(crate) reads: Reads,
    appender: Arc<Appender>,
    create_on_use: bool,
    pub(crate) num_partitions: usize,
    pub(crate) coordinators: Coordinators,
    pub(crate) markers: Arc<Markers>,
    /// Reserved ids of producers, and the version of the site's role in which they were reserved.
    producers: tokio::sync::Mutex<(Range<i64>, Option<u64>)>,
}

impl ClusterBroker {
    /// Starts the tasks of the broker. It serves its partitions as soon as the node runs.
    pub fn start(
        options: Options,
        env: &Env,
        tasks: &TaskGroup,
        control: Arc<dyn ControlGroup>,
        groups: Groups,
        metrics: Metrics,
        knobs: &Knobs,
    ) -> Self {
        let (changes, _) = watch::channel(0);
        let shared = Arc::new(Shared {
            control,
            roles: groups.subscribe_roles(),
            groups,
            clock: env.clock.clone(),
            lease: Default::default(),
            catch_up_at: Mutex::default(),
            metrics,
            knobs: knobs.clone(),
            locals: Mutex::default(),
            changes: Arc::new(changes),
            is_full: AtomicBool::new(false),
            is_at_quota: AtomicBool::new(false),
            stack_space: Mutex::default(),
            store_users: Mutex::default(),
            is_reserve_near: AtomicBool::new(false),
        });
        let incarnation = env.rngs.stream("broker").next_u64();
        let coordinators = Coordinators::start(&shared, incarnation, tasks);
        let reads = env.io_threads.open("stream-read");
        let retention = retention::run(Arc::clone(&shared), reads.clone());
        tasks.spawn(retention);
        tasks.spawn(rolling::run(Arc::clone(&shared), reads.clone()));
        tasks.spawn(scrub::run(Arc::clone(&shared), reads.clone()));
        let compactor = Compactor {
            shared: Arc::clone(&shared),
            thread: env.io_threads.open("stream-compact"),
        };
        tasks.spawn(compactor.run());
        let files = env.io_threads.open("stream-space");
        let install_reserve = Arc::new(space::install_reserve(knobs, 0).into());
        let (quota, reserve) = (options.bytes_max, Arc::clone(&install_reserve));
        tasks.spawn(space::run(
            Arc::clone(&shared),
            files.clone(),
            quota,
            reserve,
        ));
        let reconciler = Reconciler {
            shared: Arc::clone(&shared),
            coordinators: coordinators.clone(),
            options: options.clone(),
            sizes: Sizes {
                segment_bytes: knobs.stream_segment_bytes,
                unsaved_bytes_max: Arc::new(AtomicUsize::new(knobs.stream_unsaved_bytes)),
                install_reserve,
            },
            files: files.clone(),
            is_current: false,
            tasks: tasks.clone(),
            beginning: Arc::default(),
            moving: Arc::default(),
            last_moved: base::types::GroupId(0),
            missing: BTreeMap::new(),
            is_beginning: false,
            closed: Default::default(),
            leftovers: Vec::new(),
            removals: Default::default(),
            returns: BTreeMap::new(),
            full: Default::default(),
            settled: Default::default(),
        };
        tasks.spawn(reconciler.run());
        tasks.spawn(crate::lease::run(Arc::clone(&shared)));
        let markers = Arc::new(Markers::default());
        tasks.spawn(markers::run(
            Arc::clone(&shared),
            Arc::clone(&markers),
            tasks.clone(),
        ));
        let remote = options.remote.map(|objects| {
            let shared = Arc::clone(&shared);
            remote::Store { objects, shared }.start(env, tasks)
        });
        let reads = Reads {
            shared: Arc::clone(&shared),
            thread: reads,
            remote,
        };
        ClusterBroker {
            appender: Appender::start(Arc::clone(&shared), tasks),
            create_on_use: options.create_on_use,
            num_partitions: options.num_partitions,
            shared,
            reads,
            coordinators,
            markers,
            producers: tokio::sync::Mutex::new((0..0, None)),
        }
    }

    /// Confirms that this node still leads a partition.
    pub(crate) async fn confirm(&self, led: &Led, otherwise: ErrorCode) -> Result<(), ErrorCode> {
        let groups = &self.shared.groups;
        let confirmed = groups.wait_for_read(led.group, Consistency::Linearizable);
        confirmed.await.map_err(|_| otherwise)?;
        if self.shared.leads(led.group) != Some(led.term) {
            return Err(otherwise);
        }
        Ok(())
    }
}

/// False for an offset of a deleted topic. A new topic of the same name begins at 0.
fn has_topic(streams: &Streams, place: &TopicPartition, offset: &Committed) -> bool {
    let topic = streams.topics.get(&place.topic);
    topic.is_some_and(|topic| topic.id == offset.topic_id)
}

fn to_commits(group: &str, commits: Vec<Commit>) -> Commits {
    Commits {
        group: group.to_owned(),
        commits,
    }
}

impl Broker for ClusterBroker {
    fn is_removed(&self) -> bool {
        self.shared.control.is_removed()
    }

    fn cluster(&self, listener: Option<&str>) -> Cluster {
        let status = self.shared.control.status();
        let view = self.shared.control.view();
        let brokers = view.streams().brokers.iter();
        let brokers = brokers.filter_map(|(node, broker)| {
            let address = match listener {
                Some(name) => broker.details.listeners.get(name)?,
                None => &broker.address,
            };
            let (host, port) = address.rsplit_once(':')?;
            Some(BrokerInfo {
                id: broker_id(*node),
                host: host.trim_matches(['[', ']']).to_owned(),
                port: port.parse().ok()?,
                rack: broker.zone.clone(),
            })
        });
        let down = liveness::fenced(&self.shared, view.streams());
        let is_down = |broker: &BrokerInfo| down.iter().any(|node| broker_id(*node) == broker.id);
        let (fenced, brokers): (Vec<_>, Vec<_>) = brokers.partition(is_down);
        let leader = broker_id(status.leader);
        let has_leader = brokers.iter().any(|broker| broker.id == leader);
        Cluster {
            id: status.cluster_id.to_string(),
            // Every broker accepts what only Kafka's controller does.
            controller: if has_leader {
                leader
            } else {
                broker_id(status.id)
            },
            brokers,
            fenced,
        }
    }

    fn topics(&self, names: Option<&[String]>) -> Vec<TopicInfo> {
        let view = self.shared.control.view();
        let (streams, live) = (view.streams(), self.shared.live_managers());
        let info = |name: &String| info(&self.shared, streams, name, &live);
        match names {
            Some(names) => names.iter().filter_map(info).collect(),
            None => streams.topics.keys().filter_map(info).collect(),
        }
    }

    fn topic_names(&self, ids: &BTreeSet<TopicId>) -> BTreeMap<TopicId, String> {
        let created: BTreeSet<u64> = ids.iter().map(|id| id.created()).collect();
        let view = self.shared.control.view();
        let topics = view.streams().topics.iter();
        topics
            .filter(|(_, topic)| created.contains(&topic.id))
            .map(|(name, topic)| (TopicId::new(name, topic.id), name.clone()))
            .filter(|(id, _)| ids.contains(id))
            .collect()
    }

    fn defaults(&self) -> Defaults {
        let (view, status) = (self.shared.control.view(), self.shared.control.status());
        Defaults {
            partitions: self.num_partitions,
            replicas: view.streams().default_topic_replicas(status.voter_count) as usize,
            create_on_use: self.create_on_use,
        }
    }

    fn replica_admin(&self) -> &dyn ReplicaAdmin {
        self
    }

    fn create_on_demand<'a>(&'a self, user: &'a str, name: &'a str) -> Pending<'a, (), Refusal> {
        Box::pin(self.create_missing(user, name))
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(readiness::catch_up(&self.shared))
    }

    fn leader_ready(&self, place: &TopicPartition) -> Option<BoxFuture<'_, ()>> {
        readiness::leader_ready(&self.shared, place)
    }

    fn position(&self, place: &TopicPartition) -> Result<Position, ErrorCode> {
        let led = self.shared.find(place)?;
        let position = lock(&led.local.state).position();
        position.ok_or(ErrorCode::NotLeaderOrFollower)
    }

    fn known_position(&self, place: &TopicPartition) -> Option<Position> {
        lock(&self.shared.copy_of(place)?.state).position()
    }

    fn bytes(&self, place: &TopicPartition) -> Option<u64> {
        let local = self.shared.copy_of(place)?;
        // An I/O thread may hold the lock for long.
        let log = local.log.try_lock().ok()?;
        log.as_ref().map(stream_log::StreamLog::bytes)
    }

    fn remote(&self, place: &TopicPartition) -> Option<RemoteInfo> {
        self.reads.describe_remote(place)
    }

    fn produce(
        &self,
        place: &TopicPartition,
        id: TopicId,
        batches: Vec<ValidBatch>,
    ) -> BoxFuture<'static, ProduceResults> {
        let count = batches.len();
        match self.appender.append(place, id, batches) {
            Ok(appending) => Box::pin(appending),
            Err(code) => Box::pin(std::future::ready(vec![Err(code); count])),
        }
    }

    fn read<'a>(
        &'a self,
        place: &'a TopicPartition,
        offset: i64,
        bytes_max: usize,
        isolation: Isolation,
    ) -> Pending<'a, Fetched> {
        Box::pin(async move {
            let led = self.shared.find(place)?;
            let end = lock(&led.local.state).position().map_or(0, |at| at.end);
            if offset > end {
                // A former leader does not know the newest records. It must not tell the client to
                // start again somewhere else.
                self.confirm(&led, ErrorCode::NotLeaderOrFollower).await?;
            }
            let fetched = loop {
                let compacted = lock(&led.local.state).progress.done.end;
                let generation = lock(&led.local.state).generation;
                let batches = self.reads.read(place, offset, bytes_max).await?;
                // The topic may have been created again, or the replica opened again.
                if !Arc::ptr_eq(&led.local, &self.shared.find(place)?.local) {
                    return Err(ErrorCode::NotLeaderOrFollower);
                }
                let checked = crate::epochs::check(&lock(&led.local.state).partition, &batches);
                // A copy may have gone back to a cut.
                if lock(&led.local.state).generation != generation {
                    return Err(ErrorCode::NotLeaderOrFollower);
                }
                if let Err(damage) = checked {
                    self.shared.report_corruption(led.group, &damage).await;
                    return Err(ErrorCode::KafkaStorageError);
                }
                if isolation == Isolation::ReadUncommitted {
                    let aborted = Vec::new();
                    break Fetched { batches, aborted };
                }
                let state = lock(&led.local.state);
                // Otherwise it may have forgotten that records among these were aborted.
                if state.progress.done.end == compacted {
                    break state.committed(offset, batches)?;
                }
            };
            let batches = &fetched.batches;
            let (records, bytes) = (batch::count_records(batches), batches.len());
            let metrics = &self.shared.metrics;
            metrics.count_records_out(&place.topic, records, bytes);
            Ok(fetched)
        })
    }

    fn wait_for_records<'a>(
        &'a self,
        places: &'a [(TopicPartition, i64)],
        isolation: Isolation,
    ) -> BoxFuture<'a, ()> {
        let mut roles = self.shared.groups.subscribe_roles();
        Box::pin(async move {
            loop {
                roles.mark_unchanged();
                // Only these partitions wake it, so idle consumers add no cost to other writes.
                // The subscriptions come before the check, or a record in between would be missed.
                let locals = places
                    .iter()
                    .filter_map(|(place, _)| self.shared.copy_of(place));
                let locals = Vec::from_iter(locals);
                let mut applied =
                    FuturesUnordered::from_iter(locals.iter().map(|it| it.applied.notified()));
                let is_over = |(place, offset): &(TopicPartition, i64)| {
                    let position = self.position(place);
                    position.map_or(true, |position| position.end_for(isolation) > *offset)
                };
                if locals.len() < places.len() || places.iter().any(is_over) {
                    return;
                }
                // The order does not matter: both lead to the next look.
                // A stopping node closes `roles`. A return without records or an error would make
                // the fetch spin (`lost-majority`, seed 20608).
                tokio::select! {
                    biased;
                    Some(()) = applied.next() => {}
                    Ok(()) = roles.changed() => {}
                    else => std::future::pending().await,
                }
            }
        })
    }

    fn find<'a>(&'a self, place: &'a TopicPartition, at: OffsetSpec) -> Pending<'a, Option<Found>> {
        Box::pin(async move {
            let position = self.position(place)?;
            let found = match at {
                OffsetSpec::Start => Some((position.start, -1)),
                OffsetSpec::End => Some((position.end, -1)),
                OffsetSpec::Stable => Some((position.stable, -1)),
                OffsetSpec::LocalStart | OffsetSpec::LastRemote | OffsetSpec::NextUpload => {
                    self.reads.find_tier(place, at)?
                }
                OffsetSpec::Time(time) => self.reads.find_time(place, time).await?,
                OffsetSpec::LatestTime => self.reads.find_latest(place).await?,
            };
            let led = self.shared.find(place)?;
            let state = lock(&led.local.state);
            Ok(found.map(|(offset, time_ms)| Found {
                offset,
                time_ms,
                leader_epoch: state.partition.epoch_at(offset),
            }))
        })
    }

    fn end_of_epoch(
        &self,
        place: &TopicPartition,
        epoch: i32,
    ) -> Result<Option<(i32, i64)>, ErrorCode> {
        let led = self.shared.find(place)?;
        let state = lock(&led.local.state);
        Ok(state.partition.end_of_epoch(epoch))
    }

    fn delete_records<'a>(
        &'a self,
        place: &'a TopicPartition,
        offset: Option<i64>,
    ) -> Pending<'a, i64> {
        Box::pin(async move {
            wait_for_leader(self, place).await;
            self.shared.check_writable()?;
            let led = self.shared.find(place)?;
            let settings = settings_of(self.shared.control.view().streams(), &place.topic);
            if settings.is_some_and(|settings| !settings.has_retention) {
                return Err(ErrorCode::PolicyViolation);
            }
            let end = self.position(place)?.end;
            let offset = offset.unwrap_or(end);
            if offset < 0 || offset > end {
                return Err(ErrorCode::OffsetOutOfRange);
            }
            let op = partition::Op::AdvanceStart(AdvanceStart { offset });
            self.shared.propose_to(led.group, op).await?;
            let start = lock(&led.local.state).partition.start;
            Ok(start)
        })
    }

    fn digest_replica(&self, group: u64, part: Range<i64>) -> BoxFuture<'_, Option<ReplicaDigest>> {
        Box::pin(self.digest(group, part))
    }

    fn checkpoint<'a>(&'a self, place: &'a TopicPartition) -> Pending<'a, Checkpoint> {
        Box::pin(self.take_checkpoint(place))
    }

    fn read_for_backup<'a>(
        &'a self,
        place: &'a TopicPartition,
        offset: i64,
    ) -> Pending<'a, BackupRecords> {
        Box::pin(async move {
            self.read_with_bounds(self.find_for_backup(place)?, place, offset)
                .await
        })
    }

    fn topic_archive(&self) -> Option<&dyn TopicArchive> {
        Some(self)
    }

    fn site_feed(&self) -> Option<&dyn SiteFeed> {
        Some(self)
    }

    fn new_producer_id(&self) -> Pending<'_, i64> {
        Box::pin(async move {
            let (ids, reserved_in) = &mut *self.producers.lock().await;
            // The other site may have given out the same ids.
            let version = self
                .shared
                .control
                .view()
                .site()
                .map(|site| site.state.version);
            if ids.is_empty() || *reserved_in != version {
                let count = PRODUCER_IDS;
                let command = Command::ProducerIds { count };
                let reserved = self.shared.control.propose("", &command).await;
                let Ok((base::records::CommandResult::ProducerIds { first }, _)) = reserved else {
                    return Err(ErrorCode::CoordinatorNotAvailable);
                };
                (*ids, *reserved_in) = (first..first + i64::from(count), version);
            }
            ids.next().ok_or(ErrorCode::CoordinatorNotAvailable)
        })
    }

    fn coordinator(&self, group: &str) -> Result<i32, ErrorCode> {
        let view = self.shared.control.view();
        let holder = view
            .streams()
            .offsets()
            .map(|(id, offsets)| shares::holder(&self.shared, id, offsets, share_of(group)).node);
        let holder = holder.filter(|node| node.0 != 0 && !self.shared.control.is_removed());
        holder
            .map(broker_id)
            .ok_or(ErrorCode::CoordinatorNotAvailable)
    }

    fn is_coordinator(&self, group: &str) -> bool {
        self.coordinator(group) == Ok(broker_id(self.shared.control.id()))
    }

    fn offsets_leader(&self) -> Result<i32, ErrorCode> {
        let view = self.shared.control.view();
        let offsets = view.streams().offsets();
        let leader = offsets.and_then(|(_, partition)| leader_of(partition));
        let leader = leader.filter(|_| !self.shared.control.is_removed());
        leader.ok_or(ErrorCode::CoordinatorNotAvailable)
    }

    fn commit_offsets<'a>(
        &'a self,
        sender: &'a Sender,
        mut commits: Vec<Commit>,
    ) -> Pending<'a, ()> {
        Box::pin(async move {
            let tenure = self.coordinators.of(&sender.group)?;
            self.stamp(&mut commits).await?;
            lock(&tenure.local().state)
                .offsets
                .check_bytes(&sender.group, &commits)?;
            let op = Op::CommitOffsets(to_commits(&sender.group, commits));
            tenure
                .execute(op, |groups, now| groups.check_commit(sender, now))
                .await
        })
    }

    fn confirm_coordinator(&self) -> Pending<'_, ()> {
        Box::pin(async move {
            let view = self.shared.control.view();
            let (group, _) = view
                .streams()
                .offsets()
                .ok_or(ErrorCode::CoordinatorNotAvailable)?;
            let read = self
                .shared
                .groups
                .wait_for_read(group, Consistency::Linearizable);
            read.await.map_err(|_| {
                self.coordinators.resign();
                ErrorCode::NotCoordinator
            })
        })
    }

    fn committed(&self, group: &str) -> Result<BTreeMap<TopicPartition, Committed>, ErrorCode> {
        let tenure = self.coordinators.of(group)?;
        let offsets = lock(&tenure.local().state).offsets.get(group).cloned();
        let mut offsets = offsets.unwrap_or_default();
        let view = self.shared.control.view();
        offsets.retain(|place, offset| has_topic(view.streams(), place, offset));
        Ok(offsets)
    }

    fn groups(&self) -> BTreeMap<String, GroupSummary> {
        let view = self.shared.control.view();
        let offsets = view.streams().offsets();
        let Some(local) = offsets.and_then(|(group, _)| self.shared.local(group)) else {
            return BTreeMap::new();
        };
        let state = lock(&local.state);
        let mut groups = state.groups.summaries();
        for name in state.offsets.groups() {
            let topics = &mut groups.entry(name.to_owned()).or_default().topics;
            for (place, offset) in state.offsets.get(name).into_iter().flatten() {
                if !topics.contains(&place.topic) && has_topic(view.streams(), place, offset) {
                    topics.insert(place.topic.clone());
                }
            }
        }
        groups
    }

    fn describe_group(&self, group: &str) -> Result<Option<GroupInfo>, ErrorCode> {
        let tenure = self.coordinators.of(group)?;
        let described = tenure.tell(|groups, _| groups.describe(group))?;
        let has_offsets = lock(&tenure.local().state).offsets.get(group).is_some();
        Ok(described.or_else(|| {
            has_offsets.then(|| GroupInfo {
                state: "Empty",
                group_type: "classic",
                protocol_type: "consumer".to_owned(),
                protocol: String::new(),
                members: Vec::new(),
            })
        }))
    }

    fn delete_group<'a>(&'a self, group: &'a str) -> Pending<'a, ()> {
        Box::pin(async move {
            self.shared.check_writable()?;
            let tenure = self.coordinators.of(group)?;
            // A transaction may just have stored its first offsets.
            tenure.confirm().await?;
            let op = Op::DeleteGroup(to_commits(group, Vec::new()));
            let deleting = tenure.execute(op, |groups, _| {
                groups.remove(group)?;
                let offsets = &lock(&tenure.local().state).offsets;
                offsets
                    .get(group)
                    .map(drop)
                    .ok_or(ErrorCode::GroupIdNotFound)
            });
            deleting.await
        })
    }

    fn delete_offsets<'a>(
        &'a self,
        group: &'a str,
        places: Vec<TopicPartition>,
    ) -> Pending<'a, BTreeSet<String>> {
        Box::pin(async move {
            self.shared.check_writable()?;
            let tenure = self.coordinators.of(group)?;
            if self.describe_group(group)?.is_none() {
                return Err(ErrorCode::GroupIdNotFound);
            }
            // Members could commit these again at any time.
            let subscribed = tenure.tell(|groups, _| groups.subscriptions(group))??;
            let commits = places
                .into_iter()
                .filter(|place| !subscribed.contains(&place.topic))
                .map(|place| Commit {
                    topic: place.topic,
                    partition: place.partition,
                    committed: Committed::default(),
                });
            let op = Op::DeleteOffsets(to_commits(group, commits.collect()));
            let deleting = tenure.execute(op, |groups, _| {
                if !groups.subscriptions(group)?.is_subset(&subscribed) {
                    return Err(ErrorCode::CoordinatorLoadInProgress);
                }
                Ok(())
            });
            deleting.await?;
            Ok(subscribed)
        })
    }

    fn create_topic<'a>(
        &'a self,
        user: &'a str,
        name: &'a str,
        shape: TopicLayout,
        settings: BTreeMap<String, String>,
        check_only: bool,
    ) -> Pending<'a, TopicInfo, Refusal> {
        Box::pin(self.create(user, name, shape, settings, check_only))
    }

    fn delete_topic<'a>(
        &'a self,
        user: &'a str,
        name: &'a str,
        id: TopicId,
    ) -> Pending<'a, (), Refusal> {
        let name = name.to_owned();
        let id = (id != TopicId::NONE).then(|| id.created());
        Box::pin(self.administrate(user, Command::TopicRemove { name, id }))
    }

    fn grow_topic<'a>(
        &'a self,
        user: &'a str,
        name: &'a str,
        partitions: usize,
        check_only: bool,
    ) -> Pending<'a, (), Refusal> {
        Box::pin(self.grow(user, name, partitions, check_only))
    }

    fn settings(&self, topic: &str) -> Result<Vec<Setting>, Refusal> {
        let view = self.shared.control.view();
        let topic = view.streams().topic(topic)?;
        Ok(Setting::all(&topic.settings, topic.replicas as usize))
    }

    fn set_settings<'a>(
        &'a self,
        user: &'a str,
        topic: &'a str,
        edit: SettingsEdit<'a>,
        check_only: bool,
    ) -> Pending<'a, (), Refusal> {
        Box::pin(self.set(user, topic, edit, check_only))
    }
}
