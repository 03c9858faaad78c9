//! Membership changes.

use crate::{Handle, Request};
use base::error::{Code, Error};
use base::types::{Consistency, NodeId};
use state::MemberChange;
use std::time::Duration;

impl Handle {
    /// Changes the membership; returns when a majority of the voters has confirmed the change.
    ///
    /// Callers take some refusals for done, such as "already a learner". A deposed leader could
    /// give them from its old members, so a final refusal is checked again after a linearizable
    /// read. A change that is accepted does not wait for a read.
    pub async fn change_members(
        &self,
        change: MemberChange,
        timeout: Option<Duration>,
    ) -> Result<NodeId, Error> {
        let deadline = self.deadline(timeout);
        let send = || {
            self.send_request(deadline, true, |reply| Request::Change {
                change: change.clone(),
                deadline,
                reply,
            })
        };
        let result = send().await;
        let is_transfer = matches!(change, MemberChange::Transfer { .. });
        if is_transfer || !result.as_ref().is_err_and(is_final_refusal) {
            return result;
        }
        // The second request needs time, too.
        let left = deadline.since(self.clock.now()) * 3 / 4;
        let read = self
            .read_cluster(Consistency::Linearizable, Some(left))
            .await;
        read.map_err(|error| Error {
            message: "this request changed nothing: the current members could not be confirmed"
                .to_owned(),
            ..error.hint("retry, or use another manager; see `seaworthy cluster health`")
        })?;
        send().await
    }
}

fn is_final_refusal(error: &Error) -> bool {
    matches!(error.code, Code::Conflict | Code::NotFound)
        && !error.retryable
        && !error.outcome_unknown
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tests build their runtime")]
mod tests {
    use super::*;
    use base::types::{Index, Revision};
    use tokio::sync::{mpsc, watch};

    #[tokio::test]
    async fn the_refusal_of_a_deposed_leader_is_not_returned() {
        let (requests, mut queue) = mpsc::channel(8);
        let (_sender, status) = watch::channel(crate::testing::status());
        let (_publisher, cluster) = crate::publisher::Publisher::new();
        let (clock, timeout) = (
            rt::real::env("test").unwrap().clock,
            Duration::from_secs(60),
        );
        let handle = Handle::new(
            requests,
            status,
            cluster,
            clock,
            timeout,
            std::sync::Arc::new(String::new),
        );
        let id = NodeId(2);
        let freshness = crate::ReadFreshness {
            revision: Revision(1),
            applied_index: Index(1),
            age_ms: None,
        };
        let replica = async {
            let mut answer = Err(Error::new(Code::Conflict, "already a learner"));
            while let Some(request) = queue.recv().await {
                match request {
                    Request::Change { reply, .. } => drop(reply.send(answer.clone())),
                    Request::Read {
                        consistency: Consistency::Linearizable,
                        reply,
                        ..
                    } => {
                        answer = Ok(id);
                        drop(reply.send(Ok((Default::default(), freshness))));
                    }
                    _ => panic!("unexpected request"),
                }
            }
        };
        let demote = async move {
            handle
                .change_members(MemberChange::Demote { id }, None)
                .await
        };
        assert_eq!(tokio::join!(demote, replica).0, Ok(id));
    }
}
