//! `cluster restart` restarts nodes one at a time; `cluster upgrade` raises the feature level.

use crate::cluster::args::{Restart, Upgrade, WorkerMode};
use crate::{CommandOutput, Context, Error};
use api_types::Call;
use api_types::operations::UpgradeCluster;
use api_types::upgrade::UpgradeRequest;
use client::remote::Remote;
use operator::restart::{self, Mode, Options, Restarted};
use serde_json::json;

pub(crate) async fn upgrade(
    command: Upgrade,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    if command.restart {
        let all = Options {
            workers: Some(mode(command.workers.unwrap_or_default())),
            force: command.force,
            ..Options::default()
        };
        context.err(&restart_nodes(&all, remote, context).await?.text);
    }
    let request = UpgradeRequest {
        level: command.level.unwrap_or(0),
        dry_run: command.dry_run,
    };
    let call = Call::<UpgradeCluster>::new().body(&request);
    let (answer, json) = remote.call(call).await?;
    let (before, level) = (answer.before, answer.feature_level);
    let text = if before == level {
        format!("the cluster already has feature level {level}\n")
    } else if command.dry_run {
        format!(
            "all nodes support feature level {level}; the cluster has level {before}\nAfter \
             `seaworthy cluster upgrade`, no node can be downgraded to a version that does \
             not support it, and older CLIs stop working. Upgrade those first, also in CI and \
             on hosts that take backups.\n"
        )
    } else {
        format!("feature level raised from {before} to {level}\n")
    };
    Ok(CommandOutput::new(json, text))
}

/// Restarts or checks nodes.
pub(crate) async fn restart(
    command: Restart,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    if command.check {
        return check(&command.nodes, remote).await;
    }
    restart_nodes(&options(command), remote, context).await
}

fn options(command: Restart) -> Options {
    Options {
        nodes: command.nodes,
        workers: command.workers.map(mode),
        only_workers: command.only_workers,
        force: command.force,
    }
}

fn mode(flag: WorkerMode) -> Mode {
    match flag {
        WorkerMode::InPlace => Mode::InPlace,
        WorkerMode::Drain => Mode::Drain,
    }
}

async fn restart_nodes(
    options: &Options,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let Restarted { nodes, skipped } =
        restart::restart(options, remote, &|line| context.note(line)).await?;
    let mut json = json!({ "restarted": nodes });
    let mut text = if nodes.is_empty() {
        "there is no worker to restart\n".to_owned()
    } else {
        format!("restarted {}\n", nodes.join(", "))
    };
    if let Some(skipped) = skipped {
        if !skipped.is_empty() {
            text += &format!("skipped (not ready): {}\n", skipped.join(", "));
        }
        json["skipped"] = json!(skipped);
    }
    Ok(CommandOutput::new(json, text))
}

async fn check(managers: &[String], remote: &Remote) -> Result<CommandOutput, Error> {
    let why = restart::managers::check(managers, remote).await?;
    let json = json!({ "spare": why.is_empty(), "reasons": why });
    let text = if why.is_empty() {
        "the cluster keeps quorum without this manager\n".to_owned()
    } else {
        format!("do not stop this manager now: {}\n", why.join("; "))
    };
    Ok(CommandOutput::of_check(json, text, why.is_empty()))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tests build their runtime")]
mod tests {
    use super::*;
    use crate::args::{Cli, Command};
    use crate::cluster::args::Cluster;
    use crate::test_terminal::TestTerminal;
    use api_types::nodes::NodeInfo;
    use base::error::{self, Code};
    use clap::Parser;
    use service::status::Availability;
    use std::sync::atomic::{AtomicBool, Ordering};

    fn node(name: &str, id: u64, status: &str) -> NodeInfo {
        let amounts = json!({ "cpu_milli": 0, "memory_bytes": 0 });
        let mut node =
            json!({ "name": name, "role": "manager", "id": id, "status": status, "address": "" });
        if status != "leader" {
            node["role"] = json!("worker");
            node["worker"] = json!({
                "availability": Availability::Active, "platform": "", "containers": false,
                "labels": {}, "capacity": amounts, "reserved": amounts, "tasks": 0, "epoch": 1,
                "joined_ms": 0, "changed_ms": 0,
            });
        }
        serde_json::from_value(node).unwrap()
    }

    /// The plan of `cluster restart` with `flags`, or the reason for its refusal.
    fn plan(flags: &str, nodes: &[NodeInfo]) -> String {
        let line = format!("seaworthy cluster restart {flags}");
        let parsed = Cli::try_parse_from(line.split(' ')).unwrap().command;
        let Command::Cluster(Cluster::Restart(command)) = parsed else {
            panic!("{parsed:?}");
        };
        match restart::Plan::new(&options(command), nodes) {
            Ok(plan) => format!("{:?} {:?} {:?}", plan.managers, plan.workers, plan.skipped),
            Err(error) => error.message,
        }
        .replace('"', "")
    }

    #[test]
    fn names_and_flags_select_the_nodes() {
        let nodes = [
            node("a", 1, "leader"),
            node("a", 7, "ready"),
            node("b", 8, "down"),
            node("c", 9, "ready"),
        ];
        for (flags, expected) in [
            ("--workers drain", "Some([]) [a, c] [b]"),
            ("--workers in-place --only-workers", "None [a, c] [b]"),
            ("c", "None [c] []"),
            ("a c", "Some([a]) [c] []"),
            ("1 c", "Some([1]) [c] []"),
            ("--workers in-place a", "Some([a]) [a] []"),
            ("--workers in-place --only-workers a", "None [a] []"),
            ("a b", "worker b is down"),
            ("a x", "no node named x"),
        ] {
            assert_eq!(plan(flags, &nodes), expected, "{flags}");
        }
        assert!(plan("--workers drain", &nodes[..3]).contains("only active worker"));
        assert_eq!(
            plan("--workers drain --force", &nodes[..2]),
            "Some([]) [a] []"
        );
    }

    /// A cluster with the workers `a` and `b`, which never finish a restart, and with a lock that
    /// cannot be renewed. `b` has `later_status` after the first list.
    async fn cluster(later_status: &'static str) -> TestTerminal {
        let was_listed = AtomicBool::new(false);
        TestTerminal::new(move |asked| {
            let mut answer = json!({
                "revision": 5, "index": 8, "applied_index": 8, "replayed": false,
                "tasks": [], "services": [],
            });
            let fields = match asked.line.split('?').next().unwrap() {
                "GET /v1/nodes" => {
                    let is_later = was_listed.swap(true, Ordering::Relaxed);
                    let status = if is_later { later_status } else { "ready" };
                    json!({ "nodes": [node("a", 7, "ready"), node("b", 8, status)] })
                }
                "GET /v1/nodes/a" => json!(node("a", 7, "ready")),
                "POST /v1/leases" => json!({ "id": 77, "ttl_ms": 60_000 }),
                "POST /v1/leases/77/keepalive" => {
                    let error = error::Error::new(Code::LeaseNotFound, "it has expired");
                    return (error.code.http_status(), json!(error).to_string());
                }
                _ => json!({}),
            };
            for (name, value) in fields.as_object().unwrap() {
                answer[name] = value.clone();
            }
            (200, answer.to_string())
        })
        .await
    }

    const DRAIN: &str = "cluster restart --workers drain --only-workers";

    #[tokio::test]
    async fn a_worker_that_has_become_the_only_one_is_not_drained() {
        let terminal = cluster("down").await;
        let run = terminal.run(DRAIN).await;
        assert!(run.err.contains("a is the only active worker"), "{run:?}");
        assert!(!terminal.request_lines().concat().contains("/drain"));
    }

    #[tokio::test]
    async fn a_drained_worker_is_activated_if_the_lock_is_lost() {
        let terminal = cluster("ready").await;
        let run = terminal.run(DRAIN).await;
        assert!(run.err.contains("its lock was lost"), "{run:?}");
        let last = terminal.request_lines().pop().unwrap();
        assert_eq!(last, "POST /v1/nodes/a/activate");
    }
}
