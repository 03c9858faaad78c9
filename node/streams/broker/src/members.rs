//! Answers the members of consumer groups, and binds their offsets to the ids of topics.

use crate::ClusterBroker;
use crate::shared::find_group;
use bytes::Bytes;
use kafka::broker::{GroupCoordinator, Pending};
use rt::net::BoxFuture;
use std::time::Duration;
use stream::ErrorCode;
use stream::group::consumer::{Assigned, ConsumerGroup, Heartbeat, TopicShape};
use stream::group::{Answer, Join, Sender};
use stream::offsets::Commit;
use stream::topics::Refusal;
use topics::Streams;

/// How long a request waits for the current list of topics.
const TOPICS_TIMEOUT: Duration = Duration::from_secs(2);

impl ClusterBroker {
    /// Gives offsets their time and the id of their topic.
    pub(crate) async fn stamp(&self, commits: &mut [Commit]) -> Result<(), ErrorCode> {
        let mut view = self.shared.control.view();
        if commits
            .iter()
            .any(|commit| may_be_newer(view.streams(), commit))
        {
            self.confirm_topics().await?;
            view = self.shared.control.view();
        }
        let time_ms = self.shared.wall_ms();
        for Commit {
            topic, committed, ..
        } in commits
        {
            let topic = view.streams().topics.get(topic);
            let topic = topic.filter(|topic| [0, topic.id].contains(&committed.topic_id));
            // The topic was deleted just now. The next attempt learns that for this topic alone.
            committed.topic_id = topic.ok_or(ErrorCode::CoordinatorLoadInProgress)?.id;
            committed.time_ms = time_ms;
        }
        Ok(())
    }
}

/// Whether an offset may be for a later topic of its name than `streams` has. The leader epochs of
/// such a topic are greater, so running consumers usually commit without the control group.
fn may_be_newer(streams: &Streams, commit: &Commit) -> bool {
    let group = find_group(streams, &commit.place()).ok();
    let partition = group.and_then(|group| streams.partitions.get(&group));
    partition.is_none_or(|known| !(1..=known.epoch).contains(&commit.committed.leader_epoch))
}

impl GroupCoordinator for ClusterBroker {
    fn join_group(&self, join: Join) -> BoxFuture<'_, Answer> {
        let joining = async move {
            let (tenure, group) = (self.coordinators.of(&join.group)?, join.group.clone());
            tenure
                .ask(&group, |groups, ticket, now| groups.join(join, ticket, now))
                .await
        };
        Box::pin(async { joining.await.unwrap_or_else(Answer::Refused) })
    }

    fn sync_group(&self, sender: Sender, plan: Vec<(String, Bytes)>) -> BoxFuture<'_, Answer> {
        let syncing = async move {
            let tenure = self.coordinators.of(&sender.group)?;
            // A member that gets a partition must begin after the commit of its last owner, also if
            // that is slow. Otherwise its own first commit would set the offset back.
            tenure.settle_commits().await?;
            tenure
                .ask(&sender.group, |groups, ticket, now| {
                    groups.sync(&sender, plan, ticket, now)
                })
                .await
        };
        Box::pin(async { syncing.await.unwrap_or_else(Answer::Refused) })
    }

    fn heartbeat<'a>(&'a self, sender: &'a Sender) -> Pending<'a, ()> {
        Box::pin(async move {
            let tenure = self.coordinators.of(&sender.group)?;
            let heard = tenure.tell(|groups, now| groups.heartbeat(sender, now))?;
            tenure.confirm_refusal(heard).await
        })
    }

    fn leave_group<'a>(
        &'a self,
        group: &'a str,
        members: &'a [(String, Option<String>)],
    ) -> Pending<'a, Vec<Result<(), ErrorCode>>> {
        Box::pin(async move {
            let tenure = self.coordinators.of(group)?;
            let mut sender = Sender {
                group: group.to_owned(),
                ..Sender::default()
            };
            let mut results = Vec::new();
            for member in members {
                (sender.member_id, sender.instance_id) = member.clone();
                results.push(tenure.leave(&sender));
            }
            tenure.wait_until_saved(group).await?;
            Ok(results)
        })
    }

    fn consumer_heartbeat(&self, request: Heartbeat) -> Pending<'_, Result<Assigned, Refusal>> {
        Box::pin(async move {
            let group = request.sender.group.clone();
            let tenure = self.coordinators.of(&group)?;
            // Clients name their partitions on each new connection.
            let may_be_new = request.owned.is_some();
            let answer = tenure.tell(|groups, now| {
                // Within the lock, so that a group never goes back to older topics.
                let view = self.shared.control.view();
                let find = |name: &str| {
                    let topic = view.streams().topics.get(name)?;
                    Some(TopicShape {
                        id: topic.id,
                        partitions: topic.partitions.len().try_into().ok()?,
                    })
                };
                groups.consumer_heartbeat(request, &find, now)
            })?;
            if answer.is_err() || may_be_new {
                // A former coordinator has old members and assignments.
                tenure.confirm().await?;
            }
            tenure.wait_until_saved(&group).await?;
            Ok(answer)
        })
    }

    fn pattern_of(&self, sender: &Sender) -> Result<String, ErrorCode> {
        self.coordinators.of(&sender.group)?.tell(|groups, _| {
            let group = groups.consumer_group(&sender.group);
            let member = group.and_then(|group| group.members.get(&sender.member_id));
            member
                .map(|member| member.pattern.clone())
                .unwrap_or_default()
        })
    }

    fn consumer_group(&self, name: &str) -> Result<Option<ConsumerGroup>, ErrorCode> {
        self.coordinators
            .of(name)?
            .tell(|groups, _| groups.consumer_group(name).cloned())
    }

    fn confirm_topics(&self) -> Pending<'_, ()> {
        Box::pin(async {
            let control = &self.shared.control;
            let confirming = async {
                let index = control.current_view().await.ok()?.index();
                control
                    .wait_for(&|view| view.index() >= index)
                    .await
                    .then_some(())
            };
            let confirmed = self.shared.clock.timeout(TOPICS_TIMEOUT, confirming).await;
            // After this error, clients ask again and keep sending heartbeats.
            confirmed
                .ok()
                .flatten()
                .ok_or(ErrorCode::CoordinatorLoadInProgress)
        })
    }
}
