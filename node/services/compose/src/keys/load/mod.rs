//! Makes one document of the files of a project: override files, `include` and `extends`.
//!
//! The lines of each file that is loaded are numbered from the next multiple of [`LINES_MAX`]. So a
//! value's line also tells its file, and the directory to which its paths are relative.
//!
//! Map: `merge`, Compose's rules for two values of one key; `profiles`, which services are applied.

mod merge;
pub(super) mod profiles;
#[cfg(test)]
mod tests;

use super::variables::{self, Variables};
use super::{Report, field, local};
use crate::yaml::{self, Node, Value};
use std::rc::Rc;

const LINES_MAX: usize = 1 << 20;
/// Maximum number of times that files are loaded.
const SOURCES_MAX: usize = 1024;
/// Maximum number of values that are loaded or inherited.
pub(super) const NODES_MAX: usize = 1_000_000;
/// Maximum nesting of `include` and of `extends`. It also ends cycles.
const DEPTH_MAX: usize = 16;
const SECTIONS: [&str; 6] = [
    "services", "volumes", "networks", "secrets", "configs", "models",
];

/// A file that has been loaded.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) file: String,
    /// Where its relative paths begin, seen from the first file.
    pub(super) dir: String,
    /// Those of an included project. The variables of the main project override them.
    pub(super) variables: Rc<Variables>,
}

impl Source {
    pub(super) fn main(file: &str) -> Self {
        Source {
            file: file.to_owned(),
            dir: ".".to_owned(),
            variables: Rc::default(),
        }
    }
}

impl Report<'_> {
    pub(super) fn source(&self, line: usize) -> &Source {
        &self.sources[line / LINES_MAX]
    }

    /// `FILE:LINE`.
    pub(super) fn place(&self, line: usize) -> String {
        format!("{}:{}", self.source(line).file, line % LINES_MAX)
    }

    /// The value that a variable has in the file of `line`.
    pub(super) fn variable(&self, name: &str, line: usize) -> Option<&String> {
        self.project
            .variables
            .get(name)
            .or(self.source(line).variables.get(name))
    }

    fn fault(&self, line: usize, why: &str) -> String {
        format!("{}: {why}", self.place(line))
    }

    fn count(&mut self, node: &Node) -> Result<(), String> {
        let left = self.nodes_left.checked_sub(yaml::weight(node));
        let left = left.filter(|_| self.sources.len() <= SOURCES_MAX);
        self.nodes_left =
            left.ok_or_else(|| self.fault(node.line, "the project is too large: split it"))?;
        Ok(())
    }
}

/// The first file and those that override it, as they are written.
pub(super) fn documents(mut first: Node, report: &mut Report) -> Result<Vec<Node>, String> {
    renumber(&mut first, 0);
    let mut all = vec![first];
    for file in report.project.overrides {
        all.push(open(Source::main(file), report)?);
    }
    Ok(all)
}

/// Merges documents, each with what it includes and extends. Later ones override earlier ones.
pub(super) fn combine(
    documents: Vec<Node>,
    depth: usize,
    report: &mut Report,
) -> Result<Node, String> {
    let mut whole = Node::new(1, Value::Map(Vec::new()));
    for mut root in documents {
        if report.project.is_outline {
            super::outline::prune(&mut root);
        }
        variables::interpolate(&mut root, report);
        if let Some(list) = root.remove("include") {
            for item in report.list("include", &list) {
                let included = include(item, depth, report)?;
                adopt(&mut root, included, report)?;
            }
        }
        if let Some(services) = root.field_mut("services") {
            let written = services.clone();
            for (_, service) in services.fields_mut() {
                extend(service, &written, 0, report)?;
            }
        }
        merge::merge(&mut whole, root, &[]);
        merge::finish(&mut whole);
    }
    Ok(whole)
}

fn open(source: Source, report: &mut Report) -> Result<Node, String> {
    let file = &source.file;
    let bytes = local::read(file, report)?.ok_or_else(|| format!("{file} does not exist"))?;
    let text = String::from_utf8(bytes).map_err(|_| format!("{file} is not text in UTF-8"))?;
    let mut root = yaml::parse(&text).map_err(|fault| format!("{file}: {fault}"))?;
    if !matches!(root.value, Value::Map(_)) {
        return Err(format!("{file} is not a Compose file: it has no keys"));
    }
    renumber(&mut root, report.sources.len() * LINES_MAX);
    report.sources.push(source);
    report.count(&root)?;
    Ok(root)
}

fn renumber(node: &mut Node, first: usize) {
    node.line = first + node.line.min(LINES_MAX - 1);
    if let Value::List(items) = &mut node.value {
        items.iter_mut().for_each(|item| renumber(item, first));
    }
    for (key, node) in node.fields_mut() {
        let line = if key.line == 0 { node.line } else { key.line };
        key.line = first + line.min(LINES_MAX - 1);
        renumber(node, first);
    }
}

/// Loads one entry of `include`: a project with its own directory and variables.
fn include(item: &Node, depth: usize, report: &mut Report) -> Result<Node, String> {
    let line = item.line;
    if depth == DEPTH_MAX {
        return Err(report.fault(line, "include: the files include each other"));
    }
    let paths = |node: &Node, report: &mut Report| {
        let items = report.items("include", node).iter();
        Vec::from_iter(items.map(|item| local::path("include", item, report)))
    };
    let (mut files, mut env_files, mut dir) = (Vec::new(), Vec::new(), None);
    if item.text().is_some() {
        files = paths(item, report);
    } else {
        for (key, node, path) in report.fields("include", item) {
            match key.name.as_str() {
                "path" => files = paths(node, report),
                "env_file" => env_files = paths(node, report),
                "project_directory" => dir = Some(local::path(&path, node, report)),
                _ => report.unknown(key, &path),
            }
        }
    }
    let first = files
        .first()
        .ok_or_else(|| report.fault(line, "include: `path` is required"))?;
    let dir = dir.unwrap_or_else(|| local::dir_of(first).to_owned());
    let env_files = Vec::from_iter(env_files.iter().map(|file| local::resolve(file, report)));
    let mut variables = variables::of_project(&dir, &env_files, report);
    variables.extend(Variables::clone(&report.source(line).variables));
    let variables = Rc::new(variables);
    let mut documents = Vec::new();
    for file in files {
        let source = Source {
            file: local::resolve(&file, report),
            dir: dir.clone(),
            variables: Rc::clone(&variables),
        };
        documents.push(open(source, report).map_err(|why| report.fault(line, &why))?);
    }
    combine(documents, depth + 1, report)
}

/// Adds what an included project defines. The including file overrides it.
fn adopt(root: &mut Node, mut included: Node, report: &mut Report) -> Result<(), String> {
    if let Value::Map(fields) = &mut included.value {
        fields.retain(|(key, _)| SECTIONS.contains(&key.name.as_str()));
    }
    report.count(root)?;
    let own = std::mem::replace(root, included);
    merge::merge(root, own, &[]);
    Ok(())
}

/// Replaces `extends` by what the service inherits. `services` are those of its file.
fn extend(
    service: &mut Node,
    services: &Node,
    depth: usize,
    report: &mut Report,
) -> Result<(), String> {
    let Some(extends) = service.remove("extends") else {
        return Ok(());
    };
    let line = extends.line;
    if depth == DEPTH_MAX {
        return Err(report.fault(line, "extends: the services extend each other"));
    }
    let (mut name, mut other) = (extends.text(), None);
    if name.is_none() {
        for (key, node, path) in report.fields("extends", &extends) {
            match key.name.as_str() {
                "service" => name = node.text(),
                "file" => {
                    let file = local::path(&path, node, report);
                    let source = Source {
                        file: local::resolve(&file, report),
                        dir: local::dir_of(&file).to_owned(),
                        variables: Rc::clone(&report.source(line).variables),
                    };
                    let mut root = open(source, report).map_err(|why| report.fault(line, &why))?;
                    variables::interpolate(&mut root, report);
                    other = Some(root.remove("services").unwrap_or(Node::null(line)));
                }
                _ => report.unknown(key, &path),
            }
        }
    }
    let name = name.ok_or_else(|| report.fault(line, "extends: `service` is required"))?;
    let services = other.as_ref().unwrap_or(services);
    let missing = || report.fault(line, &format!("extends: the file has no service {name}"));
    let mut base = field(services, name).ok_or_else(missing)?.clone();
    report.count(&base)?;
    extend(&mut base, services, depth + 1, report)?;
    merge::finish(&mut base);
    // A tag of the whole service is about earlier files.
    base.tag = service.tag.take();
    let own = std::mem::replace(service, base);
    merge::merge(service, own, &["services", name]);
    Ok(())
}
