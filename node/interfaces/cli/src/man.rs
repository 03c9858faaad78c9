//! `man`: one manual page for each command, from the same definition as `--help`.

use crate::args::Cli;
use clap::CommandFactory;
use clap::builder::Resettable;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use std::io;

/// File name and text of every manual page, such as `seaworthy-kv-put.1`.
pub(crate) fn pages() -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut pages = Vec::new();
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    add(&root, &mut pages)?;
    Ok(pages)
}

/// Adds the pages of a command and of its subcommands.
fn add(command: &clap::Command, pages: &mut Vec<(String, Vec<u8>)>) -> io::Result<()> {
    // The examples are written here: `Man` would join their lines.
    let examples = command.get_after_help().map(ToString::to_string);
    let page = Man::new(command.clone().after_help(Resettable::Reset))
        .source(concat!("seaworthy ", env!("CARGO_PKG_VERSION")))
        .manual("Seaworthy");
    let mut text = Vec::new();
    page.render(&mut text)?;
    if let Some(examples) = examples {
        let mut roff = Roff::new();
        roff.control("SH", ["EXAMPLES AND NOTES"])
            .control("nf", [])
            .text([roman(examples)]);
        text.extend(roff.to_roff().into_bytes());
    }
    pages.push((page.get_filename(), text));
    for below in command.get_subcommands() {
        if !below.is_hide_set() {
            add(below, pages)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_command_has_a_page_with_its_examples() {
        let pages = super::pages().unwrap();
        let page = |name: &str| {
            let found = pages.iter().find(|(file, _)| file == name);
            String::from_utf8(found.unwrap().1.clone()).unwrap()
        };
        assert!(page("seaworthy.1").contains("seaworthy\\-service(1)"));
        let is_hidden = |file: &str| file == "seaworthy-service-apply.1";
        assert!(!pages.iter().any(|(file, _)| is_hidden(file)));
        let put = page("seaworthy-kv-put.1");
        assert!(
            put.contains("\n  seaworthy kv put config/mode fast\n"),
            "{put}"
        );
        assert!(put.contains("\\-\\-if\\-absent"), "{put}");
    }
}
