//! Loads a configuration: flags override environment variables, which override the file, which
//! overrides the defaults.
//!
//! The origin of each value is recorded. An unknown key is an error with its line and the most
//! similar known key; all such errors are reported together. The caller reads the file and the
//! environment.

use super::check::Finding;
use super::keys::{self, Key, Kind};
use super::{COMMAND_LINE_VARIABLES, Config, KEYS};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt;
use toml::de::{DeTable, DeValue};
use toml::{Spanned, Value};

/// Inputs of [`load`].
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// Name and text of the file.
    pub file: Option<(String, String)>,
    /// The process environment; only `SEAWORTHY_*` is used.
    pub variables: BTreeMap<String, String>,
    /// Flag as written, key and value; later ones override earlier ones.
    pub flags: Vec<(String, String, String)>,
}

/// Origin of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Default,
    File {
        /// Line, from 1.
        line: usize,
    },
    Variable(String),
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => out.write_str("default"),
            Origin::File { line } => write!(out, "file, line {line}"),
            Origin::Variable(name) | Origin::Flag(name) => out.write_str(name),
        }
    }
}

/// A configuration with the origin of each value.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub config: Config,
    /// Origins of all values that are not defaults.
    origins: BTreeMap<String, Origin>,
}

impl Loaded {
    pub fn origin(&self, path: &str) -> Origin {
        self.origins.get(path).cloned().unwrap_or(Origin::Default)
    }

    /// Every key with its value (`-` when unset) and origin.
    pub fn table(&self) -> Vec<(&'static str, String, Origin)> {
        let values = Value::try_from(&self.config).expect("a configuration is plain data");
        KEYS.iter()
            .map(|key| {
                let value = value_at(&values, key.path);
                let text = match key.kind {
                    Kind::Secret if value.is_some() => "(hidden)".to_owned(),
                    _ => format_value(value),
                };
                (key.path, text, self.origin(key.path))
            })
            .collect()
    }
}

/// Merges `sources`; returns all errors together. [`Config::validate`] checks the result.
pub fn load(sources: &Sources) -> Result<Loaded, Vec<Finding>> {
    let mut loading = Loader::default();
    if let Some((name, text)) = &sources.file {
        loading.file(name, text);
    }
    for (name, text) in &sources.variables {
        loading.variable(name, text);
    }
    for (flag, path, text) in &sources.flags {
        loading.flag(flag, path, text);
    }
    loading.finish(sources.file.is_some())
}

/// State of [`load`].
#[derive(Default)]
struct Loader {
    values: toml::Table,
    origins: BTreeMap<String, Origin>,
    /// Errors so far.
    errors: Vec<Finding>,
    /// True if the file is not TOML.
    unreadable: bool,
}

impl Loader {
    fn file(&mut self, name: &str, text: &str) {
        let tree = match DeTable::parse(text) {
            Ok(tree) => tree,
            Err(error) => {
                let place = place(name, text, error.span().map_or(0, |span| span.start));
                let advice = "the file must be TOML: key = value lines under [table] headings";
                self.errors
                    .push(Finding::error(place, error.message(), advice));
                self.unreadable = true;
                return;
            }
        };
        FileChecker { name, text }.table("", tree.get_ref(), self);
        // Parsed a second time for plain values: the spans above are only needed for messages.
        self.values = text.parse().unwrap_or_default();
    }

    fn variable(&mut self, name: &str, text: &str) {
        let Some(rest) = name.strip_prefix("SEAWORTHY_") else {
            return;
        };
        if COMMAND_LINE_VARIABLES.contains(&name) || is_service_link(rest) {
            return;
        }
        let path = rest.to_lowercase().replace("__", ".");
        let origin = Origin::Variable(name.to_owned());
        match keys::find(&path) {
            Some(key) => self.set(name, key, text, origin),
            None => {
                let meant = keys::nearest_path(&path)
                    .or_else(|| keys::nearest_path(&path.replacen('_', ".", 1)));
                let advice = match meant {
                    Some(known) => format!("did you mean {}?", keys::variable(known)),
                    None => "run `seaworthy config keys` for a list of all settings".to_owned(),
                };
                let message = "unknown setting";
                self.errors.push(Finding::error(name, message, advice));
            }
        }
    }

    fn flag(&mut self, flag: &str, path: &str, text: &str) {
        match keys::find(path) {
            Some(key) => self.set(flag, key, text, Origin::Flag(flag.to_owned())),
            None => self.errors.push(unknown(flag, path)),
        }
    }

    /// Sets a value that is given as text.
    fn set(&mut self, place: &str, key: &Key, text: &str, origin: Origin) {
        let Some(value) = parse_value(key.kind, text) else {
            let message = format!("\"{text}\" is not a valid value of {}", key.path);
            let advice = match key.kind {
                Kind::Members => "write name=peer/http,name=peer/http,...".to_owned(),
                kind => format!("use {}", kind.describe()),
            };
            self.errors.push(Finding::error(place, message, advice));
            return;
        };
        self.origins.insert(key.path.to_owned(), origin);
        let (table, leaf) = match key.path.split_once('.') {
            None => (&mut self.values, key.path),
            Some((section, leaf)) => {
                let entry = self
                    .values
                    .entry(section)
                    .or_insert_with(|| Value::Table(toml::Table::new()));
                // If the file has a value in place of this table, that error is already recorded.
                let Value::Table(table) = entry else { return };
                (table, leaf)
            }
        };
        table.insert(leaf.to_owned(), value);
    }

    fn finish(mut self, has_file: bool) -> Result<Loaded, Vec<Finding>> {
        let required = KEYS.iter().filter(|key| key.required);
        // If the file could not be parsed, it is unknown which keys are missing.
        for key in required.filter(|_| !self.unreadable) {
            if !self.origins.contains_key(key.path) {
                self.errors.push(missing_key(key, has_file));
            }
        }
        if !self.errors.is_empty() {
            return Err(self.errors);
        }
        match Config::deserialize(Value::Table(self.values)) {
            Ok(config) => Ok(Loaded {
                config,
                origins: self.origins,
            }),
            Err(error) => Err(vec![Finding::error("configuration", error.message(), "")]),
        }
    }
}

/// A required key that is not set.
fn missing_key(key: &Key, has_file: bool) -> Finding {
    let variable = keys::variable(key.path);
    let advice = if has_file {
        format!("add it to the file, or set {variable}")
    } else {
        format!("pass a file with --config, or set {variable}")
    };
    let message = format!("missing: {}", key.what);
    Finding::error(key.path, message, advice)
}

/// An unknown key at `place`.
fn unknown(place: impl Into<String>, path: &str) -> Finding {
    let advice = match keys::nearest_path(path) {
        Some(known) => format!("did you mean `{known}`?"),
        None => "run `seaworthy config keys` for a list of all settings".to_owned(),
    };
    Finding::error(place, format!("unknown key `{path}`"), advice)
}

/// Checks the parsed file, with positions for error messages.
struct FileChecker<'a> {
    name: &'a str,
    text: &'a str,
}

impl FileChecker<'_> {
    fn table(&self, section: &str, table: &DeTable<'_>, to: &mut Loader) {
        for (name, value) in table.iter() {
            let leaf = name.get_ref().as_ref();
            let path = match section {
                "" => leaf.to_owned(),
                section => format!("{section}.{leaf}"),
            };
            let start = name.span().start;
            if let Some(key) = keys::find(&path) {
                self.value(key, value, start, to);
            } else if section.is_empty() && keys::is_section(&path) {
                self.section(&path, value, to);
            } else {
                to.errors.push(unknown(self.place(start), &path));
            }
        }
    }

    fn section(&self, path: &str, value: &Spanned<DeValue<'_>>, to: &mut Loader) {
        match value.get_ref().as_table() {
            Some(table) => self.table(path, table, to),
            None => to.errors.push(Finding::error(
                self.place(value.span().start),
                format!("`{path}` is a table, not a value"),
                format!("write its keys under a [{path}] heading"),
            )),
        }
    }

    fn value(&self, key: &Key, value: &Spanned<DeValue<'_>>, start: usize, to: &mut Loader) {
        let given = value.get_ref();
        let fits = match key.kind {
            Kind::Text | Kind::Secret => given.is_str(),
            Kind::Flag => given.is_bool(),
            Kind::Number => given
                .as_integer()
                .is_some_and(|n| !n.as_str().starts_with('-')),
            Kind::Word(words) => given.as_str().is_some_and(|word| words.contains(&word)),
            Kind::Members => given.is_array(),
        };
        let origin = Origin::File {
            line: line_and_column(self.text, start).0,
        };
        to.origins.insert(key.path.to_owned(), origin);
        if !fits {
            to.errors.push(Finding::error(
                self.place(value.span().start),
                format!(
                    "`{}` must be {}, not this {}",
                    key.path,
                    key.kind.describe(),
                    given.type_str()
                ),
                key.what,
            ));
        } else if let Some(members) = given.as_array() {
            for member in members.iter() {
                self.member(member, to);
            }
        }
    }

    fn member(&self, member: &Spanned<DeValue<'_>>, to: &mut Loader) {
        let place = self.place(member.span().start);
        let advice = "write { name = \"n1\", peer = \"host:port\", http = \"host:port\" }";
        let Some(table) = member.get_ref().as_table() else {
            let message = "a member must be a table with name, peer and http";
            to.errors.push(Finding::error(place, message, advice));
            return;
        };
        for (name, value) in table.iter() {
            let leaf = name.get_ref().as_ref();
            if !keys::MEMBER_KEYS.contains(&leaf) {
                let advice = match keys::nearest(leaf, keys::MEMBER_KEYS.iter().copied()) {
                    Some(known) => format!("did you mean `{known}`?"),
                    None => "a member has name, peer and http".to_owned(),
                };
                let message = format!("unknown member key `{leaf}`");
                let place = self.place(name.span().start);
                to.errors.push(Finding::error(place, message, advice));
            } else if !value.get_ref().is_str() {
                let message = format!("`{leaf}` of a member must be a quoted string");
                let place = self.place(value.span().start);
                to.errors.push(Finding::error(place, message, advice));
            }
        }
        for leaf in keys::MEMBER_KEYS {
            if !table
                .iter()
                .any(|(name, _)| name.get_ref().as_ref() == *leaf)
            {
                let message = format!("a member has no `{leaf}`");
                to.errors
                    .push(Finding::error(place.clone(), message, advice));
            }
        }
    }

    fn place(&self, offset: usize) -> String {
        place(self.name, self.text, offset)
    }
}

fn place(name: &str, text: &str, offset: usize) -> String {
    let (line, column) = line_and_column(text, offset);
    format!("{name}:{line}:{column}")
}

/// Line and column of a byte offset, both from 1; columns count characters.
fn line_and_column(text: &str, offset: usize) -> (usize, usize) {
    let before = text.get(..offset).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or("").chars().count() + 1;
    (line, column)
}

/// Parses `text` as a value of `kind`; none if it is invalid.
fn parse_value(kind: Kind, text: &str) -> Option<Value> {
    match kind {
        Kind::Text | Kind::Secret => Some(Value::String(text.to_owned())),
        Kind::Number => {
            let number: i64 = text.trim().parse().ok()?;
            (number >= 0).then_some(Value::Integer(number))
        }
        Kind::Flag => match text {
            "true" | "1" => Some(Value::Boolean(true)),
            "false" | "0" => Some(Value::Boolean(false)),
            _ => None,
        },
        Kind::Word(words) => words
            .contains(&text)
            .then(|| Value::String(text.to_owned())),
        Kind::Members => parse_members(text),
    }
}

/// Parses members written `name=peer/http,...`.
fn parse_members(text: &str) -> Option<Value> {
    let mut members = Vec::new();
    for member in text.split(',').filter(|member| !member.trim().is_empty()) {
        let (name, addresses) = member.trim().split_once('=')?;
        let (peer, http) = addresses.split_once('/')?;
        let member = [("name", name), ("peer", peer), ("http", http)]
            .map(|(key, text)| (key.to_owned(), Value::String(text.to_owned())));
        members.push(Value::Table(toml::Table::from_iter(member)));
    }
    Some(Value::Array(members))
}

/// True for variables that Kubernetes sets in every pod next to a service named "seaworthy": they
/// are not settings.
fn is_service_link(rest: &str) -> bool {
    rest.starts_with("SERVICE_") || rest == "PORT" || rest.starts_with("PORT_")
}

/// The value at a dotted path.
fn value_at<'a>(values: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.')
        .try_fold(values, |value, name| value.get(name))
}

/// Formats a value for printing.
fn format_value(value: Option<&Value>) -> String {
    match value {
        None => "-".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(Value::Array(members)) if members.is_empty() => "-".to_owned(),
        Some(Value::Array(members)) => members
            .iter()
            .map(|member| {
                let text = |key| member.get(key).and_then(Value::as_str).unwrap_or("?");
                format!("{}={}/{}", text("name"), text("peer"), text("http"))
            })
            .collect::<Vec<_>>()
            .join(","),
        Some(other) => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::knobs::Profile;

    const FILE: &str = r#"
name = "n1"
data_dir = "/var/lib/seaworthy"

[listen]
http = "127.0.0.1:8001"
peer = "127.0.0.1:9001"

[[cluster.members]]
name = "n1"
peer = "127.0.0.1:9001"
http = "127.0.0.1:8001"
"#;

    fn sources(text: &str) -> Sources {
        Sources {
            file: Some(("node.toml".into(), text.into())),
            ..Sources::default()
        }
    }

    fn errors(sources: &Sources) -> Vec<String> {
        let found = load(sources).expect_err("must be rejected");
        found.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_plain_file_is_read() {
        let loaded = load(&sources(FILE)).unwrap();
        assert_eq!(loaded.config.name, "n1");
        assert_eq!(loaded.config.cluster.members.len(), 1);
        assert_eq!(loaded.config.profile, Profile::Edge);
        assert_eq!(loaded.origin("listen.http"), Origin::File { line: 6 });
        assert_eq!(loaded.origin("profile"), Origin::Default);
    }

    #[test]
    fn flags_win_over_environment_over_file() {
        let mut sources = sources(FILE);
        let loaded = load(&sources).unwrap();
        assert_eq!(loaded.config.listen.http, "127.0.0.1:8001");
        let variable = ("SEAWORTHY_LISTEN__HTTP".to_owned(), "h:2".to_owned());
        sources.variables.extend([variable]);
        let two = load(&sources).unwrap();
        assert_eq!(two.config.listen.http, "h:2");
        assert_eq!(
            two.origin("listen.http"),
            Origin::Variable("SEAWORTHY_LISTEN__HTTP".into())
        );
        sources
            .flags
            .push(("--http".into(), "listen.http".into(), "h:3".into()));
        let three = load(&sources).unwrap();
        assert_eq!(three.config.listen.http, "h:3");
        assert_eq!(three.origin("listen.http"), Origin::Flag("--http".into()));
    }

    #[test]
    fn unknown_keys_name_line_column_and_the_nearest_name() {
        let text = FILE.replace("http = \"127.0.0.1:8001\"\npeer", "htpp = \"x\"\npeer");
        let found = errors(&sources(&text));
        assert_eq!(
            found[0],
            "error: node.toml:6:1: unknown key `listen.htpp`\n  did you mean `listen.http`?"
        );
        assert!(
            found
                .iter()
                .any(|finding| finding.contains("listen.http: missing"))
        );
    }

    #[test]
    fn unknown_keys_of_members_are_errors() {
        let text = FILE.replace("[[cluster.members]]\nname", "[[cluster.members]]\nnaem");
        let found = errors(&sources(&text));
        assert!(found[0].contains("node.toml:10:1: unknown member key `naem`"));
        assert!(found[0].contains("did you mean `name`?"));
        assert!(found[1].contains("a member has no `name`"));
    }

    #[test]
    fn wrong_types_are_errors_that_name_the_right_type() {
        let found = errors(&sources(&format!("profile = \"lann\"\n{FILE}")));
        assert!(found[0].contains("node.toml:1:11"), "{}", found[0]);
        assert!(found[0].contains("one of \"lan\", \"edge\", \"wan\""));
        let found = errors(&sources(&format!("{FILE}\n[limits]\nrange_max = \"many\"")));
        assert!(found[0].contains("`limits.range_max` must be a whole number"));
        let found = errors(&sources(&format!("listen = 3\n{}", "name = \"a\"")));
        assert!(found[0].contains("`listen` is a table"), "{found:?}");
    }

    #[test]
    fn invalid_toml_is_one_error_with_its_line() {
        let found = errors(&sources("name = \"n1\"\ndata_dir = \n"));
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("error: node.toml:2:"), "{}", found[0]);
    }

    #[test]
    fn all_settings_can_come_from_the_environment() {
        let variables = [
            ("SEAWORTHY_NAME", "a"),
            ("SEAWORTHY_DATA_DIR", "/d"),
            ("SEAWORTHY_LISTEN__HTTP", "h:1"),
            ("SEAWORTHY_LISTEN__PEER", "h:2"),
            ("SEAWORTHY_CLUSTER__MEMBERS", "a=h:2/h:1,b=i:2/i:1"),
            ("SEAWORTHY_CLUSTER__JOIN", "true"),
            ("SEAWORTHY_LIMITS__RANGE_MAX", "7"),
            ("SEAWORTHY_ENDPOINTS", "http://not-a-setting"),
            ("SEAWORTHY_SERVICE_HOST", "10.0.0.1"),
            ("PATH", "/bin"),
        ];
        let sources = Sources {
            variables: variables
                .map(|(name, text)| (name.to_owned(), text.to_owned()))
                .into(),
            ..Sources::default()
        };
        let config = load(&sources).unwrap().config;
        assert_eq!(config.cluster.members[1].http, "i:1");
        assert!(config.cluster.join);
        assert_eq!(config.limits.range_max, 7);
    }

    #[test]
    fn a_token_is_loaded_and_never_printed() {
        let text = FILE.replace("[[cluster", "[cluster]\ntoken = \"swt-very\"\n[[cluster");
        let loaded = load(&sources(&text)).unwrap();
        let token = loaded.config.cluster.token.clone().unwrap();
        assert_eq!(token.0, "swt-very");
        let shown = format!("{:?} {:?}", loaded.table(), loaded);
        assert!(
            shown.contains("(hidden)") && !shown.contains("very"),
            "{shown}"
        );
        let wrong = FILE.replace("[[cluster", "[cluster]\ntoken = 7\n[[cluster");
        assert!(errors(&sources(&wrong))[0].contains("must be a quoted string, not this integer"));
    }

    #[test]
    fn misspelt_variables_are_errors() {
        let mut sources = sources(FILE);
        let wrong = ("SEAWORTHY_LISTEN_HTTP".to_owned(), "h:2".to_owned());
        sources.variables.extend([wrong]);
        let found = errors(&sources);
        assert!(
            found[0].contains("did you mean SEAWORTHY_LISTEN__HTTP?"),
            "{found:?}"
        );
    }

    #[test]
    fn every_key_takes_the_values_of_its_kind() {
        for (at, key) in KEYS.iter().enumerate() {
            let texts = match key.kind {
                Kind::Text | Kind::Number => &["7"],
                Kind::Secret => &["(hidden)"],
                Kind::Flag => &["true", "false"][..],
                Kind::Word(words) => words,
                Kind::Members => &["a=h:2/h:1"],
            };
            for text in texts {
                let mut sources = sources(FILE);
                sources.variables = [(keys::variable(key.path), (*text).to_owned())].into();
                assert_eq!(load(&sources).unwrap().table()[at].1, *text);
            }
        }
    }
}
