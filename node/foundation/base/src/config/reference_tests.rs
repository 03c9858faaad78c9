//! Keeps `docs/reference/settings.md` equal to the table of settings.
#![expect(
    clippy::disallowed_methods,
    reason = "the test reads and records a document of the repository"
)]

use super::keys::Kind;
use super::{KEYS, Sources, load};

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../../docs/reference/settings.md"
);

const HEAD: &str = "\
# Settings of a manager

<!-- Generated: SEAWORTHY_GOLDEN=1 cargo test -p base reference -->

A manager takes each setting from the first of these that has it:

1. a flag: `--set log.format=json`
2. a variable: `SEAWORTHY_LOG__FORMAT=json`, with two underscores for the dot
3. the TOML file of `--config`: `format = \"json\"` below `[log]`

`seaworthy config check` finds mistakes, and `seaworthy config show` prints each value with its
origin. A worker has only [flags](commands.md#seaworthy-worker-start).

| Setting | Value | Default | Meaning |
| --- | --- | --- | --- |
";

/// A file with only the required settings, so that all others have their defaults.
const SHORTEST_FILE: &str = "name = 'n1'\ndata_dir = 'n1'\nlisten = { http = 'a:1', peer = 'a:2' }";

fn page() -> String {
    let sources = Sources {
        file: Some(("node.toml".to_owned(), SHORTEST_FILE.to_owned())),
        ..Sources::default()
    };
    let mut page = HEAD.to_owned();
    for (key, (_, value, _)) in KEYS.iter().zip(load(&sources).unwrap().table()) {
        let kind = match key.kind {
            Kind::Text | Kind::Secret => "text".to_owned(),
            Kind::Number => "number".to_owned(),
            Kind::Flag => "`true`, `false`".to_owned(),
            Kind::Word(words) => format!("`{}`", words.join("`, `")),
            Kind::Members => "tables with `name`, `peer` and `http`".to_owned(),
        };
        let default = match value.as_str() {
            _ if key.required => "**required**".to_owned(),
            "-" | "" => String::new(),
            value => format!("`{value}`"),
        };
        page += &format!("| `{}` | {kind} | {default} | {} |\n", key.path, key.what);
    }
    page
}

#[test]
fn reference_of_settings_is_current() {
    let page = page();
    if std::env::var("SEAWORTHY_GOLDEN").is_ok() {
        std::fs::write(PAGE, &page).unwrap();
    }
    let recorded = std::fs::read_to_string(PAGE).unwrap();
    assert!(page == recorded, "run with SEAWORTHY_GOLDEN=1 to record");
}
