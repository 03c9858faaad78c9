//! Paths of the worker that have data. A volume without files stands for each one, so the scheduler
//! keeps its services on that worker.

use super::{Report, field};
use crate::yaml::Node;
use service::Spec;
use service::check::NAME_LEN_MAX;
use service::constraint::Constraint;
use service::container::{Bind, is_below, is_target, normal_path};
use service::spec::{Mode, Mount};
use service::volume_names::with_hash;
use std::collections::BTreeSet;

pub(super) const SHARED: &str = "x-shared-paths";

/// Gives `spec` a volume for each of its paths that `has_data`, and for no other one.
pub fn set_path_volumes(spec: &mut Spec, has_data: impl Fn(&Bind) -> bool) {
    spec.volumes.retain(|mount| mount.worker_path.is_none());
    for bind in &spec.container.binds {
        if spec.mode != Mode::Global && bind.is_local_data() && has_data(bind) {
            let words = bind
                .source
                .to_ascii_lowercase()
                .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
            spec.volumes.push(Mount {
                volume: with_hash(
                    &format!("{}-path{words}", spec.name),
                    &bind.source,
                    NAME_LEN_MAX,
                ),
                target: bind.target.clone(),
                shared: spec.replicas > 1,
                worker_path: Some(bind.source.clone()),
                ..Mount::default()
            });
        }
    }
}

/// Adds the volumes for the paths to which a service of the file writes.
pub(super) fn add_volumes(root: &Node, specs: &mut [Spec], report: &mut Report) {
    let (shared, mut written) = (shared_paths(root, report), BTreeSet::new());
    for spec in specs.iter_mut() {
        for bind in &mut spec.container.binds {
            bind.shared = shared.iter().any(|dir| is_within(&bind.source, dir));
            if !bind.read_only && bind.is_local_data() && spec.mode != Mode::Global {
                written.insert(bind.source.clone());
            }
        }
    }
    let has_data = |Bind { source, .. }: &Bind| {
        written
            .iter()
            .any(|path| is_within(source, path) || is_below(path, source))
    };
    for spec in specs {
        set_path_volumes(spec, has_data);
        for bind in &mut spec.container.binds {
            bind.create &= bind.is_local_data() && (!bind.read_only || has_data(bind));
            if spec.volumes.iter().any(|mount| mount.target == bind.target) {
                report.note_item("services stay on the worker where they first use these paths, and backups leave them out; if a worker has the files already, add the constraint `node.hostname == WORKER`, and if all have them, use `x-shared-paths`", &bind.source);
            } else if !bind.create {
                report.note_item("these paths must exist on the workers", &bind.source);
            }
        }
    }
}

/// For each path, a specification that joins the volumes of all its users. Those whose constraints
/// keep them apart, as the members of a replicated database, each mean their own files.
pub(super) fn joins(specs: &[Spec]) -> Vec<Spec> {
    let mounts = specs
        .iter()
        .flat_map(|spec| spec.volumes.iter().map(move |mount| (spec, mount)));
    let users = Vec::from_iter(
        mounts.filter_map(|(spec, mount)| Some((mount.worker_path.as_ref()?, spec, mount))),
    );
    let join = |dir: &String| {
        let users = users.iter().filter(|(path, ..)| is_within(path, dir));
        let rules = BTreeSet::from_iter(
            users
                .clone()
                .flat_map(|(_, spec, _)| &spec.placement.constraints),
        );
        let rules = Vec::from_iter(rules.iter().flat_map(|rule| Constraint::parse(rule)));
        let are_apart = rules
            .iter()
            .any(|rule| rules.iter().any(|other| rule.contradicts(other)));
        (!are_apart).then(|| Spec {
            volumes: users.map(|&(.., mount)| mount.clone()).collect(),
            ..Spec::new("", &[])
        })
    };
    let paths = BTreeSet::from_iter(users.iter().map(|(path, ..)| *path));
    paths.into_iter().filter_map(join).collect()
}

fn shared_paths(root: &Node, report: &mut Report) -> Vec<String> {
    let parse = |text: &str| {
        Some(normal_path(text))
            .filter(|path| is_target(path))
            .ok_or_else(|| format!("{text:?} is not an absolute path below /"))
    };
    let items = field(root, SHARED).map_or(&[][..], |node| report.items(SHARED, node));
    items
        .iter()
        .filter_map(|item| report.parsed(SHARED, item, parse))
        .collect()
}

fn is_within(path: &str, dir: &str) -> bool {
    path == dir || is_below(path, dir)
}
