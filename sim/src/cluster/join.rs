//! Managers that join later or are removed, through the production command line and the production
//! node: an operator creates a token, and a new machine starts with it; a machine is lost, and an
//! operator removes the member.
//!
//! A machine with an invalid token must never become a member: it is watched for a while, and its
//! name is checked until the end.

use crate::cluster::Cluster;
use crate::cluster::operator;
use crate::trace::Level;
use base::types::Role;
use manager_api::Condition;
use scenarios::{Crash, TokenKind, failure};
use serde_json::Value;
use simdisk::CrashMode;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Longest time until a manager with a valid token votes, or an operator's command succeeds.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// A node that is this many entries behind counts as up to date: the entries are in flight.
const LAG_MAX: u64 = 2;
/// Largest number of managers.
const MEMBERS_MAX: usize = 7;
/// Poll interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Pause between two attempts of a command.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Managers that joined later, and machines that must not join. A clone shares them.
#[derive(Clone, Default)]
pub struct JoinedManagers(Arc<Mutex<JoinState>>);

#[derive(Default)]
struct JoinState {
    /// Number of machines started so far.
    started_count: u32,
    /// The last one that was started with a valid token.
    newest: Option<String>,
    /// Names that must never belong to a member.
    rejected: BTreeSet<String>,
    /// Removed members whose machines keep running.
    removed: BTreeSet<String>,
}

impl JoinedManagers {
    fn lock(&self) -> MutexGuard<'_, JoinState> {
        self.0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Whether `name` was removed, or is about to be, and its machine keeps running.
    pub fn was_removed(&self, name: &str) -> bool {
        self.lock().removed.contains(name)
    }

    /// Whether `name` was started with an invalid token.
    pub fn is_rejected(&self, name: &str) -> bool {
        self.lock().rejected.contains(name)
    }

    /// The last manager that was started with a valid token.
    pub fn newest(&self) -> Option<String> {
        self.lock().newest.clone()
    }
}

/// Starts a machine with a token that an operator creates. If the token is invalid, watches the
/// machine for `timeout`.
pub async fn add_manager(cluster: &Cluster, shown: TokenKind, timeout: Duration) {
    if cluster.member_names().len() >= MEMBERS_MAX {
        return;
    }
    let name = {
        let mut known = cluster.joined.lock();
        known.started_count += 1;
        let name = format!("n{}", cluster.plan.nodes + known.started_count);
        if shown == TokenKind::Valid {
            known.newest = Some(name.clone());
        } else {
            known.rejected.insert(name.clone());
        }
        name
    };
    let Some(token) = create_token(cluster, shown).await else {
        return;
    };
    cluster.add_manager(&name, token);
    match shown {
        TokenKind::Valid => wait_for_vote(cluster, &name).await,
        TokenKind::Revoked | TokenKind::Worker | TokenKind::Unknown => {
            watch_rejected(cluster, &name, timeout).await;
        }
    }
}

/// Creates the text of a token, as an operator would.
async fn create_token(cluster: &Cluster, shown: TokenKind) -> Option<String> {
    let line = match shown {
        TokenKind::Unknown => return Some(format!("swt-{}", "0".repeat(64))),
        TokenKind::Worker => "cluster token create --output json",
        TokenKind::Valid | TokenKind::Revoked => {
            "cluster token create --role manager --output json"
        }
    };
    let made = run_until_success(cluster, line, &[]).await?;
    let made: Value = serde_json::from_str(&made).unwrap_or_default();
    let (Some(token), Some(id)) = (made["token"].as_str(), made["id"].as_u64()) else {
        cluster
            .recorder
            .fail(format!("`seaworthy {line}` printed no token: {made}"));
        return None;
    };
    if shown == TokenKind::Revoked {
        let revoke = format!("cluster token rm {id}");
        run_until_success(cluster, &revoke, &["there is no token"]).await?;
    }
    Some(token.to_owned())
}

/// Runs a command until it succeeds or prints one of `answers`, such as that an earlier attempt
/// with unknown outcome succeeded. Returns its output.
pub(crate) async fn run_until_success(
    cluster: &Cluster,
    line: &str,
    answers: &[&str],
) -> Option<String> {
    let end = cluster.recorder.now() + JOIN_TIMEOUT;
    loop {
        let (code, output) = operator::run(cluster, line).await;
        if code == 0 || answers.iter().any(|answer| output.contains(answer)) {
            return Some(output);
        }
        if output.contains("is the leader") {
            // The leader cannot be removed: an operator transfers leadership first.
            operator::run(cluster, "cluster transfer").await;
        }
        if cluster.recorder.now() >= end {
            cluster.recorder.fail(format!(
                "`seaworthy {line}` did not succeed within {JOIN_TIMEOUT:?}: {output}"
            ));
            return None;
        }
        madsim::time::sleep(RETRY_PAUSE).await;
    }
}

/// Waits until `name` votes. The checks after the faults decide whether it must.
async fn wait_for_vote(cluster: &Cluster, name: &str) {
    let end = cluster.recorder.now() + JOIN_TIMEOUT;
    while cluster.recorder.now() < end {
        // Asks the leader: a new node does not know the roles before it has the state.
        let leader = cluster.leader_handle();
        let votes = leader.is_some_and(|leader| {
            let members = leader.status().members;
            let mut voters = members.iter().filter(|member| member.role != Role::Learner);
            voters.any(|voter| voter.member.name == name)
        });
        if votes {
            cluster.recorder.sometimes("a manager joined with a token");
            let text = "is now a voter, after joining with a token";
            return cluster.recorder.log(name, Level::Story, text);
        }
        madsim::time::sleep(POLL_INTERVAL).await;
    }
}

/// Watches `name`, whose token is invalid, and then removes its machine.
async fn watch_rejected(cluster: &Cluster, name: &str, timeout: Duration) {
    let end = cluster.recorder.now() + timeout;
    let mut is_reported = false;
    while cluster.recorder.now() < end {
        let condition = cluster.handle(name).map(|handle| handle.status().condition);
        match condition {
            Some(Condition::Starting { waiting_for })
                if waiting_for.contains("token") && !is_reported =>
            {
                is_reported = true;
                cluster.recorder.sometimes("a token was refused");
                let text = format!("waits for {waiting_for}");
                cluster.recorder.log(name, Level::Story, text);
            }
            Some(Condition::Running) => cluster.recorder.fail(failure!(
                Admission,
                "token_not_good: {name} joined the cluster"
            )),
            _ => {}
        }
        check_members(cluster);
        madsim::time::sleep(POLL_INTERVAL).await;
    }
    cluster.remove_machine(name).await;
}

/// Checks that no machine with an invalid token is a member.
pub fn check_members(cluster: &Cluster) {
    let strangers = cluster.joined.lock().rejected.clone();
    for (place, status) in cluster.statuses() {
        let mut members = status.members.iter();
        let is_in = members.find(|member| strangers.contains(&member.member.name));
        if let Some(member) = is_in {
            cluster.recorder.fail(failure!(
                Admission,
                "token_not_good: {} is a member according to {place}",
                member.member.name
            ));
        }
    }
}

/// Whether at least three managers vote, all of them run, and each has every entry that is known to
/// be committed.
pub fn is_healthy(cluster: &Cluster) -> bool {
    let members = cluster.member_names();
    let mut statuses = cluster.statuses();
    statuses.retain(|(name, _)| members.contains(name));
    let committed = statuses.iter().map(|(_, status)| status.commit_index).max();
    members.len() >= 3
        && statuses.len() == members.len()
        && statuses.iter().all(|(_, status)| {
            let is_in = |name: &String| {
                let mut known = status
                    .members
                    .iter()
                    .filter(|member| member.role != Role::Learner);
                known.any(|member| member.member.name == *name)
            };
            status.condition == Condition::Running
                && status.members.len() == members.len()
                && members.iter().all(is_in)
                && Some(status.applied_index.0 + LAG_MAX) >= committed.map(|index| index.0)
        })
}

/// Whether some manager lists a member called `name`: an operator does not remove a machine that is
/// only about to join.
fn is_listed(cluster: &Cluster, name: &str) -> bool {
    let mut statuses = cluster.statuses().into_iter();
    statuses.any(|(_, status)| status.members.iter().any(|known| known.member.name == name))
}

/// An operator removes the member `name`, whose machine keeps running with its data. The first
/// attempt must end with the code `exit`, if given.
pub async fn remove_running(cluster: &Cluster, name: &str, exit: Option<u8>) {
    if !is_listed(cluster, name) {
        return;
    }
    let line = format!("cluster members remove {name}");
    cluster.joined.lock().removed.insert(name.to_owned());
    if let Some(right) = exit {
        let (code, output) = operator::run(cluster, &line).await;
        if code != right {
            cluster.recorder.fail(format!(
                "`seaworthy {line}` ended with exit code {code} instead of {right}:\n{output}"
            ));
        }
    }
    if run_until_success(cluster, &line, &["no member named"])
        .await
        .is_some()
    {
        cluster.recorder.sometimes("a removed manager kept running");
        cluster.recorder.log(
            name,
            Level::Story,
            "is no longer a member, but keeps running",
        );
    }
}

/// If the leader does not reach `name`, an operator takes it for dead and removes it.
pub async fn remove_cut_off(cluster: &Cluster, name: &str) {
    let leader = cluster.leader_handle();
    let both = leader.zip(cluster.handle(name));
    if both.is_none_or(|(leader, other)| leader.status().is_connected(other.status().id)) {
        return;
    }
    let line = format!("cluster members remove {name} --lose-records");
    if run_until_success(cluster, &line, &["no member named"])
        .await
        .is_some()
    {
        cluster.joined.lock().removed.insert(name.to_owned());
        cluster
            .recorder
            .sometimes("a manager was removed while it was cut off");
    }
}

/// The machine of `name` is lost permanently, and an operator removes the member.
pub async fn remove_lost(cluster: &Cluster, name: &str) {
    if cluster.is_stopped(name) || !is_listed(cluster, name) {
        return;
    }
    cluster
        .end_process(name, Crash::PowerLoss, CrashMode::LoseAll)
        .await;
    cluster.recorder.sometimes("a manager was lost permanently");
    let mut line = format!("cluster members remove {name}");
    // Another fault may interrupt the command before it says what would be lost.
    let answers = ["--lose-records", "no member named"];
    let Some(output) = run_until_success(cluster, &line, &answers).await else {
        return;
    };
    if output.contains("--lose-records") {
        cluster
            .recorder
            .sometimes("a manager with the only copies of records was removed");
        line += " --lose-records";
    }
    if run_until_success(cluster, &line, &["no member named"])
        .await
        .is_some()
    {
        cluster.remove_machine(name).await;
    }
}
