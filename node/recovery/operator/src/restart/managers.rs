//! Restarts managers one at a time, so that the cluster keeps its majority.

use super::lock::RestartLock;
use crate::Progress;
use api_types::Call;
use api_types::cluster::{MemberInfo, StatsAnswer};
use api_types::operations::{CheckReady, RestartManager, ShowStats};
use base::error::{self, Code};
use base::types::{NodeId, Role};
use client::remote::{Error, Remote, resolve_member};
use rt::Instant;
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;

/// Pause between two looks at the cluster.
pub(crate) const PAUSE: Duration = Duration::from_millis(250);

/// Longest time for one step of a restart: a manager with much data may have to rebuild its state.
pub(crate) const STEP_MAX: Duration = Duration::from_secs(300);

/// Maximum number of entries that a manager may lack when the next one stops.
const LAG_MAX: u64 = 100;

/// Restarts the managers with these ids or names, or all. Returns their names.
pub(super) async fn restart(
    names: &[String],
    force: bool,
    remote: &Remote,
    progress: Progress<'_>,
) -> Result<Vec<String>, Error> {
    let ids = resolve(names, remote).await?;
    let mut members = members(remote).await?;
    let voters = members.iter().filter(|member| member.role != Role::Learner);
    let voters: Vec<NodeId> = voters.map(|voter| voter.id).collect();
    let stops_voter = ids.is_empty() || ids.iter().any(|id| voters.contains(id));
    if stops_voter && voters.len() < 3 && !force {
        let message =
            "a cluster with fewer than three voters is unavailable while one of them restarts";
        return Err(error::Error::new(Code::Conflict, message)
            .hint("use --force to accept brief downtime")
            .into());
    }
    members.retain(|member| ids.is_empty() || ids.contains(&member.id));
    // The leader comes last, so that leadership moves only once.
    members.sort_by_key(|member| (member.role == Role::Leader, member.id));
    if force {
        // There may be no majority that could hold a lock.
        restart_all(&members, true, remote, progress).await?;
    } else if !RestartLock::is_possible(remote).await {
        progress(
            "the cluster is not accepting writes, so the restart lock cannot be taken: run only \
             one restart at a time",
        );
        restart_all(&members, false, remote, progress).await?;
    } else {
        let lock = RestartLock::take(remote).await?;
        lock.hold(restart_all(&members, false, remote, progress))
            .await?;
    }
    Ok(members.into_iter().map(|member| member.name).collect())
}

async fn resolve(names: &[String], remote: &Remote) -> Result<Vec<NodeId>, Error> {
    let mut ids = Vec::new();
    for name in names {
        ids.push(resolve_member(name, remote).await?);
    }
    Ok(ids)
}

/// Restarts `members` one after the other.
async fn restart_all(
    members: &[MemberInfo],
    force: bool,
    remote: &Remote,
    progress: Progress<'_>,
) -> Result<(), Error> {
    for member in members {
        if !force {
            wait_until_spare(member, remote).await?;
        }
        progress(&format!("restarting {}", member.name));
        restart_one(member, remote).await?;
    }
    Ok(())
}

/// Why the cluster would lose its majority if one of these managers stopped; empty if it would not.
pub async fn check(names: &[String], remote: &Remote) -> Result<Vec<String>, Error> {
    let ids = resolve(names, remote).await?;
    let members = members(remote).await?;
    let mut why: Vec<String> = ids.iter().flat_map(|id| obstacles(&members, *id)).collect();
    if why.is_empty() {
        // For an election timeout, the leader still reports a stopped manager as active.
        let voters = members.iter().filter(|member| member.role != Role::Learner);
        for other in voters.filter(|voter| ids.iter().any(|id| *id != voter.id)) {
            if !is_ready(other, remote).await {
                why.push(format!("{} is not ready", other.name));
            }
        }
    }
    why.sort_unstable();
    why.dedup();
    Ok(why)
}

/// The members as the leader reports them.
async fn members(remote: &Remote) -> Result<Vec<MemberInfo>, Error> {
    let (_, members) = remote.members().await?;
    let decoded: Result<_, _> = members.iter().map(MemberInfo::deserialize).collect();
    decoded.map_err(|error| {
        let message = format!("cannot decode the members of the cluster: {error}");
        error::Error::new(Code::Internal, message).into()
    })
}

/// Why the member `id` must not stop now; empty if all other voters are alive and have caught up.
fn obstacles(members: &[MemberInfo], id: NodeId) -> Vec<String> {
    if members.iter().all(|member| member.role != Role::Leader) {
        return vec!["there is no leader".to_owned()];
    }
    let voters = members.iter().filter(|member| member.role != Role::Learner);
    let (stopping, others): (Vec<_>, Vec<_>) = voters.partition(|voter| voter.id == id);
    let mut why = Vec::new();
    let count = stopping.len() + others.len();
    if !stopping.is_empty() && others.len() * 2 <= count {
        why.push(format!(
            "a cluster of {count} voters loses quorum without it"
        ));
    }
    for other in others {
        match (other.active, other.replication_lag) {
            (Some(true), Some(lag)) if lag <= LAG_MAX => {}
            (Some(true), lag) => why.push(format!(
                "{} is {} entries behind",
                other.name,
                lag.unwrap_or_default()
            )),
            _ => why.push(format!("{} does not respond", other.name)),
        }
    }
    why
}

/// Waits until the other voters are alive and have caught up.
async fn wait_until_spare(member: &MemberInfo, remote: &Remote) -> Result<(), Error> {
    let deadline = remote.clock.now().plus(STEP_MAX);
    loop {
        let why = match members(remote).await {
            Ok(members) => obstacles(&members, member.id),
            Err(error) => vec![error.to_string()],
        };
        if why.is_empty() {
            return Ok(());
        }
        if remote.clock.now() >= deadline {
            let message = format!("{} was not restarted: {}", member.name, why.join("; "));
            return Err(error::Error::new(Code::Conflict, message)
                .hint("repair the other managers first")
                .into());
        }
        remote.clock.sleep(PAUSE).await;
    }
}

/// Restarts one manager, and waits until it takes part again.
async fn restart_one(member: &MemberInfo, remote: &Remote) -> Result<(), Error> {
    let asked = remote.clock.now();
    let restart = Call::<RestartManager>::new();
    remote.send_at(&member.http, restart).await?;
    let deadline = asked.plus(STEP_MAX);
    while !has_returned(member, asked, remote).await {
        if remote.clock.now() >= deadline {
            let message = format!(
                "{} did not come back within {} s of its restart",
                member.name,
                STEP_MAX.as_secs()
            );
            return Err(Error::local(
                message,
                "see its log; no other manager was stopped",
            ));
        }
        remote.clock.sleep(PAUSE).await;
    }
    Ok(())
}

/// Whether a manager runs since `asked` at most, is ready, and is known to the leader as alive and
/// caught up.
async fn has_returned(member: &MemberInfo, asked: Instant, remote: &Remote) -> bool {
    let http = &member.http;
    let Ok(answer) = remote.send_to(http, Call::<ShowStats>::new()).await else {
        return false;
    };
    let stats = answer.json().unwrap_or(Value::Null);
    let Ok(stats) = StatsAnswer::deserialize(&stats) else {
        return false;
    };
    let since = remote.clock.now().since(asked);
    if u128::from(stats.uptime_ms) > since.as_millis() {
        return false; // Still the old process.
    }
    if !is_ready(member, remote).await {
        return false;
    }
    let known = members(remote).await.unwrap_or_default();
    let known = known.iter().find(|current| current.id == member.id);
    known.is_some_and(|current| {
        current.active == Some(true) && current.replication_lag.is_some_and(|lag| lag <= LAG_MAX)
    })
}

async fn is_ready(member: &MemberInfo, remote: &Remote) -> bool {
    let ready = remote.send_to(&member.http, Call::<CheckReady>::new());
    ready.await.is_ok_and(|answer| answer.status == 200)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::{Incarnation, Index};

    fn member(id: u64, role: Role, lag: Option<u64>) -> MemberInfo {
        MemberInfo {
            id: NodeId(id),
            name: format!("n{id}"),
            peer: String::new(),
            http: String::new(),
            incarnation: Incarnation(1),
            role,
            match_index: Some(Index(1)),
            replication_lag: lag,
            active: Some(lag.is_some()),
            release: None,
        }
    }

    #[test]
    fn a_manager_may_stop_if_all_other_voters_are_alive_and_caught_up() {
        let mut members = vec![
            member(1, Role::Leader, Some(0)),
            member(2, Role::Follower, Some(3)),
            member(3, Role::Follower, Some(0)),
            member(4, Role::Learner, None),
        ];
        for id in [1, 2, 3, 4] {
            assert!(obstacles(&members, NodeId(id)).is_empty(), "{id}");
        }
        members[2] = member(3, Role::Follower, None);
        assert_eq!(obstacles(&members, NodeId(2)), ["n3 does not respond"]);
        assert!(obstacles(&members, NodeId(3)).is_empty());
        members[2] = member(3, Role::Follower, Some(5_000));
        assert_eq!(
            obstacles(&members, NodeId(1)),
            ["n3 is 5000 entries behind"]
        );
    }

    #[test]
    fn a_small_cluster_has_no_spare_manager() {
        let members = [
            member(1, Role::Leader, Some(0)),
            member(2, Role::Follower, Some(0)),
        ];
        for count in [1, 2] {
            let why = obstacles(&members[..count], NodeId(1));
            assert!(why[0].contains("loses quorum without it"), "{why:?}");
        }
    }
}
