//! `server`: runs a manager and handles its signals.
//!
//! TERM and INT stop it gracefully: it transfers leadership, finishes requests, flushes all data
//! and exits with code 0. A second signal, or exceeding the time limit, ends the process
//! immediately with exit code 1. Acknowledged writes survive that, too. USR1 takes a snapshot. A
//! client can request a restart: the process stops gracefully, and then runs the installed program.

use crate::crashes::Crashes;
use crate::os::{self, StopSignals};
use crate::start::{Ended, start};
use crate::{logs, restart};
use base::config::{Config, Limits};
use base::knobs::Knobs;
use cli::{Error, Exit};
use manager_api::Handle;
use rt::budget::DEFAULT_BYTES;
use rt::{Env, RecentLog, TaskGroup, real};
use std::time::Duration;
use tokio::signal::unix::SignalKind;

/// Extra time for stopping, beyond the node's own limit.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// File descriptors that clients cannot use: for log, store, snapshots, other nodes (at most 256
/// connections), and clients that are being refused.
const RESERVED_FILES: u64 = 512;

/// Each port has at most one connection for so many bytes of `limits.memory_bytes`: the buffers of
/// a connection are outside that budget.
const CONNECTION_BYTES: usize = 256 << 10;
const CONNECTIONS_MIN: usize = 256;

/// Runs a node until it ends.
pub(crate) async fn run(mut config: Config) -> Result<Exit, Error> {
    let recent_log = RecentLog::default();
    logs::init(
        &config.log.filter,
        config.log.format,
        Some(recent_log.clone()),
    )?;
    real::make_files_private();
    let open_files = real::raise_open_files();
    let optional = [&config.listen.etcd, &config.listen.kafka];
    let listeners = 1 + optional.into_iter().flatten().count() as u64;
    let most = connections_max(config.limits.connections_max, open_files, listeners);
    if most < config.limits.connections_max {
        tracing::warn!(
            open_files,
            configured = config.limits.connections_max,
            in_force = most,
            "limits.connections_max was lowered: the open file limit is too low; raise the hard \
             limit (LimitNOFILE in a systemd unit, ulimit -Hn in a shell)"
        );
        config.limits.connections_max = most;
    }
    share_memory(&mut config.limits, real::memory_limit());
    let mut stop = StopSignals::new()?;
    let mut snapshot_requests = os::catch(SignalKind::user_defined1())?;
    let stop_bound = Knobs::default().stop_timeout + STOP_GRACE;
    let mut env = os::env(&config.name)?;
    #[cfg(feature = "profiling")]
    {
        env.process.profiler = Some(crate::profiles::PROFILER);
    }
    let clock = env.clock.clone();
    let crashes = Crashes::read(&config.data_dir, clock.wall_ms());
    env.process.crashes_ms.clone_from(&crashes.times_ms);
    let running = start(Env { recent_log, ..env }, config)
        .await
        .map_err(|error| Error::local(format!("the node cannot start: {error}"), ""))?;
    tracing::info!(
        http = running.http_address,
        peer = running.peer_address,
        "serving"
    );
    let handle = running.handle.clone();
    handle.allow_restart();
    let tasks = TaskGroup::default();
    let ended = async {
        let ended = running.ended().await;
        if !ended.poisoned {
            crashes.clear();
        }
        ended
    };
    let arming = crashes.arm_when_created(&clock);
    tokio::pin!(ended, arming);
    loop {
        tokio::select! {
            biased; // A node that has ended needs no signal.
            ended = &mut ended => return match handle.is_restart_requested() {
                true if !ended.poisoned => {
                    let hint = "all acknowledged writes are on disk; start the manager";
                    Err(restart::run_installed_program(std::env::args().skip(1), hint))
                }
                _ => exit_result(&ended),
            },
            reason = stop.next() => {
                tracing::info!(reason, "stopping");
                crashes.clear();
                handle.stop(reason).await;
                break;
            }
            _ = snapshot_requests.recv() => snapshot(&tasks, handle.clone()),
            () = &mut arming => {}
        }
    }
    tokio::select! {
        biased; // A graceful stop counts, even if the time limit has passed.
        ended = &mut ended => exit_result(&ended),
        reason = stop.next() => Err(forced_stop(&format!("second {reason}"))),
        () = clock.sleep(stop_bound) => Err(forced_stop(&format!("not stopped within {stop_bound:?}"))),
    }
}

/// Gives clients a quarter of the `memory` of this process, unless the setting says otherwise. The
/// rest is for the state, its caches and snapshots, and the buffers of connections.
fn share_memory(limits: &mut Limits, memory: Option<u64>) {
    let quarter = memory.and_then(|bytes| usize::try_from(bytes / 4).ok());
    limits.memory_bytes = limits.memory_bytes_or(quarter.unwrap_or(DEFAULT_BYTES));
    let most = (limits.memory_bytes / CONNECTION_BYTES).max(CONNECTIONS_MIN);
    limits.connections_max = limits.connections_max.min(most);
    let (memory_bytes, connections_max) = (limits.memory_bytes, limits.connections_max);
    tracing::info!(memory_bytes, connections_max, "limits for clients");
}

/// The number of client connections for each of the `listeners` of a process with `open_files`
/// descriptors, at most `configured`. If there are very few descriptors, clients get half of them.
fn connections_max(configured: usize, open_files: u64, listeners: u64) -> usize {
    let left = open_files
        .saturating_sub(RESERVED_FILES)
        .max(open_files / 2);
    configured.min(usize::try_from(left / listeners).unwrap_or(usize::MAX))
}

/// Takes a snapshot in a separate task, because it may take long.
fn snapshot(tasks: &TaskGroup, handle: Handle) {
    tasks.spawn(async move {
        match handle.snapshot().await {
            Ok(done) => tracing::info!(
                index = %done.index, bytes = done.bytes, checksum = done.checksum, file = done.file,
                "SIGUSR1: snapshot is durable"
            ),
            Err(error) => tracing::error!(%error, "SIGUSR1: snapshot failed"),
        }
    });
}

/// The result of the command after the node has ended.
fn exit_result(ended: &Ended) -> Result<Exit, Error> {
    if ended.poisoned {
        return Err(Error::local(
            format!("the node failed: {}", ended.reason),
            "all acknowledged writes are on disk; fix the cause, then start the node again",
        ));
    }
    tracing::info!(reason = ended.reason, "stopped");
    Ok(Exit::Ok)
}

fn forced_stop(why: &str) -> Error {
    Error::local(
        format!("the node was stopped before it had shut down: {why}"),
        "all acknowledged writes are on disk",
    )
}

#[cfg(test)]
mod tests {
    use super::connections_max;

    #[test]
    fn some_descriptors_are_reserved_for_log_and_store() {
        assert_eq!(connections_max(4_096, 524_288, 1), 4_096);
        assert_eq!(connections_max(4_096, 1_024, 1), 512);
        assert_eq!(connections_max(4_096, 300, 1), 150);
        assert_eq!(connections_max(10, 1_024, 1), 10);
        assert_eq!(connections_max(4_096, 1_024, 3), 170);
    }
}
