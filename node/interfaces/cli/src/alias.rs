//! Commands of runbooks that were written for earlier products: aliases, and answers for commands
//! that do not exist here.
//!
//! An alias is expanded before clap parses the line. Only the first words are compared, so a key
//! named `raft` is safe. An answer is only given if clap does not know the command or the flag.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Aliases and the commands that they stand for.
pub const ALIASES: &[(&[&str], &[&str])] = &[
    (
        &["cluster", "join-token", "worker"],
        &["cluster", "token", "create"],
    ),
    (
        &["cluster", "join-token", "manager"],
        &["cluster", "token", "create", "--role", "manager"],
    ),
    (&["cluster", "status"], &["cluster", "info"]),
    (&["cluster", "verify-consistency"], &["cluster", "verify"]),
    (&["cluster", "health-score"], &["cluster", "health"]),
    (&["cluster", "check-partition"], &["cluster", "partitions"]),
    (&["site", "set-readonly"], &["cluster", "read-only", "on"]),
    (&["service", "dependency-map"], &["service", "traffic"]),
    (&["service", "find-root-failure"], &["service", "traffic"]),
    (&["error-budget", "status"], &["service", "traffic"]),
    (&["degradation"], &["cluster", "degradation"]),
    (&["ps"], &["service", "ps"]),
    (&["logs"], &["service", "logs"]),
    (&["up"], &["apply"]),
    (&["exec"], &["service", "exec"]),
    (&["run"], &["service", "run"]),
    (&["cp"], &["service", "cp"]),
    (&["port-forward"], &["service", "port-forward"]),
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
pub const COMMAND_HINTS: &[(&[&str], &str)] = &[
    (
        &["cluster", "init"],
        "`seaworthy init`; or with a configuration file: seaworthy server --config node.toml",
    ),
    (
        &["manager", "join"],
        "start the manager with a token: seaworthy server --config node.toml --join --token-file FILE",
    ),
    (
        &["cluster", "scale"],
        "start another manager with a token: seaworthy cluster token create --role manager",
    ),
    (
        &["node", "restart"],
        "seaworthy cluster restart NAME; a worker's tasks keep running",
    ),
    (
        &["node", "replace"],
        "start the new machine with a token, then remove the old one: seaworthy cluster members remove NAME, or seaworthy node rm NAME",
    ),
    (
        &["node", "fence"],
        "no fencing is needed: a manager without quorum accepts no writes, and a volume never \
         gets a writer on a second worker",
    ),
    (
        &["node", "rejoin"],
        "a manager rejoins automatically and repairs its log; with an empty data directory it \
         copies the state",
    ),
    (&["node", "is-healthy"], "seaworthy cluster health"),
    (
        &["raft", "log", "compact"],
        "the log is trimmed after each snapshot: seaworthy cluster snapshot; to discard old revisions of keys: seaworthy kv compact",
    ),
    (
        &["partition"],
        "`seaworthy cluster partitions` shows the sides; only the side with quorum accepts writes",
    ),
    (
        &["stack", "deploy"],
        "seaworthy apply -f compose.yaml --name STACK",
    ),
    (&["stack", "services"], "seaworthy stack ps STACK"),
    (
        &["compose"],
        "seaworthy apply -f compose.yaml; then see `seaworthy stack --help`",
    ),
    (&["down"], "seaworthy stack rm STACK; its volumes stay"),
    (&["restart"], "seaworthy service restart NAME"),
    (&["stop"], "seaworthy service scale NAME 0"),
    (&["service", "stop"], "seaworthy service scale NAME 0"),
    (&["service", "start"], "seaworthy service scale NAME 1"),
    (&["stats"], "seaworthy top"),
    (
        &["swarm"],
        "`seaworthy init` on the first machine prints the command for the others",
    ),
    (&["deploy", "rollback"], "seaworthy service rollback NAME"),
    (
        &["metrics"],
        "each node serves them at /metrics; the package has dashboards and alerts for Prometheus",
    ),
    (
        &["alerts"],
        "the package has alert rules for Prometheus (alerts.yaml); `seaworthy cluster health` \
         shows current problems",
    ),
    (
        &["capacity"],
        "`seaworthy cluster health` estimates when disks will be full, `seaworthy node ls` \
         shows reserved CPU and memory",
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
    (
        &["cluster", "join"],
        "`seaworthy join`, as `seaworthy cluster invite` prints it on a manager",
    ),
    (
        &["node", "resize"],
        "change --cpu and --memory in /etc/seaworthy/worker.env, then run `systemctl restart seaworthy-worker`: its tasks keep running",
    ),
    (
        &["circuit-breaker"],
        "`seaworthy service traffic NAME` shows which tasks the workers avoid. To make open breakers half-open: seaworthy service traffic reset NAME, or --all",
    ),
    (
        &["rate-limit"],
        "seaworthy service update NAME --connection-rate 100 --connection-burst 200; `seaworthy service traffic NAME` shows what was refused",
    ),
    (
        &["bulkhead"],
        "each service has its own limit: seaworthy service update NAME --connections-max 100; `seaworthy service traffic NAME` shows the connections",
    ),
    (
        &["load-shed"],
        "a service sheds low-priority requests first: seaworthy service update NAME \
         --connections-max 100 --shed-threshold 80",
    ),
    (
        &["traffic"],
        "each service has its own share: `seaworthy service traffic set NAME --percent 10`, `seaworthy service traffic stop NAME`, `seaworthy service traffic resume NAME --gradual`; for its priority: seaworthy service update NAME --class critical",
    ),
    (
        &["memory", "profile"],
        "`seaworthy top` shows the memory of tasks; `seaworthy cluster diagnose DIR` saves that of managers. There is no profile of the heap",
    ),
    (&["site", "promote"], "seaworthy site failover --to CONTEXT"),
    (
        &["site", "activate"],
        "a restored cluster works when it starts; to give it the old workers: seaworthy backup adopt; for a standby: seaworthy site failover --to CONTEXT",
    ),
    (
        &["site", "prepare"],
        "a restore needs only an empty data directory: seaworthy backup restore --config node.toml; to make a standby: seaworthy site pair --primary CONTEXT --standby CONTEXT",
    ),
    (
        &["site", "verify"],
        "`seaworthy site status` and `seaworthy cluster health`, each with --context CONTEXT",
    ),
    (
        &["dns"],
        "Seaworthy changes no DNS records; a load balancer finds the primary site by GET /health/primary",
    ),
    (
        &["data", "verify"],
        "`seaworthy cluster verify` reports managers whose data differs; `seaworthy backup verify` checks a backup",
    ),
    (
        &["test", "run"],
        "`seaworthy backup drill` restores a backup to a temporary cluster, checks it, and removes it; `seaworthy site drill --check PROGRAM` does so with a standby",
    ),
];

/// Flags that do not exist here, each with the first words of its command, and what to do instead.
const FLAG_ANSWERS: &[(&[&str], &str, &str)] = &[
    (
        &["service", "logs"],
        "--service",
        "seaworthy service logs NAME --follow",
    ),
    (
        &["apply"],
        "-d",
        "omit it: services always run in the background",
    ),
    (
        &["apply"],
        "--detach",
        "omit it: services always run in the background",
    ),
    (&[], "--manager", "--endpoints http://HOST:PORT"),
    (&[], "--format", "--output json, and jq to select fields"),
    (
        &["--config"],
        "--config",
        "`seaworthy server --config FILE`, or `seaworthy config check --config FILE`",
    ),
    (
        &[],
        "--validate-config",
        "seaworthy config check --config FILE",
    ),
    (
        &["cluster", "recover"],
        "--force",
        "stop all managers, then: seaworthy cluster recover DIR --config new.toml; without \
         --yes it only shows what may be lost",
    ),
    (
        &["cluster", "info"],
        "--node",
        "`seaworthy cluster info` lists all managers; to ask one of them, add --endpoints http://HOST:PORT",
    ),
    (
        &["cluster", "health"],
        "--node",
        "`seaworthy cluster health` asks all managers",
    ),
    (
        &["cluster", "health"],
        "--strict",
        "`seaworthy cluster health` exits with code 7 if any manager is not healthy",
    ),
    (
        &["cluster", "read-only"],
        "--site",
        "seaworthy cluster read-only on --context CONTEXT",
    ),
    (
        &["cluster", "degradation"],
        "--level",
        "seaworthy cluster degradation set LEVEL",
    ),
    (
        &["node"],
        "--unhealthy",
        "`seaworthy cluster health` lists unhealthy nodes",
    ),
    (&["node", "drain"], "--node", "seaworthy node drain NAME"),
    (
        &["backup"],
        "--type",
        "every backup is a full backup: omit the flag",
    ),
    (
        &["backup"],
        "--limit",
        "`seaworthy backup ls` lists all backups; without a name, `seaworthy backup restore` takes the newest",
    ),
    (
        &["backup"],
        "--id",
        "give the name of the backup: seaworthy backup restore NAME --config node.toml, or seaworthy backup verify NAME",
    ),
];

/// The message for a command line that clap has refused, if a runbook has its command or flag.
pub fn answer(args: &[String], error: &clap::Error) -> Option<String> {
    let typed = args.get(1..)?;
    let fits = |words: &[&str]| typed.len() >= words.len() && typed.iter().zip(words).all(same);
    match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::InvalidSubcommand, _) => {
            let (_, answer) = COMMAND_HINTS.iter().find(|(words, _)| fits(words))?;
            Some(format!("there is no such command. Instead: {answer}\n"))
        }
        (ErrorKind::UnknownArgument, Some(ContextValue::String(unknown))) => {
            let mut answers = FLAG_ANSWERS.iter();
            let (_, flag, answer) =
                answers.find(|(words, flag, _)| flag == unknown && fits(words))?;
            Some(format!("there is no flag {flag} here. Instead: {answer}\n"))
        }
        _ => None,
    }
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
        for (typed, _) in COMMAND_HINTS {
            assert!(!exists(typed), "{typed:?} exists");
        }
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
    fn key_is_a_hidden_alias_of_api_key() {
        let root = crate::args::Cli::command();
        let command = root.find_subcommand("key").unwrap();
        assert_eq!(command.get_name(), "api-key");
        assert_eq!(command.get_visible_aliases().count(), 0);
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
