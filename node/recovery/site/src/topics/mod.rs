//! The leader of a standby follows topics. `docs/internals/decisions/topics-on-a-standby.md` has
//! the reasons.
//!
//! A round reads the primary's list of topics, and a cut with its committed offsets (`offsets`). It
//! copies records for a while (`records`). When the copies have reached the cut, they note it, and
//! one entry of the control group commits it (`cuts`). This runs beside the copy of the keys, so a
//! partition without a leader does not hold those back.

mod cuts;
mod offsets;
mod records;

pub(crate) use cuts::settle;

use crate::peer::{Peer, conflict};
use crate::{Context, PROBLEM_DELAY, RETRY_PAUSE, describe};
use api_types::Call;
use api_types::operations::ReadSiteTopics;
use api_types::site_topics::{SiteTopic, SiteTopicsAnswer};
use base::error::Error;
use base::types::GroupId;
use broker::ClusterBroker;
use cluster_types::site::SiteRole;
use cluster_types::site_topics::{FollowedTopic, TopicChange, TopicCopies, TopicCopy};
use offsets::{Offsets, Reading};
use records::{Link, Partitions};
use state::ClusterState;
use state::cluster::SiteChange;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use stream::follow::Fence;
use stream::isolation::Serial;
use topics::Topic;

/// A round copies records for this time.
const ROUND_TIME: Duration = Duration::from_secs(1);
/// Pause when the standby has all records, so that a request gets those of some time.
const READ_PAUSE: Duration = Duration::from_millis(250);
/// The rounds of a failover are short: they do not wait for records.
const ROUND_PAUSE: Duration = Duration::from_millis(20);
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Returns when a failover can lose nothing in topics, or if there is nothing to follow.
pub(crate) async fn follow(context: &Context) {
    let is_failover = context.site.promotion.is_some();
    // A failover must know that the primary has no patterns either.
    if context.site.topics.patterns.is_empty() && !is_failover {
        return;
    }
    let mut follower = Follower {
        context,
        peer: Peer::new(context, TIMEOUT_MAX),
        partitions: Partitions::default(),
        offsets: Offsets::default(),
        pending: None,
        last_commit: None,
        is_uncertain: true,
    };
    let (clock, mut failing_since) = (&context.env.clock, None);
    loop {
        let began = clock.now();
        let result = follower.round().await;
        failing_since = result.is_err().then(|| failing_since.unwrap_or(began));
        let is_lasting = failing_since.is_some_and(|at| clock.now().since(at) >= PROBLEM_DELAY);
        match result {
            Ok(true) => return,
            Ok(false) => {
                report(context, None).await;
                clock.sleep(ROUND_PAUSE).await;
            }
            Err(error) => {
                if is_lasting {
                    report(context, Some(&error)).await;
                    failing_since = None;
                }
                clock.sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Writes a lasting failure, or its end, to the state.
async fn report(context: &Context, error: Option<&Error>) {
    let problem = error.map(describe);
    let known = context.handle.site();
    if known.is_some_and(|site| site.topics.problem != problem) {
        if problem.is_some() {
            tracing::warn!(problem, "this site cannot follow its topics");
        }
        // After a failure, a later call reports it.
        commit(context, TopicChange::Problem(problem)).await.ok();
    }
}

async fn commit(context: &Context, change: TopicChange) -> Result<(), Error> {
    context.commit(SiteChange::Topics(Box::new(change))).await
}

struct Follower<'a> {
    context: &'a Context,
    peer: Peer<'a>,
    partitions: Partitions<'a>,
    offsets: Offsets,
    /// The cut that the copies have not reached yet.
    pending: Option<Reading>,
    /// Of the last cut that all copies have reached.
    last_commit: Option<Serial>,
    /// Whether a cut may be committed that this manager has not applied.
    is_uncertain: bool,
}

/// A topic of the primary, and its copy.
struct Followed<'a> {
    name: &'a str,
    primary: &'a SiteTopic,
    /// None until it exists, with all partitions.
    own: Option<&'a Topic>,
    /// Its last progress.
    copy: TopicCopy,
}

impl Follower<'_> {
    /// True if the primary has yielded to this failover, and this site has everything.
    async fn round(&mut self) -> Result<bool, Error> {
        let (context, clock) = (self.context, &self.context.env.clock);
        if self.is_uncertain {
            cuts::barrier(context).await?;
            self.is_uncertain = false;
        }
        let listed_ms = clock.wall_ms();
        let list = self.peer.call(Call::<ReadSiteTopics>::new()).await?;
        let primary = self.peer.check_primary(&list.source)?;
        if list.patterns != context.site.topics.patterns {
            return Err(conflict(
                "the two sites have different lists of topics: run `site pair` again".to_owned(),
            ));
        }
        if list.patterns.is_empty() {
            return Ok(true);
        }
        let has_yielded = primary.role == SiteRole::Yielding
            && primary.peer_version == context.site.state.version;
        let fence = has_yielded.then_some(primary.version);
        let matched = match_topics(context, &list).await;
        let cluster = context.handle.cluster();
        let topics = followed(context, &cluster, &list);
        if topics.is_empty() {
            self.commit_progress(&[], &[], listed_ms).await?;
            return matched.map(|()| fence.is_some());
        }
        // First the offsets: their fence ends the transactions, whose markers the records need.
        let read = self.read_cut(&topics, fence).await;
        let copied = self.copy_records(&topics).await;
        let reached = self.reached(&topics, list.last_group);
        let prepared = self.prepare(&reached).await;
        let reached = if prepared.is_ok() { &reached[..] } else { &[] };
        self.commit_progress(&topics, reached, listed_ms).await?;
        let is_complete = reached.len() == topics.len();
        if is_complete {
            self.last_commit = self.pending.take().map(|read| read.cut.last_commit);
        }
        if !reached.is_empty() {
            self.offsets.confirm(context).await?;
        }
        matched.and(read).and(copied).and(prepared)?;
        Ok(fence.is_some() && is_complete && !self.partitions.is_behind())
    }

    /// Reads a new cut, unless the copies are still on their way to the last one.
    async fn read_cut(&mut self, topics: &[Followed<'_>], fence: Option<u64>) -> Result<(), Error> {
        let last = self.pending.take();
        let read = match last.filter(|read| read.fence == fence) {
            Some(read) if self.has_new_commits(&read) && !self.partitions.has_missed_cut() => read,
            _ => {
                let read = self
                    .offsets
                    .read(self.context, &mut self.peer, fence)
                    .await?;
                self.partitions.aim_at(&read);
                read
            }
        };
        self.offsets
            .store_uncut(self.context, topics, &self.partitions)
            .await?;
        self.pending = Some(read);
        Ok(())
    }

    fn has_new_commits(&self, read: &Reading) -> bool {
        let last = read.cut.last_commit;
        last.number > 0 && Some(last) != self.last_commit
    }

    /// The topics that can advance to the pending cut. With new transactions, all or none.
    fn reached<'t>(
        &self,
        topics: &'t [Followed<'t>],
        last_group: GroupId,
    ) -> Vec<&'t Followed<'t>> {
        let Some(read) = &self.pending else {
            return Vec::new();
        };
        let has_reached = |own: &Topic| self.partitions.cut_ends(&own.partitions).is_some();
        let reached = topics
            .iter()
            .filter(|topic| topic.own.is_some_and(has_reached));
        let mut reached: Vec<_> = reached.collect();
        let has_all = reached.len() == topics.len() && read.cut.last_group <= last_group.0;
        if !has_all && self.has_new_commits(read) {
            reached.clear();
        }
        reached
    }

    /// Gives the partitions their parts of the next cut.
    async fn prepare(&mut self, reached: &[&Followed<'_>]) -> Result<(), Error> {
        let mut links = Vec::new();
        for topic in reached {
            links.extend(Link::all_of(topic));
        }
        if links.is_empty() {
            return Ok(());
        }
        self.partitions.prepare(self.context, &links).await?;
        self.offsets
            .stage(self.context, reached, &self.partitions)
            .await
    }

    async fn copy_records(&mut self, topics: &[Followed<'_>]) -> Result<(), Error> {
        let (context, clock) = (self.context, &self.context.env.clock);
        let links: Vec<Link> = topics.iter().flat_map(Link::all_of).collect();
        let end = clock.now().plus(ROUND_TIME);
        loop {
            self.partitions
                .copy(context, &links, self.pending.as_ref())
                .await?;
            let is_behind = self.partitions.is_behind();
            if clock.now() >= end || !is_behind && context.site.promotion.is_some() {
                return Ok(());
            }
            if !is_behind {
                clock.sleep(READ_PAUSE).await;
            }
        }
    }

    /// Also commits the prepared cut, if a topic has `reached` it.
    async fn commit_progress(
        &mut self,
        topics: &[Followed<'_>],
        reached: &[&Followed<'_>],
        listed_ms: u64,
    ) -> Result<(), Error> {
        let context = self.context;
        let names = BTreeSet::from_iter(reached.iter().map(|topic| topic.name));
        let (mut ids, mut copies) = (Vec::new(), BTreeMap::new());
        for topic in topics {
            let mut copy = topic.copy.clone();
            if let Some(own) = topic.own {
                ids.push((topic.name.to_owned(), own.id));
                self.partitions.update_lag(&mut copy, &own.partitions);
                if names.contains(topic.name) {
                    self.partitions
                        .advance(&mut copy, &own.partitions, listed_ms);
                }
            }
            copies.insert(topic.name.to_owned(), copy);
        }
        let last = context
            .handle
            .site()
            .map_or(0, |site| site.topics.copies.cut);
        let progress = TopicChange::Progress {
            patterns: context.site.topics.patterns.clone(),
            ids,
            copies: TopicCopies {
                listed_ms: Some(listed_ms),
                cut: last + u64::from(!reached.is_empty()),
                topics: copies,
            },
        };
        let result = commit(context, progress).await;
        self.is_uncertain = result.is_err();
        result
    }
}

/// The last progress of a topic. One that the last list did not have is newer than that list.
fn known_copy(cluster: &ClusterState, name: &str, primary: &SiteTopic) -> TopicCopy {
    let known = cluster.site.as_ref().map(|site| &site.topics.copies);
    let origin = primary.origin;
    let copy = known.and_then(|known| known.topics.get(name));
    let copy = copy.filter(|copy| copy.origin == origin).cloned();
    copy.unwrap_or(TopicCopy {
        origin,
        synced_ms: known.and_then(|known| known.listed_ms),
        offsets: Vec::new(),
        lag_records: 0,
        lag_bytes: 0,
    })
}

/// Creates, changes and removes topics until they are those of the primary.
async fn match_topics(context: &Context, list: &SiteTopicsAnswer) -> Result<(), Error> {
    let cluster = context.handle.cluster();
    if !cluster
        .streams
        .is_above(cluster.site.as_deref(), list.counters)
    {
        commit(context, TopicChange::Raise(list.counters)).await?;
    }
    let mut changes = Vec::new();
    for (name, own) in cluster.followed_topics() {
        let primary = list.topics.get(name);
        if !primary.is_some_and(|primary| is_copy(context, &cluster, name, own, primary)) {
            changes.push((name.clone(), TopicChange::Remove(name.clone())));
        }
    }
    for topic in followed(context, &cluster, list) {
        let (name, primary) = (topic.name.to_owned(), topic.primary);
        if topic.own.is_none_or(|own| own.settings != primary.settings) {
            let wanted = FollowedTopic {
                name: name.clone(),
                origin: primary.origin,
                partitions: u32::try_from(primary.partitions.len()).unwrap_or(u32::MAX),
                replicas: primary.replicas,
                settings: primary.settings.clone(),
            };
            changes.push((name, TopicChange::Put(wanted)));
        }
    }
    if !list.topics.is_empty() || !changes.is_empty() {
        broker(context)?;
    }
    let (mut result, mut failed) = (Ok(()), Vec::new());
    for (name, change) in changes {
        // A topic that was not removed must not get the settings of its successor.
        if failed.contains(&name) {
            continue;
        }
        match commit(context, change).await {
            Ok(()) => {}
            Err(error) if error.outcome_unknown => return Err(error),
            Err(error) => {
                result = Err(conflict(format!("topic {name}: {}", error.message)));
                failed.push(name);
            }
        }
    }
    result
}

fn followed<'a>(
    context: &Context,
    cluster: &'a ClusterState,
    list: &'a SiteTopicsAnswer,
) -> Vec<Followed<'a>> {
    let topics = list.topics.iter().map(|(name, primary)| {
        let own = cluster.streams.topics.get(name).filter(|own| {
            is_copy(context, cluster, name, own, primary)
                && own.partitions.len() == primary.partitions.len()
        });
        let copy = known_copy(cluster, name, primary);
        Followed {
            name,
            primary,
            own,
            copy,
        }
    });
    topics.collect()
}

/// Whether the topic `own` is a copy of `primary`, or can grow into one.
fn is_copy(
    context: &Context,
    cluster: &ClusterState,
    name: &str,
    own: &Topic,
    primary: &SiteTopic,
) -> bool {
    let cluster_id = context.handle.subscribe_status().borrow().cluster_id;
    let site = cluster.site.as_ref();
    site.is_some_and(|site| site.topics.origin(cluster_id, name, own.id) == primary.origin)
        && own.partitions.len() <= primary.partitions.len()
}

fn broker(context: &Context) -> Result<&ClusterBroker, Error> {
    context.broker.as_deref().ok_or_else(|| {
        conflict("the leader serves no topics: set `listen.kafka` on all managers".to_owned())
    })
}

/// The fence of a command for a partition of this site. A command that was delayed on its way
/// cannot undo a later one.
fn own_fence(context: &Context) -> Fence {
    Fence {
        version: context.site.state.version,
        term: context.term.unwrap_or_default().0,
        time_us: u64::try_from(context.env.clock.now().0.as_micros()).unwrap_or(u64::MAX),
    }
}

/// The partition of this site that has the committed offsets.
fn offsets_group(context: &Context) -> Option<GroupId> {
    let cluster = context.handle.cluster();
    cluster.streams.offsets().map(|(group, _)| group)
}
