//! Keeps `docs/reference/commands.md` equal to the help of the commands.
#![expect(
    clippy::disallowed_methods,
    reason = "the test reads and records a document of the repository"
)]

use clap::Command;

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../docs/reference/commands.md"
);

const HEAD: &str = "\
# Commands

<!-- Generated: SEAWORTHY_GOLDEN=1 cargo test -p cli reference -->

The help of every command. The global options of the first one apply to all.
";

/// Adds the help of a command and of its subcommands. `words` are what a user types for it.
fn add(page: &mut String, command: &mut Command, words: &[&str]) {
    // The whole description, with the options in their compact form.
    let mut shown = match command.get_long_about() {
        Some(whole) => command.clone().about(whole.clone()),
        None => command.clone(),
    };
    let mut help = shown.render_help().to_string();
    if words.len() > 1 {
        help = without_common_options(&help);
    }
    let level = if words.len() > 2 { "###" } else { "##" };
    let (title, help) = (words.join(" "), help.trim_end());
    *page += &format!("\n{level} {title}\n\n```text\n{help}\n```\n");
    for below in command.get_subcommands_mut() {
        let name = below.get_name().to_owned();
        if name != "help" && !below.is_hide_set() {
            add(page, below, &[words, &[name.as_str()]].concat());
        }
    }
}

/// Leaves out the options that every command has.
fn without_common_options(help: &str) -> String {
    let mut lines: Vec<&str> = help.lines().collect();
    lines.retain(|line| !line.starts_with("  -h, --help"));
    let help = lines.join("\n");
    let mut sections: Vec<&str> = help.split("\n\n").collect();
    sections.retain(|section| *section != "Options:" && !section.starts_with("Global options:"));
    sections.join("\n\n")
}

#[test]
fn reference_of_commands_is_current() {
    let mut root = crate::help::grouped();
    root.build();
    let mut page = HEAD.to_owned();
    add(&mut page, &mut root, &["seaworthy"]);
    if std::env::var("SEAWORTHY_GOLDEN").is_ok() {
        std::fs::write(PAGE, &page).unwrap();
    }
    let recorded = std::fs::read_to_string(PAGE).unwrap();
    assert!(page == recorded, "run with SEAWORTHY_GOLDEN=1 to record");
}
