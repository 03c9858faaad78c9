//! A small parser for the commands that run as daemons.
//!
//! The heap that clap uses for parsing stays with the process: a quarter of a mebibyte for the
//! grammar of all commands. `server` and `worker` are therefore parsed with a grammar of their own.
//! Whatever that rejects, such as `--help` or an invalid flag, goes to the full grammar.

use crate::args::{Cli, Command, Global};
use crate::daemons::args::Server;
use crate::daemons::worker::Worker;
use clap::{Parser, Subcommand};

/// The full command line, reduced to the daemon commands.
#[derive(Parser)]
struct DaemonArgs {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: DaemonCommand,
}

/// The daemon commands, as in [`Command`].
#[derive(Subcommand)]
enum DaemonCommand {
    Server(Box<Server>),
    #[command(subcommand)]
    Worker(Worker),
}

/// Parses `args` (the program's name first) if they start a daemon.
pub(crate) fn parse(args: &[String]) -> Option<Cli> {
    if !matches!(args.get(1)?.as_str(), "server" | "worker") {
        return None;
    }
    let DaemonArgs { global, command } = DaemonArgs::try_parse_from(args).ok()?;
    let command = match command {
        DaemonCommand::Server(settings) => Command::Server(*settings),
        DaemonCommand::Worker(worker) => Command::Worker(worker),
    };
    Some(Cli { global, command })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn daemon_commands_parse_as_with_the_full_grammar() {
        let lines = [
            "seaworthy server",
            "seaworthy server --config a.toml --set log.format=json --validate --output json",
            "seaworthy server --name n0 --data-dir d --http a:1 --peer a:2 --member n0=a:2/a:1 --member n1=b:2/b:1 --join",
            "seaworthy worker start --join http://a:1,http://b:1 --token T --name w1 --data-dir d --listen a:9 --cpu 2",
            "seaworthy worker --timeout 1s start --join a:1 --name w1 --data-dir d --listen a:9 --label zone=north --stop-tasks",
        ];
        for line in lines {
            let read = parse(&words(line)).map(|cli| format!("{cli:?}"));
            let whole = Cli::try_parse_from(words(line)).map(|cli| format!("{cli:?}"));
            assert_eq!(read, Some(whole.unwrap()), "{line}");
        }
    }

    #[test]
    fn other_command_lines_go_to_the_full_grammar() {
        let lines = [
            "seaworthy",
            "seaworthy kv get a",
            "seaworthy --output json server",
            "seaworthy server --help",
            "seaworthy server help",
            "seaworthy server --nmae n0",
            "seaworthy worker",
            "seaworthy worker start --name w1",
            "seaworthy worker list",
            "seaworthy server --version",
        ];
        for line in lines {
            assert!(parse(&words(line)).is_none(), "{line}");
        }
    }
}
