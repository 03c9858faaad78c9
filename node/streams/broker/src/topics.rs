//! Administration of topics: commands for the control group, and answers from its state.

use crate::ClusterBroker;
use crate::control::IsReady;
use crate::readiness::held_until;
use crate::remote::NOT_CONFIGURED;
use crate::shared::{Shared, broker_id, leader_of};
use base::error::{Code, Error};
use base::types::{GroupId, NodeId};
use kafka::broker::{PartitionInfo, SettingsEdit, TopicInfo, TopicLayout};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use stream::ErrorCode;
use stream::topics::{Refusal, Settings, TopicId, check_name, is_remote, refuse};
use topics::{Command, Partition, Streams, StreamsView};

/// A new topic is returned after this time, even if not all of its partitions have a leader yet.
const LEADERS_WAIT: Duration = Duration::from_secs(5);
/// A new topic waits this long for the brokers to stop an earlier one of its name.
const REMOVAL_WAIT: Duration = Duration::from_secs(3);
/// The first topic of a new cluster waits this long for the other managers to register as brokers.
const BROKERS_WAIT: Duration = Duration::from_secs(3);
/// Attempts to edit settings that other clients change at the same time, and the pause between.
const EDIT_ATTEMPTS: u32 = 20;
const EDIT_PAUSE: Duration = Duration::from_millis(10);

impl ClusterBroker {
    /// Creates a topic with default settings because a client has asked for it.
    pub(crate) async fn create_missing(&self, user: &str, name: &str) -> Result<(), Refusal> {
        // Without retries: other topics of the same request would wait, too. The client asks again.
        let view = self.shared.control.view();
        view.streams().check_removed(name)?;
        check_name(name)?;
        if view.topic_defaults(name).no_auto_create {
            return view.streams().topic(name).map(drop);
        }
        let creating = self.create(user, name, TopicLayout::default(), BTreeMap::new(), false);
        match creating.await {
            Err(refusal) if refusal.code == ErrorCode::TopicAlreadyExists => {
                // Another client was faster, perhaps at another broker.
                self.wait_for_leaders(name).await;
                Ok(())
            }
            created => created.map(drop),
        }
    }

    /// Creates a topic, or only checks the request.
    pub(crate) async fn create(
        &self,
        user: &str,
        name: &str,
        shape: TopicLayout,
        settings: BTreeMap<String, String>,
        check_only: bool,
    ) -> Result<TopicInfo, Refusal> {
        if self.shared.control.view().streams().topics.is_empty() {
            self.wait_for_brokers().await;
        }
        let mut view = self.current_view().await?;
        if view.streams().check_removed(name).is_err() {
            let is_free = |view: &dyn StreamsView| view.streams().check_removed(name).is_ok();
            self.wait_for(REMOVAL_WAIT, &is_free).await;
            view = self.current_view().await?;
        }
        let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let partitions = shape
            .partitions
            .map(number)
            .or(view.topic_defaults(name).partitions);
        let partitions = partitions.unwrap_or(number(self.num_partitions));
        let replicas = shape.replicas.map(number);
        let streams = view.streams();
        let default = streams.default_topic_replicas(self.shared.control.status().voter_count);
        let replicas = streams.effective_replicas(replicas.unwrap_or(default));
        streams.check_create(name, partitions, replicas, &settings)?;
        self.check_share(&*view, name, partitions)?;
        Settings::read(&settings)?.check_replicas(replicas as usize)?;
        self.check_remote(&settings)?;
        if check_only {
            // Nobody knows yet where the replicas would be.
            let partition = PartitionInfo {
                leader: None,
                leader_epoch: -1,
                replicas: vec![-1; replicas as usize],
                in_sync: Vec::new(),
                wanted: replicas as usize,
            };
            return Ok(TopicInfo {
                id: TopicId::NONE,
                name: name.to_owned(),
                partitions: vec![partition; partitions as usize],
            });
        }
        let create = Command::TopicCreate {
            name: name.to_owned(),
            partitions,
            replicas,
            settings,
            offline: self.offline(streams),
        };
        self.administrate(user, create).await?;
        self.wait_for_leaders(name).await;
        let (view, live) = (self.shared.control.view(), self.shared.live_managers());
        let created = info(&self.shared, view.streams(), name, &live);
        created.ok_or_else(|| Refusal {
            code: ErrorCode::RequestTimedOut,
            message: format!("topic {name} was created, but is not visible on this manager yet"),
        })
    }

    /// Adds partitions, or only checks the request.
    pub(crate) async fn grow(
        &self,
        user: &str,
        name: &str,
        partitions: usize,
        check_only: bool,
    ) -> Result<(), Refusal> {
        let partitions = u32::try_from(partitions).unwrap_or(u32::MAX);
        let view = self.current_view().await?;
        view.streams().check_grow(name, partitions)?;
        self.check_share(&*view, name, partitions)?;
        if check_only {
            return Ok(());
        }
        let grow = Command::TopicGrow {
            name: name.to_owned(),
            partitions,
            offline: self.offline(view.streams()),
        };
        self.administrate(user, grow).await?;
        self.wait_for_leaders(name).await;
        Ok(())
    }

    /// The state machine checks this too. Here it gets Kafka's error, and covers a dry run.
    fn check_share(&self, view: &dyn StreamsView, name: &str, total: u32) -> Result<(), Refusal> {
        if self.shared.control.status().feature_level < base::feature_level::V0_3 {
            return Ok(());
        }
        let checked = view.check_partition_share(name, total);
        checked.map_err(|message| Refusal {
            code: ErrorCode::PolicyViolation,
            message,
        })
    }

    /// The brokers that new partitions should avoid.
    fn offline(&self, streams: &Streams) -> BTreeSet<NodeId> {
        crate::liveness::unreachable(&self.shared, streams)
    }

    /// Edits the settings of a topic, or only checks the request.
    pub(crate) async fn set(
        &self,
        user: &str,
        topic: &str,
        edit: SettingsEdit<'_>,
        check_only: bool,
    ) -> Result<(), Refusal> {
        for _ in 1..EDIT_ATTEMPTS {
            match self.try_set(user, topic, edit, check_only).await {
                // The code of a failed precondition.
                Err(refusal) if refusal.code == ErrorCode::LeaderNotAvailable => {
                    self.shared.clock.sleep(EDIT_PAUSE).await;
                }
                result => return result,
            }
        }
        self.try_set(user, topic, edit, check_only).await
    }

    async fn try_set(
        &self,
        user: &str,
        topic: &str,
        edit: SettingsEdit<'_>,
        check_only: bool,
    ) -> Result<(), Refusal> {
        let view = self.current_view().await?;
        let mut settings = view.streams().topic(topic)?.settings.clone();
        let before = Some(settings.clone());
        edit(&mut settings)?;
        view.streams().check_set(topic, &settings)?;
        let replicas = view.streams().topic(topic)?.replicas;
        Settings::read(&settings)?.check_replicas(replicas as usize)?;
        if !is_remote(&view.streams().topic(topic)?.settings) {
            self.check_remote(&settings)?;
        }
        if check_only {
            return Ok(());
        }
        let name = topic.to_owned();
        let command = Command::TopicSet {
            name,
            settings,
            before,
        };
        self.administrate(user, command).await
    }

    /// Refuses to turn remote storage on if this manager has none.
    fn check_remote(&self, settings: &BTreeMap<String, String>) -> Result<(), Refusal> {
        if is_remote(settings) && self.reads.remote.is_none() {
            let message = format!("this manager has no remote storage: {NOT_CONFIGURED}");
            return refuse(ErrorCode::InvalidConfig, message);
        }
        Ok(())
    }

    /// Executes a command about topics, and waits until this node has applied it.
    pub(crate) async fn administrate(&self, user: &str, command: Command) -> Result<(), Refusal> {
        let done = self.shared.control.propose(user, &command).await;
        let (_, index) = done.map_err(refusal)?;
        self.wait_for(LEADERS_WAIT, &|view| view.index() >= index)
            .await;
        Ok(())
    }

    /// The state after all commands that were acknowledged before.
    pub(crate) async fn current_view(&self) -> Result<Arc<dyn StreamsView>, Refusal> {
        self.shared.control.current_view().await.map_err(refusal)
    }

    /// Waits until the cluster has as many brokers as managers, or for a while.
    pub(crate) async fn wait_for_brokers(&self) {
        let managers = self.shared.control.status().members.len();
        // Managers without a listener for Kafka never register.
        self.wait_for(BROKERS_WAIT, &|view| {
            view.streams().brokers.len() >= managers
        })
        .await;
    }

    /// Waits until this node knows the topic and the leaders of its partitions, or for a while.
    async fn wait_for_leaders(&self, name: &str) {
        let is_complete = |view: &dyn StreamsView| {
            let streams = view.streams();
            let has_leader = |group| {
                let partition = streams.partitions.get(group);
                partition.is_some_and(|partition| partition.leader.0 != 0)
            };
            let topic = streams.topics.get(name);
            topic.is_some_and(|topic| topic.partitions.iter().all(has_leader))
        };
        self.wait_for(LEADERS_WAIT, &is_complete).await;
    }

    /// Waits until the state `is_ready`, at most for `timeout`.
    async fn wait_for(&self, timeout: Duration, is_ready: IsReady<'_>) {
        let ready = self.shared.control.wait_for(is_ready);
        _ = self.shared.clock.timeout(timeout, ready).await;
    }
}

/// A topic as clients see it. This node is named as a leader only if it serves or holds requests,
/// and nobody is if the partition lacks a majority. `live` are the managers that respond.
pub(crate) fn info(
    shared: &Shared,
    streams: &Streams,
    name: &str,
    live: &BTreeSet<NodeId>,
) -> Option<TopicInfo> {
    let me = shared.control.id();
    let partition = |(group, partition): (&GroupId, &Partition)| {
        // A new replica does not vote before it has caught up.
        let is_current =
            |node: &NodeId| partition.voters.contains(node) && !partition.behind.contains(node);
        let is_in_sync = |node: &&NodeId| live.contains(node) && is_current(node);
        let replicas = partition.current_replicas(|node| live.contains(node));
        let in_sync = replicas.iter().filter(is_in_sync);
        let is_starting =
            || shared.leads(*group) == Some(partition.term) && held_until(shared, *group).is_some();
        let is_ready = partition.leader != me || is_starting() || shared.led(*group).is_ok();
        let votes = partition
            .voters
            .iter()
            .filter(|node| live.contains(node))
            .count();
        let has_majority = votes * 2 > partition.voters.len();
        PartitionInfo {
            leader: leader_of(partition)
                .filter(|_| is_ready && has_majority && partition.restore.is_none()),
            leader_epoch: partition.epoch,
            replicas: replicas.iter().copied().map(broker_id).collect(),
            in_sync: in_sync.copied().map(broker_id).collect(),
            wanted: streams.wanted_replicas(partition) as usize,
        }
    };
    let topic = streams.topics.get(name)?;
    let partitions = topic.partitions.iter();
    let partitions = partitions.filter_map(|group| Some((group, streams.partitions.get(group)?)));
    Some(TopicInfo {
        id: TopicId::new(name, topic.id),
        name: name.to_owned(),
        partitions: partitions.map(partition).collect(),
    })
}

/// The answer to a client whose command about topics failed.
fn refusal(error: Error) -> Refusal {
    let code = match error.code {
        _ if error.outcome_unknown => ErrorCode::RequestTimedOut,
        Code::NotFound => ErrorCode::UnknownTopicOrPartition,
        Code::Conflict => ErrorCode::TopicAlreadyExists,
        Code::PreconditionFailed => ErrorCode::LeaderNotAvailable,
        Code::InvalidArgument => ErrorCode::InvalidRequest,
        _ => ErrorCode::RequestTimedOut,
    };
    Refusal {
        code,
        message: error.message,
    }
}
