//! Converts Compose files to specifications. Every key is converted or refused with its line; none
//! is silently ignored.
//!
//! Settings that are interpreted differently here are converted with a note. Unsupported settings
//! are errors, or notes if `ignore_unsupported` is set. Invalid settings are always errors. All
//! errors are reported at once.
//!
//! Map: this module has the top level of the file; `services`, the keys of a service; `deploy`,
//! those of `deploy`; `value`, strings, lists and maps in the notations of Compose; `mounts`,
//! ports; `volumes`; `worker_paths`; `secrets`, also configs; `local`, files beside the Compose
//! file; `variables`; `container`; `networks`; `routes`; `dependencies`; `templates`. Before all of
//! them, `load` makes one document of several files, and `outline` shortens it for a rehearsal.
//! `driver_opts` has the volumes that stand for another file system.

mod build;
mod builtin;
mod container;
mod dependencies;
mod deploy;
mod driver_opts;
mod health;
mod load;
mod local;
mod mounts;
mod networks;
mod outline;
mod project_dirs;
mod routes;
mod secrets;
mod services;
#[cfg(test)]
mod stack_tests;
mod templates;
#[cfg(test)]
mod tests;
mod value;
mod variables;
pub(crate) mod volumes;
pub(crate) mod worker_paths;

pub(crate) use deploy::default_update;

use crate::ParsedFile;
use crate::project::{Entry, Project, STACK_NAME_LEN_MAX, Stack};
use crate::yaml::{Key, Node, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

/// The names that Compose looks for, in this order.
const DEFAULT_FILES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];
/// Number of items that a note names.
const LISTED_MAX: usize = 8;

/// The files that Compose reads in the current directory if none is named.
pub fn default_files(project: &Project<'_>) -> Vec<String> {
    let mut report = Report::new("-", project);
    variables::load(&mut report); // Its errors are reported when the files are read.
    let variable = |name: &str| {
        report
            .project
            .variables
            .get(name)
            .filter(|value| !value.is_empty())
    };
    if let Some(files) = variable("COMPOSE_FILE") {
        let separator = variable("COMPOSE_PATH_SEPARATOR").map_or(":", String::as_str);
        return files.split(separator).map(str::to_owned).collect();
    }
    let first = DEFAULT_FILES
        .into_iter()
        .find(|name| local::exists(name, &report));
    let second = first.and_then(|file| override_of(file, project));
    first.map(str::to_owned).into_iter().chain(second).collect()
}

/// The override file that Compose reads with `file` if no file is named.
pub fn override_of(file: &str, project: &Project<'_>) -> Option<String> {
    let name = file
        .rsplit('/')
        .next()
        .filter(|name| DEFAULT_FILES.contains(name))?;
    let report = Report::new(file, project);
    let mut names = DEFAULT_FILES
        .iter()
        .map(|name| name.replace('.', ".override."));
    let found = names.find(|name| local::exists(name, &report))?;
    Some(format!("{}{found}", file.strip_suffix(name)?))
}

pub(crate) fn is_compose(root: &Node) -> bool {
    field(root, "services").or(field(root, "include")).is_some()
}

/// Converts a Compose file, or returns all errors.
pub(crate) fn read(
    name: &str,
    root: Node,
    project: &Project<'_>,
) -> Result<ParsedFile, Vec<String>> {
    let mut report = Report::new(name, project);
    variables::load(&mut report);
    let documents = load::documents(root, &mut report).map_err(|why| vec![why])?;
    if project.is_stack {
        let stack = match named_stack(&documents, &mut report) {
            Err(_) if project.is_outline && project.name.is_none() => Stack {
                name: "app".to_owned(),
                ..Stack::default()
            },
            named => named.map_err(|why| vec![format!("{name}: {why}")])?,
        };
        report.stack = Some(stack);
    }
    let mut root = load::combine(documents, 0, &mut report)
        .map_err(|why| [&report.errors[..], &[why]].concat())?;
    let inactive = load::profiles::take_inactive(&mut root, &mut report);
    if project.is_outline {
        outline::complete(&mut root, &mut report);
    }
    let defined = Defined {
        services: field(&root, "services"),
        volumes: volumes::top_level(&root, &mut report),
        secrets: secrets::top_level(&root, secrets::Kind::Secret, &mut report),
        configs: secrets::top_level(&root, secrets::Kind::Config, &mut report),
        networks: networks::top_level(&root, &mut report),
    };
    let mut specs = Vec::new();
    for (key, node) in report.map("the file", &root) {
        let path = key.name.as_str();
        match path {
            "services" => {
                let services = report.map(path, node);
                report.check_distinct(path, services);
                project_dirs::find(&root, services.iter().chain(&inactive), &mut report);
                let read =
                    |(key, node): &(Key, Node)| services::read(key, node, &defined, &mut report);
                let members: Vec<_>;
                (specs, members) = services.iter().map(read).unzip();
                networks::connect(&mut specs, &members, &defined.networks, &mut report);
                dependencies::order(&mut specs, services, &mut report);
                builtin::merge_clusters(&mut specs, services, &mut report);
            }
            // These were read above. `version` has no effect in Compose either.
            "volumes" | "secrets" | "configs" | "version" => {}
            "name" if project.is_stack => {}
            "name" => {
                let why = "ignored: only `seaworthy apply` adds a prefix to names";
                report.note(key.line, path, why);
            }
            "networks" => {} // Read above.
            "models" => report.unsupported(key.line, path, "run the model as a service"),
            name if name.starts_with("x-") => {}
            _ => report.unknown(key, path),
        }
    }
    worker_paths::add_volumes(&root, &mut specs, &mut report);
    driver_opts::add_leases(&mut specs, &mut report);
    volumes::share(&mut specs, &inactive, &defined, &mut report);
    if specs.is_empty() && report.errors.is_empty() {
        let hint = if inactive.is_empty() {
            ""
        } else {
            " without a profile: use --profile"
        };
        let fault = format!("{name}: the file has no services{hint}");
        report.errors.push(fault);
    }
    if !report.errors.is_empty() {
        let unset = report
            .listed
            .get(variables::UNSET)
            .filter(|_| project.is_outline);
        let hint = unset.map(|names| format!("{}: {}", variables::UNSET, names.join(", ")));
        report.errors.extend(hint);
        return Err(report.errors);
    }
    for (what, mut items) in report.listed {
        if items.len() > LISTED_MAX {
            let more = items.drain(LISTED_MAX..).count();
            items.push(format!("and {more} more"));
        }
        report.notes.push(format!("{what}: {}", items.join(", ")));
    }
    Ok(ParsedFile {
        specs,
        notes: report.notes,
        stack: report.stack,
    })
}

/// An empty stack, with its name from the same sources as in Compose.
fn named_stack(documents: &[Node], report: &mut Report) -> Result<Stack, String> {
    let mut written = documents
        .iter()
        .rev()
        .find_map(|root| field(root, "name"))
        .cloned();
    if let Some(node) = &mut written {
        variables::interpolate(node, report);
    }
    let project = &report.project;
    let variable = project
        .variables
        .get("COMPOSE_PROJECT_NAME")
        .map(String::as_str);
    let given = project
        .name
        .or(variable.filter(|name| !name.is_empty()))
        .or_else(|| written.as_ref()?.text().filter(|name| !name.is_empty()));
    let (name, origin) = match (given, local::inspect(".", report)) {
        (Some(name), _) => (name.to_ascii_lowercase(), None),
        (None, Ok(Entry::Dir { path, .. })) if report.file != "-" => {
            let [dir, file] =
                [&path, &report.file].map(|path| path.rsplit('/').next().unwrap_or_default());
            (dir.to_ascii_lowercase(), Some(format!("{path}/{file}")))
        }
        _ => return Err("the stack has no name: set `name` in the file, or use --name".to_owned()),
    };
    let variables = &mut report.project.variables;
    variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
    let name = dashed(&name);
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
struct Defined<'a> {
    services: Option<&'a Node>,
    /// Mounts without a target.
    volumes: BTreeMap<String, service::spec::Mount>,
    /// Names in the cluster.
    secrets: BTreeMap<String, String>,
    configs: BTreeMap<String, String>,

    networks: BTreeMap<String, networks::Network>,
}

/// What is collected while reading: errors, notes, and the parts of the stack.
struct Report<'p> {
    file: String,
    project: Project<'p>,
    stack: Option<Stack>,
    /// What the values of variables may still add to the file.
    expansion_bytes_left: usize,
    sources: Vec<load::Source>,
    /// What other files and `extends` may still add.
    nodes_left: usize,
    /// The local directories to which a service can write. They become volumes.
    data_dirs: Vec<String>,
    /// Those in `x-data-dirs`.
    declared_data_dirs: Vec<String>,
    /// The other relative paths that are mounted.
    config_paths: Vec<String>,
    /// What `driver_opts` makes of volumes, by their names in the file.
    drivers: BTreeMap<String, driver_opts::Driver>,
    /// By their keys: the secrets and configs from files that not everybody may read.
    private_files: BTreeMap<String, crate::project::Access>,
    /// The lines that use a variable that is not set and has no default.
    unset_lines: BTreeSet<usize>,
    /// Notes that apply to many items, with these.
    listed: BTreeMap<&'static str, Vec<String>>,
    errors: Vec<String>,
    /// Settings that were interpreted differently or ignored.
    notes: Vec<String>,
}

impl<'p> Report<'p> {
    fn new(file: &str, project: &Project<'p>) -> Self {
        Report {
            file: file.to_owned(),
            project: project.clone(),
            stack: None,
            expansion_bytes_left: variables::EXPANSION_BYTES_MAX,
            sources: vec![load::Source::main(file)],
            nodes_left: load::NODES_MAX,
            data_dirs: Vec::new(),
            declared_data_dirs: Vec::new(),
            config_paths: Vec::new(),
            drivers: BTreeMap::new(),
            private_files: BTreeMap::new(),
            unset_lines: BTreeSet::new(),
            listed: BTreeMap::new(),
            errors: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Adds `item` to the one note that begins with `what`.
    fn note_item(&mut self, what: &'static str, item: &str) {
        let items = self.listed.entry(what).or_default();
        if !items.iter().any(|known| known == item) {
            items.push(item.to_owned());
        }
    }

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
        let place = self.place(line);
        self.errors.push(format!("{place}: {path}: {why}"));
    }

    /// Adds a note about a setting that is interpreted differently.
    fn note(&mut self, line: usize, path: &str, why: &str) {
        let place = self.place(line);
        self.notes.push(format!("{place}: {path}: {why}"));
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
        let parse = |text: &str| match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Ok(true),
            "false" | "no" | "n" | "off" => Ok(false),
            _ => Err(format!("\"{text}\" is not true or false")),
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
