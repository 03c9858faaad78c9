//! Commands of runbooks that were written for earlier products: aliases, and answers for commands
//! that do not exist here.
//!
//! An alias is expanded before clap parses the line. Only the first words are compared, so a key
//! named `raft` is safe. An answer is only given if clap does not know the command.

/// Aliases and the commands that they stand for.
pub const ALIASES: &[(&[&str], &[&str])] = &[
    (&["cluster", "join"], &["cluster", "members", "add"]),
    (
        &["cluster", "join-token", "worker"],
        &["cluster", "token", "create"],
    ),
    (
        &["cluster", "join-token", "manager"],
        &["cluster", "token", "create", "--role", "manager"],
    ),
    (&["cluster", "status"], &["cluster", "info"]),
    (&["cluster", "verify"], &["cluster", "health"]),
    (&["cluster", "health-score"], &["cluster", "health"]),
    (&["cluster", "check-partition"], &["cluster", "health"]),
    (&["site", "set-readonly"], &["cluster", "read-only", "on"]),
    (&["node", "demote"], &["cluster", "members", "demote"]),
    (&["node", "promote"], &["cluster", "members", "promote"]),
    (&["exec"], &["service", "exec"]),
    (&["raft", "status"], &["cluster", "info"]),
    (&["raft", "leader"], &["cluster", "info"]),
    (&["raft", "quorum-status"], &["cluster", "health"]),
    (&["raft", "snapshot", "create"], &["cluster", "snapshot"]),
    (&["health", "verify"], &["cluster", "health"]),
    (&["snapshot", "create"], &["cluster", "snapshot"]),
    (&["kv", "ls"], &["kv", "range"]),
    (&["kv", "list"], &["kv", "range"]),
    (&["kv", "del"], &["kv", "delete"]),
];

/// First words of commands that do not exist here, and what to do instead.
pub const ANSWERS: &[(&[&str], &str)] = &[
    (
        &["cluster", "init"],
        "a manager creates the cluster when it starts: seaworthy server --config node.toml",
    ),
    (
        &["manager", "join"],
        "start the manager with a token: seaworthy server --join ADDRESS --token-file FILE",
    ),
    (
        &["cluster", "scale"],
        "start another manager with a token: seaworthy cluster token create --role manager",
    ),
    (
        &["cluster", "verify-consistency"],
        "managers compare the hash of their state all the time, and `seaworthy cluster health` reports a difference",
    ),
    (
        &["node", "restart"],
        "restart managers one at a time with `seaworthy cluster restart`; a worker keeps its tasks while `systemctl restart seaworthy-worker` runs",
    ),
    (
        &["node", "replace"],
        "start the new machine with a token, then remove the old one: seaworthy cluster members remove NAME, or seaworthy node rm NAME",
    ),
    (
        &["node", "fence"],
        "nothing has to be fenced: a manager without a majority accepts no writes, and a worker without a lease stops its single-writer tasks",
    ),
    (
        &["node", "rejoin"],
        "a manager rejoins by itself and repairs its log; with an empty data directory it copies the state",
    ),
    (&["node", "is-healthy"], "seaworthy cluster health"),
    (
        &["raft", "log", "compact"],
        "the log is trimmed after each snapshot: seaworthy cluster snapshot; to discard old revisions of keys: seaworthy kv compact",
    ),
    (
        &["partition"],
        "`seaworthy cluster health` shows which managers respond; only the side with a majority accepts writes",
    ),
    (&["logs"], "seaworthy service logs NAME --follow"),
    (&["deploy", "rollback"], "seaworthy service rollback NAME"),
    (
        &["metrics"],
        "each node serves them at /metrics; the package has dashboards and alerts for Prometheus",
    ),
    (
        &["alerts"],
        "the package has alert rules for Prometheus (alerts.yaml); `seaworthy cluster health` shows present problems",
    ),
    (
        &["capacity"],
        "`seaworthy cluster health` estimates when disks will be full, `seaworthy node ls` shows used processors and memory",
    ),
    (&["resource", "status"], "seaworthy node ls"),
    (
        &["wal", "replay"],
        "seaworthy backup restore --to-time TIME applies the archived log after a backup",
    ),
    (
        &["test-env"],
        "seaworthy backup drill restores a backup to a temporary cluster, checks it, and removes it",
    ),
    (
        &["replication"],
        "`seaworthy cluster members` shows how far each manager is behind, `seaworthy site status` a standby site",
    ),
];

/// What to do instead of a command that does not exist.
pub fn answer(args: &[String]) -> Option<&'static str> {
    let typed = args.get(1..)?;
    let fits = |words: &&[&str]| typed.len() >= words.len() && typed.iter().zip(*words).all(same);
    let found = ANSWERS.iter().find(|(words, _)| fits(words));
    found.map(|(_, answer)| *answer)
}

/// `args` (the program's name first) with a leading alias replaced.
pub fn expand(args: Vec<String>) -> Vec<String> {
    let found = ALIASES
        .iter()
        .find(|(typed, _)| args.len() > typed.len() && args[1..].iter().zip(*typed).all(same));
    let Some((typed, meant)) = found else {
        return args;
    };
    let mut line: Vec<String> = args[..1].to_vec();
    line.extend(meant.iter().map(|word| (*word).to_owned()));
    line.extend_from_slice(&args[1 + typed.len()..]);
    line
}

fn same((given, typed): (&String, &&str)) -> bool {
    given == typed
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    /// Every command that an alias stands for exists, and no answer hides a command.
    #[test]
    fn aliases_lead_to_commands_and_answers_to_none() {
        let exists = |words: &[&str]| {
            let mut command = crate::args::Cli::command();
            let mut found = true;
            for word in words.iter().take_while(|word| !word.starts_with("--")) {
                let Some(next) = command.find_subcommand(word) else {
                    found = !command.has_subcommands();
                    break;
                };
                command = next.clone();
            }
            found
        };
        for (typed, meant) in ALIASES {
            assert!(exists(meant), "{typed:?}: {meant:?}");
        }
        for (typed, _) in ANSWERS {
            assert!(!exists(typed), "{typed:?} exists");
        }
        let answered = answer(&words("seaworthy node fence --force n1"));
        assert!(answered.unwrap().contains("without a majority"));
        assert_eq!(answer(&words("seaworthy node")), None);
    }

    #[test]
    fn every_noun_accepts_all_spellings_of_a_verb() {
        let verbs: [&[&str]; 2] = [&["ls", "list"], &["rm", "remove", "delete"]];
        let root = crate::args::Cli::command();
        let mut commands = vec![&root];
        while let Some(command) = commands.pop() {
            let has = |verb: &&str| command.find_subcommand(*verb).is_some();
            for spellings in verbs {
                let (any, all) = (spellings.iter().any(has), spellings.iter().all(has));
                assert_eq!(any, all, "{}: {spellings:?}", command.get_name());
            }
            commands.extend(command.get_subcommands());
        }
    }

    #[test]
    fn aliases_are_expanded_only_at_the_front() {
        let table = [
            (
                "seaworthy raft status --output json",
                "seaworthy cluster info --output json",
            ),
            (
                "seaworthy cluster join-token worker --ttl 1h",
                "seaworthy cluster token create --ttl 1h",
            ),
            ("seaworthy kv get raft", "seaworthy kv get raft"),
            ("seaworthy raft", "seaworthy raft"),
            ("seaworthy", "seaworthy"),
        ];
        for (typed, meant) in table {
            assert_eq!(expand(words(typed)), words(meant));
        }
    }
}
