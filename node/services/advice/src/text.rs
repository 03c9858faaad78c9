//! A remedy in words, as keys of a Compose file, and as commands.

use crate::override_file::{CONSTRAINTS, HEALTH_TEST, Keys, PREFERENCES, list, yaml};
use crate::{Placement, Remedy, Rollout, State};
use serde_json::json;

#[derive(Clone, Debug, Default)]
pub struct Advice {
    pub title: String,
    pub why: String,
    /// For a running cluster. Capitals are placeholders.
    pub commands: Vec<String>,
    pub(crate) keys: Keys,
}

impl Remedy {
    /// `who` names the services or topics in a sentence. Commands use their full `names`.
    pub fn advice(&self, who: &str, names: &[String]) -> Advice {
        match self {
            Remedy::Placement(change) => placement(change, who, names),
            Remedy::Rollout(change) => rollout(change, who, names),
            Remedy::SeparateData => Advice::new(
                format!("The replicas of {who} have separate data"),
                "Requests are balanced over them, so one misses what another wrote. Save their \
                 data, and go back to one replica. If the application replicates its data itself, \
                 declare `x-state: replicated`; if that data does not matter, `x-state: none`.",
            ),
            Remedy::SingleReplica(State::Unknown) => Advice::new(
                format!("Check whether {who} can run twice, or accept the failover time"),
                "Nothing shows that this is safe. Only if the application keeps no data or \
                 sessions of its own and schedules no jobs, declare `x-state: none` (the label \
                 `seaworthy.state=none`), and rehearse again.",
            ),
            Remedy::SingleReplica(_) => Advice::new(
                format!("Accept the failover time of {who}"),
                "Do not scale it: each replica would have its own data.",
            ),
            Remedy::Tmpfs(paths) => Advice::new(
                format!("Give {who} a tmpfs, if it is only a cache"),
                "An anonymous volume, such as a VOLUME of its image, binds it to one machine. With \
                 a tmpfs it fails over, but is empty after every restart. If that is \
                 harmless, declare `x-state: cache`; if it holds queues or other data that you \
                 need, `x-state: local`.",
            )
            .key(
                "volumes",
                list(
                    paths
                        .iter()
                        .map(|path| format!("{{type: tmpfs, target: {}}}", json!(path))),
                ),
            ),
            Remedy::Backup => Advice::new(
                format!("Back up the volumes of {who}"),
                "A volume is lost with its disk. Set `x-backup`, and run \
                 `seaworthy backup schedule set --storage URL`.",
            )
            .key("x-backup", "true"),
            Remedy::BackupPath => Advice::new(
                format!("Move the data of {who} into a named volume, or back it up yourself"),
                "It is in a path of the worker, which backups leave out.",
            ),
            Remedy::Replicate => Advice::new(
                format!("Replicate the data of {who}, or accept its outage"),
                "Tasks wait for the machine of a local volume. `seaworthy apply \
                 --replicate-volumes` (experimental) keeps volumes on three machines, but not \
                 host paths. Scaling does not help: with `x-per-replica`, each task has separate \
                 data. Give services that replicate to each other the same `x-peer-group`.",
            ),
            Remedy::VolumeFailover => Advice::new(
                format!("Accept the failover time of {who}"),
                "Its volumes are replicated, so it restarts on another machine with a replica, if \
                 that meets its constraints and has capacity.",
            ),
            Remedy::Colocate { volume, machine } => Advice::new(
                format!("Move the volumes of {who} to {machine}"),
                "Each machine that has a volume of a stack can stop it, so keep them on one. \
                 A service is down while its volumes move.",
            )
            .run(&format!("volume move {volume} {machine}")),
            Remedy::MoveVolume => Advice::new(
                format!("Move a volume of {who} away from the others"),
                "The volumes of all replicas are on one machine, or in one zone.",
            )
            .run("volume move VOLUME NODE"),
            Remedy::Peer => Advice::new(
                format!("Check that the peers of {who} take over"),
                "Peers must run on different machines, and replicate their data to each other. If \
                 they do, accept the outage of each.",
            ),
            Remedy::SeparatePeer { volume, machine } => {
                let advice = Advice::new(
                    format!("Move {who} away from its peers"),
                    "Peers that share a machine fail together. Move one at a time.",
                );
                match volume {
                    Some(volume) => advice.run(&format!("volume move {volume} {machine}")),
                    None => advice.run_each("service rebalance", names, "--wait"),
                }
            }
            Remedy::Lease => Advice::new(
                format!("Accept the outage of {who}"),
                "Its lease ensures that it never runs twice. So it stops without the managers, and \
                 is replaced only when the lease has expired.",
            ),
            Remedy::Worker(rules) if rules.is_empty() => Advice::new(
                "Add a worker that does not fail with the others",
                "All workers are on one machine, or in one zone.",
            )
            .run("cluster invite"),
            Remedy::Worker(rules) => Advice::new(
                format!("Give {who} a second place to run"),
                &format!(
                    "All workers that meet `{}` fail together. Add or label another one, or widen \
                     the constraint.",
                    rules.join("` with `")
                ),
            ),
            Remedy::Room(amount) => Advice::new(
                format!("Keep room for the replacements of {who}"),
                &format!(
                    "After one failure, tasks that reserve up to {amount} find no room. Add that \
                     much where it does not fail with them, or lower \
                     `deploy.resources.reservations`."
                ),
            ),
            Remedy::Managers { has_zones } => Advice::new(
                format!(
                    "Run managers {}",
                    if *has_zones {
                        "in three zones"
                    } else {
                        "on three machines"
                    }
                ),
                "Quorum survives only if fewer than half of the voters fail together. Add a \
                 manager before you remove one.",
            )
            .run("cluster invite"),
            Remedy::TopicReplicas => Advice::new(
                format!("Keep three replicas of the records of {who}"),
                "A partition needs a majority of its replicas. With one or two, none may fail.",
            )
            .run_each("topic set", names, "--replicas 3"),
            Remedy::TopicRebalance => Advice::new(
                format!("Spread the partitions of {who} over three zones"),
                "One zone has the majority of the replicas of a partition.",
            )
            .run("broker rebalance"),
            Remedy::FloatingIp => Advice::new(
                "Give the cluster a floating IP, unless it is behind a load balancer",
                "Clients that use the address of one machine lose every service with it.",
            )
            .run("floating-ip add ADDRESS"),
        }
    }
}

impl Advice {
    /// Lines for each of the services in its Compose file.
    pub fn compose(&self) -> Vec<String> {
        yaml(&self.keys)
    }

    /// As one paragraph. For a service of a stack, it ends with the keys.
    pub fn paragraph(&self, is_stack: bool) -> String {
        let mut text = format!("{}. {}", self.title, self.why);
        if is_stack && !self.keys.is_empty() {
            let keys = self
                .keys
                .iter()
                .map(|(path, value)| format!("`{path}: {value}`"));
            text += &format!(" In the Compose file: {}.", Vec::from_iter(keys).join(", "));
        }
        text
    }

    /// As [`Advice::paragraph`], with the commands, for those that have not been verified.
    pub fn paragraph_with_commands(&self, is_stack: bool) -> String {
        let mut text = self.paragraph(is_stack);
        if !self.commands.is_empty() {
            text += &format!(" Use `{}`.", self.commands.join("`, then `"));
        }
        text
    }

    fn new(title: impl Into<String>, why: &str) -> Self {
        Advice {
            title: title.into(),
            why: why.to_owned(),
            ..Advice::default()
        }
    }

    fn key(mut self, path: &'static str, value: impl Into<String>) -> Self {
        self.keys.insert(path, value.into().replace('$', "$$"));
        self
    }

    fn run(mut self, command: &str) -> Self {
        self.commands.push(format!("seaworthy {command}"));
        self
    }

    fn run_each(self, command: &str, names: &[String], flags: &str) -> Self {
        names.iter().fold(self, |advice, name| {
            advice.run(&format!("{command} {name} {flags}"))
        })
    }
}

fn placement(change: &Placement, who: &str, names: &[String]) -> Advice {
    let Placement {
        needs_second,
        spread,
        dropped,
        kept,
    } = change;
    let mut advice = if !dropped.is_empty() {
        let why = format!(
            "`{}` keeps all its tasks in one place. Remove it, if they can run elsewhere.",
            dropped.join("` with `")
        );
        Advice::new(format!("Let {who} run on more machines"), &why)
            .key(CONSTRAINTS, json!(kept).to_string())
    } else if *needs_second {
        let why = "A second replica of a stateless service takes the requests during a failover.";
        Advice::new(format!("Run two replicas of {who}"), why)
    } else {
        let why = "All replicas are on one machine, or in one zone.";
        Advice::new(format!("Spread the replicas of {who}"), why)
    };
    let mut flags = Vec::new();
    if *needs_second {
        advice = advice.key("deploy.replicas", "2");
        if dropped.is_empty() && spread.is_empty() {
            return advice.run_each("service scale", names, "2 --wait");
        }
        flags.push("--replicas 2".to_owned());
    }
    for rule in dropped {
        flags.push(format!(
            "--constraint-rm {}",
            quoted(&rule.replace(' ', ""))
        ));
    }
    if !spread.is_empty() {
        let labels = spread
            .iter()
            .map(|label| json!(format!("node.labels.{label}")));
        advice = advice.key(
            PREFERENCES,
            list(labels.map(|label| format!("{{spread: {label}}}"))),
        );
        flags.extend(
            spread
                .iter()
                .map(|label| format!("--spread {}", quoted(label))),
        );
    }
    if !flags.is_empty() {
        advice = advice.run_each("service update", names, &(flags.join(" ") + " --wait"));
    }
    // In a rollout, an old task may keep its replacement from the best worker.
    advice.run_each("service rebalance", names, "--wait")
}

fn rollout(change: &Rollout, who: &str, names: &[String]) -> Advice {
    let (mut advice, mut flags, mut why) = (Advice::default(), Vec::new(), Vec::new());
    if change.needs_check {
        why.push("Without a health check, here or in the image, a broken version counts as good.");
        advice = advice.key(HEALTH_TEST, "COMMAND  # fails unless it serves");
        flags.push("--health-cmd COMMAND");
    }
    if change.needs_start_first {
        why.push("An old task stops before the new one works.");
        advice = advice.key("deploy.update_config.order", "start-first");
        flags.push("--update-order start-first --update-surge 1 --update-unavailable 0");
    }
    if change.needs_rollback {
        why.push("A failed rollout is not undone.");
        advice = advice.key("deploy.update_config.failure_action", "rollback");
        flags.push("--update-on-failure rollback");
    }
    advice.title = if change.stops_first {
        why.push("The old task stops first, so the service is down until the rollback.");
        format!("Stop bad rollouts of {who} sooner")
    } else {
        format!("Guard the rollouts of {who}")
    };
    advice.why = why.join(" ");
    advice.run_each("service update", names, &flags.join(" "))
}

/// Whoever may edit a service chooses its labels, and an administrator pastes them into a shell.
fn quoted(word: &str) -> String {
    if word
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "-_./=".contains(letter))
    {
        return word.to_owned();
    }
    format!(
        "'{}'",
        word.replace(char::is_control, "").replace('\'', "'\\''")
    )
}
