//! Converts Compose files to specifications. Every key is converted or refused with its line; none
//! is silently ignored.
//!
//! Settings that are interpreted differently here are converted with a note. Unsupported settings
//! are errors, or notes if `ignore_unsupported` is set. Invalid settings are always errors. All
//! errors are reported at once.
//!
//! Map: this module has the top level of the file; `services`, the keys of a service; `deploy`,
//! those of `deploy`; `value`, strings, lists and maps in the notations of Compose; `mounts`, ports
//! and shared volumes; `volumes`; `secrets`, also configs; `local`, files beside the Compose file;
//! `variables`; `container`; `networks`; `dependencies`.

mod container;
mod dependencies;
mod deploy;
mod local;
mod mounts;
mod networks;
mod secrets;
mod services;
#[cfg(test)]
mod stack_tests;
#[cfg(test)]
mod tests;
mod value;
mod variables;
mod volumes;

use crate::ParsedFile;
use crate::project::{Entry, Project, STACK_NAME_LEN_MAX, Stack};
use crate::yaml::{Key, Node, Value};
use std::collections::BTreeMap;
use std::str::FromStr;

/// Whether the document is a Compose file: it has the key `services`.
pub(crate) fn is_compose(root: &Node) -> bool {
    field(root, "services").is_some()
}

/// Converts a Compose file, or returns all errors.
pub(crate) fn read(
    name: &str,
    mut root: Node,
    project: &Project<'_>,
) -> Result<ParsedFile, Vec<String>> {
    let mut report = Report {
        file: name.to_owned(),
        project: project.clone(),
        stack: None,
        expansion_bytes_left: variables::EXPANSION_BYTES_MAX,
        data_dirs: BTreeMap::new(),
        errors: Vec::new(),
        notes: Vec::new(),
    };
    variables::load(&mut report);
    variables::interpolate(&mut root, &mut report);
    if project.is_stack {
        let stack = named_stack(&root, &report).map_err(|why| vec![format!("{name}: {why}")])?;
        report.stack = Some(stack);
    }
    let defined = Defined {
        volumes: volumes::top_level(&root, &mut report),
        secrets: secrets::top_level(&root, secrets::Kind::Secret, &mut report),
        configs: secrets::top_level(&root, secrets::Kind::Config, &mut report),
        networks: networks::names(&root),
    };
    let mut specs = Vec::new();
    for (key, node) in report.map("the file", &root) {
        let path = key.name.as_str();
        match path {
            "services" => {
                let services = report.map(path, node);
                report.check_distinct(path, services);
                let read =
                    |(key, node): &(Key, Node)| services::read(key, node, &defined, &mut report);
                let members: Vec<_>;
                (specs, members) = services.iter().map(read).unzip();
                networks::connect(&mut specs, &members, &mut report);
                dependencies::order(&mut specs, services, &mut report);
            }
            // These were read above. `version` has no effect in Compose either.
            "volumes" | "secrets" | "configs" | "version" => {}
            "name" if project.is_stack => {}
            "name" => {
                let why = "ignored: only `seaworthy apply` gives names a prefix";
                report.note(key.line, path, why);
            }
            "networks" => networks::top_level(key, node, &mut report),
            "include" | "models" => {
                report.unsupported(key.line, path, "put everything into one file")
            }
            name if name.starts_with("x-") => {}
            _ => report.unknown(key, path),
        }
    }
    mounts::share_volumes(&mut specs, &mut report);
    if specs.is_empty() && report.errors.is_empty() {
        let fault = format!("{name}: the file has no services");
        report.errors.push(fault);
    }
    if !report.errors.is_empty() {
        return Err(report.errors);
    }
    Ok(ParsedFile {
        specs,
        notes: report.notes,
        stack: report.stack,
    })
}

/// An empty stack, with its name from the same sources as in Compose.
fn named_stack(root: &Node, report: &Report) -> Result<Stack, String> {
    let project = &report.project;
    let variable = project
        .variables
        .get("COMPOSE_PROJECT_NAME")
        .map(String::as_str);
    let given = project
        .name
        .or(variable)
        .or_else(|| field(root, "name")?.text());
    let (name, origin) = match (given, local::inspect(".", report)) {
        (Some(name), _) => (dashed(name), None),
        (None, Ok(Entry::Dir { path, .. })) if report.file != "-" => {
            let [dir, file] =
                [&path, &report.file].map(|path| path.rsplit('/').next().unwrap_or_default());
            (dashed(dir), Some(format!("{path}/{file}")))
        }
        _ => return Err("the stack has no name: set `name` in the file, or use --name".to_owned()),
    };
    service::check::name("the stack's name", &name).map_err(|why| why + "; use --name")?;
    if name.len() <= STACK_NAME_LEN_MAX {
        Ok(Stack {
            name,
            origin,
            ..Stack::default()
        })
    } else {
        Err(format!(
            "the stack's name {name} has more than {STACK_NAME_LEN_MAX} characters: use --name"
        ))
    }
}

/// A name of Compose as a name of the cluster.
fn dashed(name: &str) -> String {
    name.to_ascii_lowercase().replace(['_', '.'], "-")
}

/// The value of a key, if `node` is a map that has it.
fn field<'a>(node: &'a Node, name: &str) -> Option<&'a Node> {
    let Value::Map(fields) = &node.value else {
        return None;
    };
    let found = fields.iter().find(|(key, _)| key.name == name);
    found.map(|(_, node)| node)
}

/// What the top level defines, by the names in the file.
struct Defined {
    /// Mounts without a target.
    volumes: BTreeMap<String, service::spec::Mount>,
    /// Names in the cluster.
    secrets: BTreeMap<String, String>,
    configs: BTreeMap<String, String>,
    networks: Vec<String>,
}

/// What is collected while reading: errors, notes, and the parts of the stack.
struct Report<'p> {
    file: String,
    project: Project<'p>,
    stack: Option<Stack>,
    /// What the values of variables may still add to the file.
    expansion_bytes_left: usize,
    /// The local directories that have become volumes, by volume.
    data_dirs: BTreeMap<String, String>,
    errors: Vec<String>,
    /// Settings that were interpreted differently or ignored.
    notes: Vec<String>,
}

impl Report<'_> {
    /// The name of a service or volume in the cluster.
    fn full_name(&self, name: &str) -> String {
        match &self.stack {
            Some(stack) => format!("{}-{}", stack.name, dashed(name)),
            None => dashed(name),
        }
    }

    /// Refuses names that differ in the file, but not in the cluster.
    fn check_distinct(&mut self, path: &str, fields: &[(Key, Node)]) {
        let mut seen = BTreeMap::new();
        for (key, _) in fields {
            let full = self.full_name(&key.name);
            if let Some(other) = seen.insert(full.clone(), &key.name) {
                let why = format!("{other} and {} would both be {full}: rename one", key.name);
                self.error(key.line, path, &why);
            }
        }
    }

    /// Adds an error.
    fn error(&mut self, line: usize, path: &str, why: &str) {
        let file = &self.file;
        self.errors.push(format!("{file}:{line}: {path}: {why}"));
    }

    /// Adds a note about a setting that is interpreted differently.
    fn note(&mut self, line: usize, path: &str, why: &str) {
        let file = &self.file;
        self.notes.push(format!("{file}:{line}: {path}: {why}"));
    }

    /// Reports a Compose setting that is not supported here.
    fn unsupported(&mut self, line: usize, path: &str, why: &str) {
        if self.project.ignore_unsupported {
            self.note(line, path, &format!("ignored: {why}"));
        } else {
            self.error(line, path, &format!("not supported: {why}"));
        }
    }

    /// Reports an unknown key.
    fn unknown(&mut self, key: &Key, path: &str) {
        self.unsupported(key.line, path, "unknown key");
    }

    /// The fields of a map. A null counts as an empty map.
    fn map<'a>(&mut self, path: &str, node: &'a Node) -> &'a [(Key, Node)] {
        match &node.value {
            Value::Map(fields) => fields,
            _ if node.is_null() => &[],
            _ => {
                let why = format!("must be a map, not {}", node.kind());
                self.error(node.line, path, &why);
                &[]
            }
        }
    }

    /// As [`Report::map`], with the path of each field.
    fn fields<'a>(&mut self, path: &str, node: &'a Node) -> Vec<(&'a Key, &'a Node, String)> {
        let with_path = |(key, node): &'a (Key, Node)| (key, node, format!("{path}.{}", key.name));
        self.map(path, node).iter().map(with_path).collect()
    }

    /// The items of a list. A null counts as an empty list.
    fn list<'a>(&mut self, path: &str, node: &'a Node) -> &'a [Node] {
        match &node.value {
            Value::List(items) => items,
            _ if node.is_null() => &[],
            _ => {
                let why = format!("must be a list, not {}", node.kind());
                self.error(node.line, path, &why);
                &[]
            }
        }
    }

    /// A string. Empty after an error.
    fn text(&mut self, path: &str, node: &Node) -> String {
        match node.text() {
            Some(text) => text.to_owned(),
            None => {
                let why = format!("must be a string, not {}", node.kind());
                self.error(node.line, path, &why);
                String::new()
            }
        }
    }

    /// A string that is parsed by `parse`.
    fn parsed<T>(
        &mut self,
        path: &str,
        node: &Node,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        let Some(text) = node.text() else {
            self.text(path, node);
            return None;
        };
        parse(text)
            .inspect_err(|why| self.error(node.line, path, why))
            .ok()
    }

    fn number<T: FromStr>(&mut self, path: &str, node: &Node) -> Option<T> {
        self.parsed(path, node, |text| {
            text.parse()
                .map_err(|_| format!("\"{text}\" is not a whole number"))
        })
    }

    /// A boolean. False after an error.
    fn switch(&mut self, path: &str, node: &Node) -> bool {
        let parse = |text: &str| {
            let parsed = text.to_ascii_lowercase().parse();
            parsed.map_err(|_| format!("\"{text}\" is not true or false"))
        };
        self.parsed(path, node, parse).unwrap_or(false)
    }

    /// The items of a list, or a single string.
    fn items<'a>(&mut self, path: &str, node: &'a Node) -> &'a [Node] {
        match node.text() {
            Some(_) => std::slice::from_ref(node),
            None => self.list(path, node),
        }
    }
}
