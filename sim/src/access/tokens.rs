//! Join tokens in a cluster that requires authentication.
//!
//! There a manager that has lost its data needs a new token. An operator sees that it waits for
//! one, creates it, and restarts the manager with it.

use super::POLL_INTERVAL;
use crate::cluster::Cluster;
use crate::cluster::operator;
use crate::trace::Level;
use identity::JoinToken;
use manager_api::Condition;
use scenarios::{Crash, failure};
use simdisk::CrashMode;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time that a manager gets to join with a new token, before it gets another one.
const JOIN_TIME: Duration = Duration::from_secs(3);

/// The text of the token called `name`. If the cluster has a CA, the text names it.
pub(crate) fn join_token(cluster: &Cluster, name: &str) -> String {
    let Some(authority) = cluster.access.authority() else {
        return name.to_owned();
    };
    let token = JoinToken::generate(authority, &mut cluster.world.rngs().stream(name));
    token.reveal().to_string()
}

/// Gives a token to each member that asks for one, until the run ends.
pub(super) async fn give_on_request(cluster: Cluster) {
    loop {
        madsim::time::sleep(POLL_INTERVAL).await;
        let no_tokens_until = cluster.access.lock().no_tokens_until;
        if cluster.recorder.now() < no_tokens_until {
            continue;
        }
        for name in cluster.member_names() {
            if !cluster.joined.is_rejected(&name) && asks_for_token(&cluster, &name) {
                give(&cluster, &name).await;
            }
        }
    }
}

fn asks_for_token(cluster: &Cluster, name: &str) -> bool {
    waits_with(cluster, name, "token")
}

/// Whether the reason for which a manager waits contains `words`.
fn waits_with(cluster: &Cluster, name: &str, words: &str) -> bool {
    let condition = cluster.handle(name).map(|handle| handle.status().condition);
    match condition {
        Some(Condition::Starting { waiting_for: text } | Condition::Rejoining { reason: text }) => {
            text.contains(words)
        }
        _ => false,
    }
}

async fn give(cluster: &Cluster, name: &str) {
    let line = "cluster token create --role manager --output json";
    let (_, output) = operator::run(cluster, line).await;
    let created: serde_json::Value = serde_json::from_str(&output).unwrap_or_default();
    let Some(token) = created["token"].as_str() else {
        return; // There is no leader. The manager still asks when there is one.
    };
    cluster.set_next_token(name, token.to_owned());
    // A fault may have stopped it meanwhile.
    if asks_for_token(cluster, name) {
        let recorder = &cluster.recorder;
        recorder.sometimes("a manager without data got a new token");
        recorder.log(name, Level::Story, "gets a new token from an operator");
        // An earlier token has admitted it, and the answer was lost. The handbook says what to do.
        let is_admitted = waits_with(cluster, name, "has not admitted it");
        cluster
            .end_process(name, Crash::Kill, CrashMode::KeepAll)
            .await;
        if is_admitted {
            recorder.log(name, Level::Story, "an operator empties its data directory");
            cluster.erase_manager(name);
            cluster.write_member_list(name);
        }
        cluster.start_process(name);
        madsim::time::sleep(JOIN_TIME).await;
    }
}

/// Gives no tokens for `span`. Meanwhile no member may return with another data directory.
pub(crate) async fn withhold_tokens(cluster: &Cluster, span: Duration) {
    let (recorder, end) = (&cluster.recorder, cluster.recorder.now() + span);
    cluster.access.lock().no_tokens_until = end;
    let mut first_seen = BTreeMap::new();
    while recorder.now() < end {
        let statuses = cluster.statuses().into_iter();
        for member in statuses.flat_map(|(_, status)| status.members) {
            let (name, incarnation) = (member.member.name, member.member.incarnation);
            if *first_seen.entry(name.clone()).or_insert(incarnation) != incarnation {
                return recorder.fail(failure!(Admission, "token_not_good: {name} became a member with a new data directory, without a token"
                ));
            }
        }
        let mut names = cluster.member_names().into_iter();
        if names.any(|name| asks_for_token(cluster, &name)) {
            recorder.sometimes("a manager without data waited for a token");
        }
        madsim::time::sleep(POLL_INTERVAL).await;
    }
}
