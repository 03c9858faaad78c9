//! The certificates on the disks of the nodes: steps that let them expire, and the check at the end
//! of a run.

use super::newest_fleet;
use crate::cluster::{Cluster, NodeKind, ProcessName};
use crate::trace::Level;
use crate::trace::timeline::FaultKind;
use identity::{Credentials, credentials_file};
use rt::clock::ClockDriver;
use scenarios::{Failure, failure};
use std::time::Duration;

const DAY_MS: i64 = 86_400_000;

/// Path of a node's credentials on its disk.
pub(super) fn path(kind: NodeKind) -> String {
    format!("{}/{}", kind.dir(), credentials_file::NAME)
}

pub(super) fn on_disk(node: &ProcessName) -> Option<Credentials> {
    let file = simdisk::disk(&node.host).read_file(&path(node.kind))?;
    Credentials::from_pem(&file).ok()
}

fn nodes(managers: &[String], workers: &[String]) -> Vec<ProcessName> {
    let managers = managers.iter().map(|name| ProcessName::manager(name));
    managers
        .chain(workers.iter().map(|name| ProcessName::worker(name)))
        .collect()
}

pub(super) fn wall_ms(cluster: &Cluster, name: &str) -> u64 {
    cluster.world.clocks.of(name).wall_ms()
}

/// The credentials of `name`, if they have expired by its own clock.
pub(super) fn expired(cluster: &Cluster, name: &ProcessName) -> Option<Credentials> {
    let credentials = on_disk(name);
    credentials.filter(|credentials| {
        credentials.certificate().valid_until_ms() < wall_ms(cluster, &name.host)
    })
}

/// Advances all wall clocks: day by day over `span`, or at once if that is zero.
pub(crate) async fn let_days_pass(cluster: &Cluster, days: u32, span: Duration) {
    let (jumps, days_per_jump) = if span.is_zero() { (1, days) } else { (days, 1) };
    for _ in 0..jumps {
        madsim::time::sleep(span / jumps).await;
        let by_ms = i64::from(days_per_jump) * DAY_MS;
        cluster.world.clocks.jump_all_walls(by_ms);
    }
    let text = format!("{days} days have passed");
    cluster.recorder.log("storm", Level::Story, text);
    report_expired(cluster);
}

/// Sets the wall clocks of `names` ahead for `span`.
pub(crate) async fn set_clocks_ahead(
    cluster: &Cluster,
    names: &[String],
    days: f64,
    span: Duration,
) {
    #[expect(clippy::cast_possible_truncation, reason = "days in milliseconds fit")]
    let by_ms = (days * DAY_MS as f64) as i64;
    let (recorder, now) = (&cluster.recorder, cluster.recorder.now());
    for name in names {
        recorder.add_fault(name, FaultKind::Clock, (now, now + span), "clock ahead");
        let text = format!("its wall clock is set {days:.1} days ahead");
        recorder.log(name, Level::Story, text);
        cluster.world.clocks.jump_wall(name, by_ms);
    }
    report_expired(cluster);
    madsim::time::sleep(span).await;
    for name in names {
        recorder.log(name, Level::Story, "its wall clock is set back");
        cluster.world.clocks.jump_wall(name, -by_ms);
    }
}

fn report_expired(cluster: &Cluster) {
    let names = nodes(&cluster.manager_names(), &cluster.worker_names()).into_iter();
    for name in names.filter(|name| expired(cluster, name).is_some()) {
        let recorder = &cluster.recorder;
        recorder.log(
            &cluster.place(&name),
            Level::Story,
            "its certificate has EXPIRED",
        );
        recorder.sometimes(match name.kind {
            NodeKind::Worker => "the certificate of a worker expired",
            NodeKind::Manager => "the certificate of a manager expired",
        });
    }
}

/// Checks that the cluster has one CA, and each node a valid certificate of it.
pub(super) fn check(cluster: &Cluster) -> Result<(), Failure> {
    let problems = problems(cluster).join("; ");
    if problems.is_empty() {
        return Ok(());
    }
    Err(failure!(
        Certificates,
        "certificates_not_current: {problems}"
    ))
}

fn problems(cluster: &Cluster) -> Vec<String> {
    let state = newest_fleet(cluster).unwrap_or_default();
    let Some(authority) = state.access.usable_ca() else {
        return vec!["the cluster has no authority".to_owned()];
    };
    let mut names = cluster.worker_names();
    names.retain(|name| state.fleet.worker(name).is_some());
    let names = nodes(&cluster.member_names(), &names);
    let problem = |name: &ProcessName| {
        let what = match on_disk(name) {
            None => "no certificate",
            Some(own) if !own.certificate().claims_issuer(&authority.root) => {
                "a certificate of a replaced CA"
            }
            Some(_) => expired(cluster, name).map(|_| "an expired certificate")?,
        };
        Some(format!("{} has {what}", cluster.place(name)))
    };
    let mut problems: Vec<String> = names.iter().filter_map(problem).collect();
    // A rotation waits until the tokens and certificates of clients have expired.
    let has_clients = state.access.settings.clients_until_ms > Some(state.newest_ms());
    if authority.previous.is_some() && !has_clients {
        problems.push("the replaced authority is still accepted".to_owned());
    }
    problems
}
