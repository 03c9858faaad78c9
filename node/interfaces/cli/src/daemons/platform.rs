//! The commands that the macOS build refuses: they run a node, or read the files of one.

use crate::Error;
use crate::args::Command;
use crate::backups::args::Backup;
use crate::cluster::args::Cluster;
use crate::sites::args::Site;

/// The error of these commands on macOS.
pub fn linux_required() -> Error {
    Error::usage(
        "this command needs Linux: the macOS build is only a client, without the node",
        "run it on a machine of the cluster, in a Linux VM, or in the dev container \
         (.devcontainer/README.md in the source)",
    )
}

/// Checked before a command starts, because some first read settings or download a backup.
pub(crate) fn needs_linux(command: &Command) -> bool {
    matches!(
        command,
        Command::Dev(_)
            | Command::Init(_)
            | Command::Join(_)
            | Command::Leave(_)
            | Command::Server(_)
            | Command::Worker(_)
            | Command::Debug(_)
            | Command::Backup(Backup::Restore { .. } | Backup::Drill { .. })
            | Command::Cluster(Cluster::Recover(_))
            | Command::Site(Site::Drill(_) | Site::Witness { .. })
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;
    use clap::Parser;

    #[test]
    fn only_commands_of_a_node_need_linux() {
        let needs_linux = |line: &str| {
            let words = ["seaworthy"].into_iter().chain(line.split(' '));
            needs_linux(&Cli::try_parse_from(words).unwrap().command)
        };
        for line in ["dev", "init", "join", "server", "backup drill --storage /b"] {
            assert!(needs_linux(line), "{line}");
        }
        for line in ["kv get dev", "config keys", "backup create --storage /b"] {
            assert!(!needs_linux(line), "{line}");
        }
    }
}
