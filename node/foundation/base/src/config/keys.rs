//! The keys of settings, and the macro that derives them and their types from one table.
//!
//! Loading, messages about misspelt keys, `config show` and the documentation use the keys.

use super::{KEYS, LogFormat, MemberConfig, NewClusterAuth, TlsRequirement, TokenText};
use crate::knobs::Profile;
use std::path::PathBuf;
use strsim::osa_distance;

/// Type of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// A whole number, not negative.
    Number,
    /// `true` or `false`.
    Flag,
    /// One of these words.
    Word(&'static [&'static str]),
    /// A text that is never printed.
    Secret,
    /// The list of members: tables in the file, `name=peer/http,...` elsewhere.
    Members,
}

impl Kind {
    /// Description of the type, for messages.
    pub fn describe(self) -> String {
        match self {
            Kind::Text | Kind::Secret => "a quoted string".to_owned(),
            Kind::Number => "a whole number".to_owned(),
            Kind::Flag => "true or false".to_owned(),
            Kind::Word(words) => format!("one of \"{}\"", words.join("\", \"")),
            Kind::Members => "a list of members, each with name, peer and http".to_owned(),
        }
    }
}

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Dotted path in the configuration file.
    pub path: &'static str,
    pub kind: Kind,
    /// True if there is no default.
    pub required: bool,
    /// Description in one line.
    pub what: &'static str,
}

/// A type that a setting can have.
pub(super) trait Setting {
    const KIND: Kind;
}

impl<T: Setting> Setting for Option<T> {
    const KIND: Kind = T::KIND;
}

macro_rules! kinds {
    ($($($type:ty),+ => $kind:expr;)*) => {
        $($(impl Setting for $type { const KIND: Kind = $kind; })+)*
    };
}

kinds! {
    String, PathBuf => Kind::Text;
    u32, u64, usize => Kind::Number;
    bool => Kind::Flag;
    Profile => Kind::Word(&["lan", "edge", "wan"]);
    NewClusterAuth => Kind::Word(&["off", "required"]);
    TlsRequirement => Kind::Word(&["nothing", "tls", "certificate"]);
    LogFormat => Kind::Word(&["text", "json"]);
    TokenText => Kind::Secret;
    Vec<MemberConfig> => Kind::Members;
}

/// Defines `Config`, a struct for each of its sections, their defaults, and `KEYS`. A row without
/// a default is required: `Default` leaves it empty, and the loader reports it.
macro_rules! settings {
    (
        Config { $($(#[doc = $top_what:literal])+ $top:ident: $top_type:ty $(= $top_default:expr)?;)* }
        $($(#[$about:meta])* $section:ident: $name:ident {
            $($(#[doc = $what:literal])+ $field:ident: $type:ty $(= $default:expr)?;)*
        })*
    ) => {
        settings!(@struct #[doc = "All settings of a node."] Config {
            $($(#[doc = $top_what])+ $top: $top_type $(= $top_default)?;)*
            $($section: $name;)*
        });
        $(settings!(@struct $(#[$about])* $name {
            $($(#[doc = $what])+ $field: $type $(= $default)?;)*
        });)*

        /// Every setting, in the order in which `config keys` prints them.
        pub const KEYS: &[Key] = &[
            $(settings!(@key stringify!($top), $top_type, [$($top_what)+] $($top_default)?),)*
            $($(settings!(
                @key concat!(stringify!($section), ".", stringify!($field)),
                $type, [$($what)+] $($default)?
            ),)*)*
        ];
    };
    (@struct $(#[$about:meta])* $name:ident {
        $($(#[$what:meta])* $field:ident: $type:ty $(= $default:expr)?;)*
    }) => {
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct $name { $($(#[$what])* pub $field: $type,)* }

        impl Default for $name {
            fn default() -> Self {
                $name { $($field: settings!(@default $($default)?),)* }
            }
        }
    };
    (@key $path:expr, $type:ty, [$($what:literal)+] $($default:expr)?) => {
        Key {
            path: $path,
            kind: <$type as Setting>::KIND,
            required: stringify!($($default)?).is_empty(),
            what: concat!($($what),+).trim_ascii(),
        }
    };
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}
pub(super) use settings;

/// Keys inside one entry of `cluster.members`.
pub const MEMBER_KEYS: &[&str] = &["name", "peer", "http"];

pub fn find(path: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.path == path)
}

/// True if `path` is a table in the file.
pub fn is_section(path: &str) -> bool {
    KEYS.iter().any(|key| {
        key.path
            .split_once('.')
            .is_some_and(|parts| parts.0 == path)
    })
}

/// The environment variable that sets `path`.
pub fn variable(path: &str) -> String {
    format!("SEAWORTHY_{}", path.replace('.', "__").to_uppercase())
}

/// The known path most similar to `path`, if one is similar enough.
pub fn nearest_path(path: &str) -> Option<&'static str> {
    let leaf = path.rsplit('.').next().unwrap_or(path);
    let section = path.rsplit_once('.').map(|parts| parts.0);
    KEYS.iter()
        .map(|key| (path_distance(key.path, section, leaf, path), key.path))
        .filter(|(distance, known)| is_similar(*distance, leaf.len().max(known.len() / 2)))
        .min()
        .map(|(_, known)| known)
}

/// Edit distance between `known` and the given path: between the last names, plus one if the tables
/// differ, or between the whole paths.
fn path_distance(known: &str, section: Option<&str>, leaf: &str, path: &str) -> usize {
    let (known_section, known_leaf) = match known.rsplit_once('.') {
        Some((section, leaf)) => (Some(section), leaf),
        None => (None, known),
    };
    let elsewhere = usize::from(known_section != section);
    (osa_distance(known_leaf, leaf) + elsewhere).min(osa_distance(known, path))
}

/// The most similar of `words`, if one is similar enough.
pub fn nearest<'a>(word: &str, words: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    words
        .into_iter()
        .map(|known| (osa_distance(known, word), known))
        .filter(|(distance, _)| is_similar(*distance, word.len()))
        .min()
        .map(|(_, known)| known)
}

/// One error in three letters may be a typing error; more is another word.
fn is_similar(distance: usize, length: usize) -> bool {
    distance <= (length / 3).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_path_finds_typing_errors_and_missing_tables() {
        assert_eq!(nearest_path("listen.htpp"), Some("listen.http"));
        assert_eq!(nearest_path("http"), Some("listen.http"));
        assert_eq!(nearest_path("datadir"), Some("data_dir"));
        assert_eq!(nearest_path("log.level"), None);
        assert_eq!(nearest_path("zebra"), None);
    }

    #[test]
    fn variables_are_upper_case_with_double_underscores() {
        assert_eq!(variable("listen.http"), "SEAWORTHY_LISTEN__HTTP");
        assert_eq!(variable("data_dir"), "SEAWORTHY_DATA_DIR");
    }
}
