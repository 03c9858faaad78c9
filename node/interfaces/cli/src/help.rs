//! What the help shows first: commands in groups, and the flags of daily use.

use crate::args::Cli;
use clap::{Command, CommandFactory};

/// Each command is in one group, or in [`ADVANCED`].
const GROUPS: [(&str, &str); 4] = [
    (
        "Run applications",
        "apply stack service top events volume image secret",
    ),
    ("Set up machines", "init join leave floating-ip dev"),
    (
        "Operate the cluster",
        "node cluster backup webhook api-key context",
    ),
    ("Keys and streams", "kv topic group"),
];
const ADVANCED: &str =
    "server worker config site feature lease broker quota bench debug completion man version";

/// Commands with many flags, and the flags that `-h` shows. `--help` shows all.
const DAILY_FLAGS: [(&str, &str, &str); 3] = [
    ("service", "create", SERVICE_FLAGS),
    ("service", "update", SERVICE_FLAGS),
    (
        "worker",
        "start",
        "join token token-file name data-dir listen advertise label cpu memory",
    ),
];
const SERVICE_FLAGS: &str = "wait image replicas mode env env-rm publish route volume secret \
                             constraint limit-cpu limit-memory health-http health-cmd user";

/// The first page: its commands are in groups, for which clap has no setting.
pub(crate) fn grouped() -> Command {
    let root = Cli::command();
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        text += &format!("\n{title}:\n");
        for command in names
            .split(' ')
            .filter_map(|name| root.find_subcommand(name))
        {
            let about = command.get_about().unwrap_or_default();
            text += &format!("  {:<13}{about}\n", command.get_name());
        }
    }
    text += &format!("\nAdvanced (see `seaworthy COMMAND --help`):\n  {ADVANCED}\n");
    root.help_template(text + "\nOptions:\n{options}{after-help}")
}

/// The grammar that parses command lines, with a short help that leaves out advanced flags.
pub(crate) fn command() -> Command {
    let mut root = grouped();
    for (noun, verb, daily) in DAILY_FLAGS {
        let noun = root.find_subcommand_mut(noun);
        let verb = noun.and_then(|noun| noun.find_subcommand_mut(verb));
        let verb = verb.expect("a test checks the table");
        *verb = std::mem::take(verb).mut_args(|flag| {
            let is_daily = |long: &str| daily.split(' ').any(|name| name == long);
            let is_advanced = !flag.get_long().is_none_or(is_daily);
            flag.hide_short_help(is_advanced)
        });
    }
    root
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let lists = GROUPS.iter().map(|(_, names)| *names).chain([ADVANCED]);
        let mut listed = Vec::from_iter(lists.flat_map(|names| names.split(' ')));
        let root = Cli::command();
        let mut all = Vec::from_iter(root.get_subcommands().map(Command::get_name));
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
    }

    #[test]
    fn only_the_long_help_has_advanced_flags() {
        for (noun, verb, daily) in DAILY_FLAGS {
            let [short, long] = ["-h", "--help"].map(|flag| {
                let parsed = command().try_get_matches_from(["seaworthy", noun, verb, flag]);
                parsed.unwrap_err().to_string()
            });
            for flag in daily.split(' ') {
                assert!(short.contains(&format!("--{flag}")), "{flag}: {short}");
            }
            assert!(long.contains("--registry-") && !short.contains("--registry-"));
        }
    }
}
