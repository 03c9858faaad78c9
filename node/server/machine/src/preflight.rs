//! What a machine needs before `init` or `join` changes it or the cluster. All findings are
//! reported together, each with its remedy.

use crate::Setup;
use crate::network;
use crate::record::Record;
use api_types::Call;
use api_types::cluster::{JOIN_CHECK_GREETING, JoinCheckRequest, MemberInfo};
use api_types::operations::{CheckJoin, ShowCluster};
use base::feature_level::{self, MAX, MIN};
use cli::Error;
use cli::daemons::machine::{Machine, parse_worker_flags};
use client::remote::{Remote, decode};
use futures::future::join_all;
use rt::Env;
use rt::net::Listener;
use std::ops::RangeInclusive;
use tokio::io::AsyncWriteExt;

/// Certificates, tokens and API keys expire by the wall clock, some of them within minutes.
const CLOCK_OFFSET_MS_MAX: u64 = 60_000;
/// One timeout may be packet loss or a busy machine.
const ATTEMPTS: usize = 3;

impl Setup<'_> {
    /// `cluster` is the one that this machine joins.
    pub(super) async fn check_prerequisites(
        &self,
        record: &Record,
        options: &Machine,
        cluster: Option<&Remote>,
    ) -> Result<(), Error> {
        let worker = parse_worker_flags(&record.worker_arguments())?;
        let mut findings = Vec::new();
        let mut hint = "nothing was changed; fix this, and repeat the command".to_owned();
        if !options.skip_container_checks {
            findings = self.host.missing_prerequisites(&worker).await;
        }
        if !findings.is_empty() {
            hint += ". If this machine needs no containers, add --skip-container-checks";
        }
        findings.extend(network::unusable_ports(&self.env, record).await);
        if let Some(remote) = cluster {
            check_feature_level(remote).await?;
            findings.extend(check_outbound(&self.env, record, remote).await?);
            let task_ports = &worker.config.task_ports;
            findings.extend(check_inbound(&self.env, record, task_ports, remote).await?);
        }
        if findings.is_empty() {
            return Ok(());
        }
        let message = format!(
            "this machine is missing prerequisites:\n  - {}",
            findings.join("\n  - ")
        );
        Err(Error::local(message, hint))
    }
}

/// The managers of an older version would admit this machine, which could not serve them.
async fn check_feature_level(remote: &Remote) -> Result<(), Error> {
    let (cluster, _) = remote.call(Call::<ShowCluster>::new()).await?;
    match feature_level::refusal("the cluster", cluster.feature_level, MIN, MAX) {
        Some(refusal) => Err(Error::local(refusal, "")),
        None => Ok(()),
    }
}

/// Connects to the managers that are alive. A dead one must not keep its replacement out.
async fn check_outbound(env: &Env, record: &Record, remote: &Remote) -> Result<Vec<String>, Error> {
    let mut findings = Vec::new();
    for _ in 0..ATTEMPTS {
        findings.clear();
        let (cluster, members) = remote.members().await?;
        let members: Vec<MemberInfo> = decode(members.into())?;
        for member in members {
            let is_alive = member.active == Some(true) || cluster["leader"] == member.id.0;
            if !is_alive || member.name == record.name {
                continue;
            }
            let mut addresses = vec![member.http];
            addresses.extend(record.is_manager.then_some(member.peer));
            for address in addresses {
                if !network::is_reachable(env, &address).await {
                    findings.push(format!(
                        "cannot connect to manager {} at {address}: allow that TCP port in its \
                         firewall",
                        member.name
                    ));
                }
            }
        }
        if findings.is_empty() {
            break;
        }
    }
    Ok(findings)
}

/// Lets a manager connect to the ports that other machines need, and compares the clocks.
async fn check_inbound(
    env: &Env,
    record: &Record,
    task_ports: &RangeInclusive<u16>,
    remote: &Remote,
) -> Result<Vec<String>, Error> {
    let mut wanted = vec![record.worker(), record.at(*task_ports.end())];
    if record.is_manager {
        wanted.extend([record.http(), record.peer()]);
    }
    let (mut addresses, mut greeters) = (Vec::new(), Vec::new());
    for address in wanted {
        // A port in use is already a finding, except for that of a task, which can take another.
        if let Ok(listener) = env.net.listen(&record.listener(&address)).await {
            greeters.push(greet(listener));
            addresses.push(address);
        }
    }
    let greeting = async {
        join_all(greeters).await;
        std::future::pending().await
    };
    let (unreachable, clock) = tokio::select! {
        biased; // The greeters never end.
        result = request_callback(env, addresses, remote) => result,
        never = greeting => never,
    }?;
    let mut findings = Vec::from_iter(clock);
    if !unreachable.is_empty() {
        findings.push(format!(
            "the cluster cannot connect to {}: allow these TCP ports and {}-{} in this machine's \
             firewall, or choose another address with --address, such as its public one behind NAT",
            unreachable.join(", "),
            task_ports.start(),
            task_ports.end()
        ));
    }
    Ok(findings)
}

pub(super) async fn greet(mut listener: Box<dyn Listener>) {
    while let Ok((mut stream, _)) = listener.accept().await {
        stream.write_all(JOIN_CHECK_GREETING).await.ok(); // The manager reports a failure.
        stream.shutdown().await.ok();
    }
}

/// Returns the addresses that the manager does not reach, and the finding about the clock.
async fn request_callback(
    env: &Env,
    addresses: Vec<String>,
    remote: &Remote,
) -> Result<(Vec<String>, Option<String>), Error> {
    let (mut request, mut clock) = (JoinCheckRequest { addresses }, None);
    for _ in 0..ATTEMPTS {
        let sent_ms = env.clock.wall_ms();
        let (response, _) = remote.call(Call::<CheckJoin>::new().body(&request)).await?;
        clock = check_clock(sent_ms..=env.clock.wall_ms(), response.time_ms);
        request.addresses = response.unreachable;
        if request.addresses.is_empty() {
            break;
        }
    }
    Ok((request.addresses, clock))
}

/// The manager has read its clock at some time during the request, `own_ms` by this clock.
fn check_clock(own_ms: RangeInclusive<u64>, cluster_ms: u64) -> Option<String> {
    let ahead = (own_ms.start().saturating_sub(cluster_ms), "ahead of");
    let behind = (cluster_ms.saturating_sub(*own_ms.end()), "behind");
    let (offset_ms, direction) = ahead.max(behind);
    (offset_ms > CLOCK_OFFSET_MS_MAX).then(|| {
        format!(
            "the clock is {} s {direction} the cluster's: synchronize all machines, for example \
             with `timedatectl set-ntp true`",
            offset_ms / 1_000
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_request_is_no_clock_offset() {
        let finding = |cluster_ms| check_clock(100_000..=400_000, cluster_ms);
        for cluster_ms in [40_000, 250_000, 460_000] {
            assert_eq!(finding(cluster_ms), None);
        }
        assert!(finding(30_000).unwrap().contains("70 s ahead of"));
        assert!(finding(490_000).unwrap().contains("90 s behind"));
    }
}
