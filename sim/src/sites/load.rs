//! The clients of a site. They never move to the other site: they write whenever theirs lets them.

use super::{NAMES, Pair};
use crate::env::task::spawn;
use base::error::Error;
use client::{Client, Options, Retry, WriteOptions};
use fleet::{Command, PutCondition};
use rt::TaskGroup;
use scenarios::Failure;
use serde_json::json;
use std::time::Duration;

/// An acknowledged transaction. It has created `key`, and set `t/1` and `t/2` to the same value.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) site: usize,
    pub(super) key: String,
    /// Whether it has deleted a key, too.
    pub(super) has_deleted: bool,
    pub(super) revision: u64,
    pub(super) sent_ms: u64,
    pub(super) acknowledged_ms: u64,
}

pub(super) fn start(pair: &Pair, site: usize) {
    let (pair, host) = (pair.clone(), format!("client-{}", NAMES[site]));
    spawn(async move {
        let options = Options {
            timeout: Duration::from_secs(1),
            retry: Retry::never(),
            sessions: false,
            follow_leader: false,
            ..pair.sites[site].access.client_options()
        };
        let tasks = TaskGroup::default();
        let client = pair.sites[site].client(&host, &tasks, options);
        for number in 0.. {
            pair.pause(30..200).await;
            if !pair.pair_state().is_writing {
                continue;
            }
            pair.pair_state().in_flight += 1;
            // Refusals are expected.
            if write(&pair, site, &client, number).await.is_ok() {
                change_others(&pair, site, &client, number).await.ok();
            }
            pair.pair_state().in_flight -= 1;
        }
    });
}

async fn write(pair: &Pair, site: usize, client: &Client, number: u64) -> Result<(), Error> {
    let key = format!("w/{}{number}", NAMES[site]);
    // Some revisions are larger than a batch.
    let value = key.repeat(if pair.draw(0..10) == 0 { 600 } else { 1 });
    let put = |key: &str, value: &str| json!({ "put": { "key": key, "value": value } });
    let both = [put("t/1", &value), put(&key, "1"), put("t/2", &value)];
    let with = |step| [&both[..], &[step]].concat();
    let txn = json!({
        "compare": [{ "key": "toggle", "relation": "greater", "number": 0 }],
        "success": with(json!({ "delete": { "key": "toggle" } })),
        "failure": with(put("toggle", "1")),
    });
    let (sent, sent_ms) = (pair.now(), pair.wall_ms());
    let txn = serde_json::from_value(txn).expect("a transaction");
    let result = client.txn(&txn).await;
    pair.record_write(sent, &result);
    let done = result?;
    pair.pair_state().acknowledged.push(Write {
        site,
        key,
        has_deleted: done.succeeded,
        revision: done.place.revision.0,
        sent_ms,
        acknowledged_ms: pair.wall_ms(),
    });
    Ok(())
}

/// Creates and removes a service about as fast as the standby can ask for it. The clients stop,
/// because any later change makes the standby compare all services again.
pub(super) async fn flap_service(pair: &Pair, site: usize) -> Result<(), Failure> {
    pair.pair_state().is_writing = false;
    let put = Command::ServicePut {
        spec: service::Spec::new("flapping", &["run"]),
        condition: PutCondition::None,
    };
    let remove = Command::ServiceRemove {
        name: "flapping".to_owned(),
        condition: PutCondition::None,
    };
    for command in [&put, &remove].repeat(12) {
        let leader = pair.wait_for("no leader", || pair.leader(site)).await?;
        if leader.command(command, None).await.is_ok() && *command == remove {
            pair.recorder.sometimes("a service flapped");
        }
        pair.pause(60..180).await;
    }
    Ok(())
}

/// Sometimes changes a lease, a service or a secret.
async fn change_others(
    pair: &Pair,
    site: usize,
    client: &Client,
    number: u64,
) -> Result<(), Error> {
    let Some(leader) = pair.leader(site) else {
        return Ok(());
    };
    let (name, text) = (format!("n{}", pair.draw(0..3)), format!("{site}-{number}"));
    let (condition, timeout) = (PutCondition::None, Some(Duration::from_secs(1)));
    let command = match pair.draw(0..24) {
        0 => return client.grant_lease(600_000).await.map(drop),
        1 | 2 => {
            let lease = Some(
                client
                    .grant_lease(1_500 / u64::from(pair.speedup()))
                    .await?
                    .id,
            );
            let options = WriteOptions {
                lease,
                ..WriteOptions::default()
            };
            return client
                .put(format!("leased/{name}").as_bytes(), text, options)
                .await
                .map(drop);
        }
        3 | 4 => {
            let is_new = !leader.cluster().fleet.secrets.contains_key(&name);
            return leader
                .put_secret(&name, &text.into_bytes().into(), is_new, timeout)
                .await
                .map(drop);
        }
        5 => Command::SecretRemove { name },
        6 | 7 => Command::ServicePut {
            spec: service::Spec::new(&name, &[&text]),
            condition,
        },
        8 => Command::ServiceRemove { name, condition },
        _ => return Ok(()),
    };
    leader.command(&command, timeout).await.map(drop)
}
