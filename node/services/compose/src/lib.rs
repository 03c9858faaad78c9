//! Reads specifications of services from files: Compose files, and our own format in TOML, JSON or
//! YAML. An unknown key is an error that has its line.
//!
//! Reading order: [`read_in`], the choice of a format; `keys`, the keys of a Compose file;
//! [`project`], its surroundings; `warren`, the YAML of one service; `yaml`, a tree with lines;
//! [`export()`], the way back from a release to a file.
//!
//! Pure. What a specification means, and whether it is valid, is in the crate `service`.

mod export;
mod keys;
pub mod project;
mod warren;
mod yaml;

pub use export::export;
pub use keys::{default_files, override_of};

use crate::project::{Project, Stack};
use base::tolerant::UnknownFields;
pub use keys::volumes::is_mounted;
pub use keys::worker_paths::set_path_volumes;
use serde::Deserialize;
use service::spec::Spec;

/// The label of a service that has its `x-state`.
pub const STATE_LABEL: &str = service::grouping::STATE_LABEL;

/// The label with [`Stack::origin`].
pub const ORIGIN_LABEL: &str = "seaworthy.compose-file";

/// The contents of a file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ParsedFile {
    /// The services in the file, in its order, but each one after those that it depends on.
    pub specs: Vec<Spec>,
    /// Settings that are interpreted differently than in Compose, or ignored: one sentence each,
    /// with the line.
    pub notes: Vec<String>,
    /// Only for a Compose file that was read as a stack.
    pub stack: Option<Stack>,
}

/// Format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Toml,
    Json,
    Yaml,
}

/// Whether `name` looks like a file with service specifications.
pub fn is_file_name(name: &str) -> bool {
    name == "-" || name.contains('/') || format_of(name).is_some()
}

fn format_of(name: &str) -> Option<Format> {
    let (_, extension) = name.rsplit_once('.')?;
    match extension.to_ascii_lowercase().as_str() {
        "toml" => Some(Format::Toml),
        "json" => Some(Format::Json),
        "yaml" | "yml" => Some(Format::Yaml),
        _ => None,
    }
}

/// Parses the file `name` with the contents `text`, or returns all errors. `project` has the
/// variables and files that a Compose file may refer to. Settings that are not supported here are
/// errors too, unless [`Project::ignore_unsupported`] is set: then they are notes.
pub fn read_in(name: &str, text: &str, project: &Project<'_>) -> Result<ParsedFile, Vec<String>> {
    let single = |spec: Spec| ParsedFile {
        specs: vec![spec],
        ..ParsedFile::default()
    };
    let named = |fault: String| vec![format!("{name}: {}", fault.trim_end())];
    match format_of(name).unwrap_or_else(|| guess(text)) {
        Format::Toml => toml::from_str(text)
            .map(|SpecInFile(spec)| single(spec))
            .map_err(|error| named(error.to_string())),
        Format::Json => Spec::from_json(text.as_bytes(), UnknownFields::Deny)
            .map(single)
            .map_err(|error| named(error.to_string())),
        Format::Yaml => {
            let root = yaml::parse(text).map_err(|fault| named(fault.to_string()))?;
            if keys::is_compose(&root) || !project.overrides.is_empty() {
                return keys::read(name, root, project);
            }
            warren::read(root)
                .map(single)
                .map_err(|fault| named(fault.to_string()))
        }
    }
}

/// Guesses the format of a text whose name has no known extension.
fn guess(text: &str) -> Format {
    let lines = text.lines().map(str::trim);
    let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    match lines.next() {
        Some(line) if line.starts_with('{') => Format::Json,
        Some(line) if line.starts_with('[') || line.contains('=') && !line.contains(": ") => {
            Format::Toml
        }
        _ => Format::Yaml,
    }
}

/// A specification in TOML or YAML. It is not read through JSON, so that errors have their line.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
struct SpecInFile(#[serde(deserialize_with = "Spec::deserialize")] Spec);

#[cfg(test)]
mod tests {
    use super::*;

    pub(crate) fn read(
        name: &str,
        text: &str,
        ignore_unsupported: bool,
    ) -> Result<ParsedFile, Vec<String>> {
        let project = Project {
            ignore_unsupported,
            ..Project::default()
        };
        read_in(name, text, &project)
    }

    #[test]
    fn toml_json_and_yaml_give_the_same_specification() {
        let toml = "name = 'web'\ncommand = ['sleep', '1']\n";
        let json = "{\"name\": \"web\", \"command\": [\"sleep\", \"1\"]}";
        let yaml = "# ours\nname: web\ncommand: [sleep, '1']\n";
        for (name, text) in [
            ("a.toml", toml),
            ("a.json", json),
            ("a.yml", yaml),
            ("-", toml),
            ("-", json),
            ("-", yaml),
        ] {
            let read = read(name, text, false).unwrap();
            assert_eq!(read.specs, [Spec::new("web", &["sleep", "1"])], "{name}");
        }
        assert!(is_file_name("./web") && is_file_name("a.yaml") && !is_file_name("web"));
    }

    #[test]
    fn errors_have_file_and_line() {
        let faults = read("a.yaml", "name: web\nreplica: 3\n", false).unwrap_err();
        assert!(
            faults[0].starts_with("a.yaml: line 2: unknown field"),
            "{faults:?}"
        );
        let faults = read("a.toml", "name = 'web'\nreplica = 3\n", false).unwrap_err();
        assert!(faults[0].contains("line 2"), "{faults:?}");
        let faults = read("a.json", "\n{\"replica\": 3,\n\"name\": \"web\"}", false).unwrap_err();
        assert!(faults[0].contains("line 2"), "{faults:?}");
    }
}
