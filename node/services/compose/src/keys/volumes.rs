//! `volumes`: named volumes, paths of the worker, files beside the Compose file, and tmpfs.

use super::driver_opts::{self, Driver};
use super::project_dirs::{self, data_dir, data_volume, mount_data_dir};
use super::{Defined, Report, dashed, field, local};
use crate::yaml::{Key, Node, Value};
use service::Spec;
use service::check::LIST_LEN_MAX;
use service::container::{Bind, Tmpfs, is_below, is_target, normal_path};
use service::network_volume::NetworkVolume;
use service::spec::{Mode, Mount, Order, VolumeBackup, check_size_limit, volume_groups};
use service::units::bytes;
use service::volume_names::anonymous_volume;
use std::collections::{BTreeMap, BTreeSet};

/// One entry of a service's `volumes`.
#[derive(Default)]
pub(super) struct Item {
    /// `volume`, `bind` or `tmpfs`.
    kind: String,
    source: String,
    /// Whether the file says `rw`, which is also the default.
    must_write: bool,
    pub(super) target: String,
    pub(super) read_only: bool,
    size_bytes: u64,
    /// Of a tmpfs.
    options: Vec<String>,
    subpath: Option<String>,
    no_copy: bool,
    follow_mounts: bool,
    must_exist: bool,
    /// The service that has it, if it comes from `volumes_from`.
    lender: Option<String>,
}

/// The volumes of the file, as mounts without a target.
pub(super) fn top_level(root: &Node, report: &mut Report) -> BTreeMap<String, Mount> {
    let mut found = BTreeMap::new();
    let volumes = field(root, "volumes").map_or(&[][..], |node| report.map("volumes", node));
    report.check_distinct("volumes", volumes);
    for (volume, node) in volumes {
        let path = format!("volumes.{}", volume.name);
        let (mut name, mut is_external, mut mount) = (None, false, Mount::default());
        let (mut driver, mut replicated) = (None, None);
        for (key, node, path) in report.fields(&path, node) {
            match key.name.as_str() {
                "name" => name = Some(report.text(&path, node)),
                "external" => match field(node, "name") {
                    Some(node) => (name, is_external) = (Some(report.text(&path, node)), true),
                    None => is_external = report.switch(&path, node),
                },
                "x-per-replica" => mount.per_replica = report.switch(&path, node),
                "x-replicated" => replicated = Some(report.switch(&path, node)),
                "x-shared" => mount.shared = report.switch(&path, node),
                "driver_opts" if driver_opts::is_mount(node) => {
                    driver = driver_opts::read(&path, node, report)
                }
                "driver_opts" => mount.size_bytes = size(&path, node, report),
                "x-backup" => {
                    report.error(key.line, &path, "set it in a service that has the volume")
                }
                "driver" if node.text() == Some("local") => {}
                "labels" => report.note(key.line, &path, "ignored: volumes have no labels"),
                other if other.starts_with("x-") => {}
                _ => {
                    let why = "there are no volume plugins: use `driver_opts` or `x-replicated`";
                    report.unsupported(key.line, &path, why);
                }
            }
        }
        if name.as_ref().is_some_and(|name| name.contains("{{")) {
            let why = "the name cannot have a template: use `x-per-replica: true`";
            report.error(volume.line, &path, why);
        }
        mount.volume = match name {
            Some(name) => dashed(&name),
            None if is_external => dashed(&volume.name),
            None => report.full_name(&volume.name),
        };
        mount.replicated = replicated == Some(true);
        if let Some(stack) = report.stack.as_mut().filter(|_| replicated == Some(false)) {
            stack.local_volumes.insert(mount.volume.clone());
        }
        if mount.shared && !matches!(driver, Some(Driver::Network(_))) {
            report.error(
                volume.line,
                &path,
                "`x-shared` is only for network volumes: remove it",
            );
        }
        if let Some(mut driver) = driver {
            if mount.replicated || mount.per_replica || is_external {
                let why = "a volume with a `type` cannot be `external`, `x-replicated` or `x-per-replica`";
                report.error(volume.line, &path, why);
            }
            if let Driver::Network(network) = &mut driver {
                (network.name, network.shared) = (mount.volume, mount.shared);
            }
            report.drivers.insert(volume.name.clone(), driver);
            continue;
        }
        let location = report.place(volume.line);
        if let Some(stack) = report.stack.as_mut().filter(|_| is_external) {
            stack
                .external_volumes
                .insert(mount.volume.clone(), location);
        }
        found.insert(volume.name.clone(), mount);
    }
    found
}

/// The limit in `driver_opts` of a volume, or in `storage_opt` of a service.
pub(super) fn size(path: &str, node: &Node, report: &mut Report) -> u64 {
    let mut size = 0;
    for (key, node, path) in report.fields(path, node) {
        if key.name != "size" {
            let why = "the only option is `size`";
            report.unsupported(key.line, &path, why);
            continue;
        }
        let given = report.parsed(&path, node, bytes).unwrap_or(0);
        match check_size_limit("these files", given) {
            Ok(()) => size = given,
            Err(why) => report.error(key.line, &path, &why),
        }
    }
    size
}

/// `x-backup` of a service. A command in one string is for the shell, as in a health check.
pub(super) fn backup(path: &str, node: &Node, report: &mut Report) -> Option<Box<VolumeBackup>> {
    let mut backup = Box::<VolumeBackup>::default();
    if !matches!(node.value, Value::Map(_)) {
        return report.switch(path, node).then_some(backup);
    }
    for (key, node, path) in report.fields(path, node) {
        match (key.name.as_str(), node.text()) {
            ("command", Some(line)) => {
                backup.command = ["/bin/sh", "-c", line].map(str::to_owned).into()
            }
            ("command", None) => backup.command = super::value::command(&path, node, report),
            ("paths", _) => {
                for item in report.list(&path, node) {
                    backup.paths.push(normal_path(&report.text(&path, item)));
                }
            }
            _ => report.error(key.line, &path, "the keys are `command` and `paths`"),
        }
    }
    Some(backup)
}

/// Adds one entry of a service's `volumes` to `spec`.
pub(super) fn mount(
    path: &str,
    node: &Node,
    volumes: &BTreeMap<String, Mount>,
    spec: &mut Spec,
    report: &mut Report,
) {
    add(
        item(path, node, report),
        (path, node.line),
        volumes,
        spec,
        report,
    );
}

/// Adds what `service` gets through `volumes_from`.
pub(super) fn inherit(
    path: &str,
    service: &Node,
    defined: &Defined,
    spec: &mut Spec,
    report: &mut Report,
) {
    let Some(node) = field(service, "volumes_from") else {
        return;
    };
    let (path, own) = (format!("{path}.volumes_from"), spec.volumes.len());
    match inherited(service, defined, report) {
        Ok(all) => {
            for (item, line) in all {
                add(item, (&path, line), &defined.volumes, spec, report);
            }
        }
        Err(why) => report.error(node.line, &path, &why),
    }
    if spec.replicas > 1 && spec.volumes[own..].iter().any(|mount| mount.per_replica) {
        report.error(
            node.line,
            &path,
            "replicas cannot share an anonymous volume: give it a name",
        );
    }
    report.note_item(
        "these services get only the `volumes` of others, not the VOLUMEs of their images",
        &spec.name,
    );
}

/// The entries that `volumes_from` leads to, with their lines. The nearest one for a target wins.
fn inherited(
    service: &Node,
    defined: &Defined,
    report: &mut Report,
) -> Result<Vec<(Item, usize)>, String> {
    let (mut found, mut seen, mut targets) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    let mut open = vec![(None, service, false)];
    while let Some((lender, service, read_only)) = open.pop() {
        for (mut item, line) in items(service, report) {
            if targets.insert(normal_path(&item.target)) && lender.is_some() && item.kind != "tmpfs"
            {
                item.read_only |= read_only;
                item.lender.clone_from(&lender);
                found.push((item, line));
            }
        }
        let Some(Value::List(sources)) = field(service, "volumes_from").map(|node| &node.value)
        else {
            continue;
        };
        for text in sources
            .iter()
            .filter_map(Node::text)
            .filter(|text| seen.insert(*text))
        {
            let (name, mode) = text.split_once(':').unwrap_or((text, "rw"));
            let other = defined
                .services
                .and_then(|all| field(all, name))
                .filter(|_| ["ro", "rw"].contains(&mode));
            let other = other.ok_or_else(|| {
                format!("{text}: write SERVICE or SERVICE:ro, with a service of this file")
            })?;
            if field(other, "volumes")
                .or(field(other, "volumes_from"))
                .is_none()
            {
                return Err(format!(
                    "{name} has no `volumes`: list the VOLUMEs of its image there"
                ));
            }
            open.push((
                Some(report.full_name(name)),
                other,
                read_only || mode == "ro",
            ));
        }
    }
    Ok(found)
}

fn add(
    item: Item,
    (path, line): (&str, usize),
    volumes: &BTreeMap<String, Mount>,
    spec: &mut Spec,
    report: &mut Report,
) {
    let Item {
        kind,
        source,
        must_write,
        target,
        read_only,
        size_bytes,
        options,
        subpath,
        no_copy,
        follow_mounts,
        must_exist,
        lender,
    } = item;
    let target = normal_path(&target);
    match kind.as_str() {
        _ if !target.starts_with('/') => {
            report.error(line, path, "the target must be an absolute path")
        }
        _ if spec.volumes.iter().any(|mount| mount.target == target) => {
            report.error(line, path, "another mount has this target: remove one")
        }
        _ if follow_mounts && !source.starts_with('/') => report.error(
            line,
            path,
            "`rslave` needs an absolute path of the worker: use one, or remove it",
        ),
        "tmpfs" if read_only || !source.is_empty() => {
            report.error(line, path, "a tmpfs has neither `source` nor `read_only`")
        }
        "tmpfs" => spec.container.tmpfs.push(Tmpfs {
            target,
            size_bytes,
            options,
        }),
        "volume" if source.is_empty() => spec.volumes.push(Mount {
            read_only,
            subpath,
            no_copy,
            ..anonymous_volume(lender.as_ref().unwrap_or(&spec.name), &target)
        }),
        // A variable is not set. Whichever directory it names, what is written stays on the worker.
        "bind" if source.is_empty() && report.project.is_outline => {
            if !read_only && local::has_name_of_dir(&target) {
                spec.volumes.push(anonymous_volume(&spec.name, &target));
            }
        }
        "bind" if source.is_empty() => report.error(line, path, "the source is empty: set it"),
        "bind" if source.ends_with("/docker.sock") => report.unsupported(
            line,
            path,
            "tasks do not run in Docker, so its socket shows none of them",
        ),
        "bind" if source.starts_with('/') => {
            let source = normal_path(&source);
            spec.container.binds.push(Bind {
                // An empty directory on a worker must not stand in for files on this machine.
                create: !must_exist
                    && local::has_name_of_dir(&source)
                    && !local::has_files(&source, report),
                source,
                target,
                read_only,
                follow_mounts,
                shared: false,
            });
        }
        "bind" => {
            let source = local::rebased(&source, line, report);
            let mounted = if let Some(dir) = data_dir(&source, report) {
                let mount = Mount {
                    volume: data_volume(&dir, report),
                    subpath: source.get(dir.len() + 1..).map(str::to_owned),
                    no_copy: true,
                    target,
                    read_only,
                    ..Mount::default()
                };
                mount_data_dir(&dir, mount, volumes, spec, report)
            } else if report.project.is_outline {
                // The copy hides a VOLUME of the image.
                spec.container.secret_dirs.push(target);
                Ok(())
            } else if must_write {
                Err(format!(
                    "tasks cannot write to a copy of {source}: write `ro`, or mount a directory with `seaworthy apply`"
                ))
            } else {
                project_dirs::mount_copy(&source, &target, !read_only, spec, report)
            };
            // Never ignored: without the mount, a task would lose what it writes.
            if let Err(why) = mounted {
                report.error(line, path, &why);
            }
        }
        "volume" => match (report.drivers.get_mut(&source), volumes.get(&source)) {
            (Some(Driver::Network(volume)), _) => {
                spec.container.network_volumes.push(NetworkVolume {
                    target,
                    read_only: read_only || volume.read_only,
                    subpath,
                    no_copy,
                    ..volume.clone()
                })
            }
            (Some(Driver::Tmpfs(unused)), _) => match unused.take() {
                Some(tmpfs) if !read_only => spec.container.tmpfs.push(Tmpfs { target, ..tmpfs }),
                _ => {
                    let why = format!(
                        "volume {source} is a tmpfs, which only one task can mount, for writing: remove its `driver_opts` to share it on disk"
                    );
                    report.error(line, path, &why);
                }
            },
            (_, Some(volume)) => spec.volumes.push(Mount {
                target,
                read_only,
                subpath,
                no_copy,
                ..volume.clone()
            }),
            (_, None) => {
                let why =
                    format!("volume {source} is not defined: add it to the top-level `volumes`");
                report.error(line, path, &why);
            }
        },
        other => {
            let why = format!("mounts of type {other} do not exist here: use a volume");
            report.unsupported(line, path, &why);
        }
    }
}

/// Containers of a Compose file may always share a volume. Here a volume is shared only if more
/// than one task uses it, also during a start-first update. Otherwise it keeps a single writer, so
/// that an update never runs two. The `inactive` services count too: a backup that is started later
/// must find its volumes free, and on one worker.
pub(super) fn share(
    specs: &mut [Spec],
    inactive: &[(Key, Node)],
    defined: &Defined,
    report: &mut Report,
) {
    let mut later = Vec::new();
    for (key, service) in inactive {
        let mut all = items(service, report);
        all.extend(inherited(service, defined, report).unwrap_or_default());
        let mounts =
            all.into_iter()
                .filter_map(|(item, line)| match local_path(&item, line, report) {
                    Some(path) => Some(Mount {
                        volume: data_volume(&data_dir(&path, report)?, report),
                        ..Mount::default()
                    }),
                    None if item.source.is_empty() => {
                        Some(anonymous_volume(&item.lender?, &normal_path(&item.target)))
                    }
                    None => defined.volumes.get(&item.source).cloned(),
                });
        later.push(Spec {
            volumes: mounts.collect(),
            update: super::deploy::default_update(),
            ..Spec::new(&key.name, &[])
        });
    }
    let mut users: BTreeMap<String, usize> = BTreeMap::new();
    for spec in specs.iter().chain(&later) {
        let tasks = match spec.mode {
            Mode::Global => 2,
            Mode::Replicated => spec.replicas as usize,
        };
        // Only an explicit `order` is start-first at this point.
        let overlap = usize::from(spec.update.order == Order::StartFirst);
        if overlap > 0 && !spec.volumes.is_empty() {
            report.note_item(
                "these services are updated start-first, so two tasks write to their volumes at once",
                &spec.name,
            );
        }

        let mut seen = BTreeSet::new();
        for mount in spec
            .volumes
            .iter()
            .filter(|mount| seen.insert(&mount.volume))
        {
            let tasks = if mount.per_replica { 1 } else { tasks };
            *users.entry(mount.volume.clone()).or_default() += tasks + overlap;
        }
        if tasks > 1 && spec.common_volumes().next().is_some() {
            report.note_item(
                "these services have volumes, so their tasks run on one worker (see x-per-replica)",
                &spec.name,
            );
        }
    }
    for mount in specs.iter_mut().flat_map(|spec| &mut spec.volumes) {
        mount.shared = users.get(&mount.volume).is_some_and(|count| *count > 1);
    }
    later.extend(super::worker_paths::joins(specs));
    let groups = volume_groups(specs.iter().chain(&later));
    let alone = users.into_keys().map(|name| BTreeSet::from([name]));
    for group in alone.chain(groups) {
        keep_together(&group, specs);
    }
}

/// The service that starts first chooses the worker for all that use a volume of `group`. So it
/// needs their volumes and their constraints.
fn keep_together(group: &BTreeSet<String>, specs: &mut [Spec]) {
    let users = specs
        .iter_mut()
        .filter(|spec| spec.common_volumes().any(|name| group.contains(name)));
    let users = Vec::from_iter(users);
    let rules = BTreeSet::from_iter(
        users
            .iter()
            .flat_map(|spec| spec.placement.constraints.clone()),
    );
    for spec in users {
        let others = group
            .iter()
            .filter(|name| !spec.common_volumes().any(|own| own == *name));
        spec.placement.with_volumes = others.take(LIST_LEN_MAX).cloned().collect();
        for rule in rules.iter().take(LIST_LEN_MAX) {
            if !spec.placement.constraints.contains(rule) {
                spec.placement.constraints.push(rule.clone());
            }
        }
    }
}

pub(super) fn local_path(item: &Item, line: usize, report: &Report) -> Option<String> {
    let is_local = item.kind == "bind" && item.source.starts_with(|first| first != '/');
    is_local.then(|| local::rebased(&item.source, line, report))
}

/// Whether `spec` mounts something at `target` or above it.
pub fn is_mounted(spec: &Spec, target: &str) -> bool {
    let container = &spec.container;
    let volumes = spec.volumes.iter().map(|mount| &mount.target);
    volumes
        .chain(container.binds.iter().map(|mount| &mount.target))
        .chain(container.tmpfs.iter().map(|mount| &mount.target))
        .chain(container.network_volumes.iter().map(|mount| &mount.target))
        .chain(spec.secrets.iter().map(|mount| &mount.target))
        .chain(container.archives.iter().map(|archive| &archive.target))
        .chain(&container.secret_dirs)
        .any(|dir| dir == target || is_below(target, dir))
}

/// The `volumes` of a service, with their lines. Reports nothing.
pub(super) fn items(service: &Node, report: &mut Report) -> Vec<(Item, usize)> {
    let (errors, notes) = (report.errors.len(), report.notes.len());
    let mut found = Vec::new();
    for node in field(service, "volumes").map_or(&[][..], |node| report.list("", node)) {
        found.push((item("", node, report), node.line));
    }
    report.errors.truncate(errors);
    report.notes.truncate(notes);
    found
}

fn item(path: &str, node: &Node, report: &mut Report) -> Item {
    let mut item = match node.value {
        Value::Map(_) => long(path, node, report),
        _ => short(path, node, report),
    };
    if item.kind == "volume"
        && let Some(Driver::Bind { device, read_only }) = report.drivers.get(&item.source)
    {
        item.kind = "bind".to_owned();
        item.source = match item.subpath.take() {
            Some(subpath) => format!("{device}/{subpath}"),
            None => device.clone(),
        };
        item.read_only |= *read_only;
        item.must_exist = true;
    }
    item
}

/// `SOURCE:TARGET:OPTIONS`.
fn short(path: &str, node: &Node, report: &mut Report) -> Item {
    let text = report.text(path, node);
    let (source, rest) = text.split_once(':').unwrap_or(("", &text));
    let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
    let kind = if source.starts_with(['/', '.', '~']) || text.starts_with(':') {
        "bind"
    } else {
        "volume"
    };
    let mut item = Item {
        kind: kind.to_owned(),
        source: source.to_owned(),
        target: target.to_owned(),
        ..Item::default()
    };
    for option in options.split(',') {
        match option {
            "ro" => item.read_only = true,
            "rw" => item.must_write = true,
            "nocopy" => item.no_copy = true,
            "rslave" | "slave" => item.follow_mounts = true,
            // They have no effect in Docker on Linux without SELinux either.
            "" | "cached" | "delegated" | "consistent" | "rprivate" | "z" | "Z" => {}
            _ => report.unsupported(
                node.line,
                path,
                &format!("the option {option}: use ro, rw, nocopy or rslave"),
            ),
        }
    }
    item
}

fn long(path: &str, node: &Node, report: &mut Report) -> Item {
    let kind = field(node, "type").map_or("volume".to_owned(), |node| report.text(path, node));
    let mut item = Item {
        kind,
        ..Item::default()
    };
    for (key, node, path) in report.fields(path, node) {
        match key.name.as_str() {
            "type" | "consistency" => {}
            "source" => item.source = report.text(&path, node),
            "target" => item.target = report.text(&path, node),
            "read_only" => item.read_only = report.switch(&path, node),
            "tmpfs" if item.kind == "tmpfs" => {
                for (key, node) in report.map(&path, node) {
                    match key.name.as_str() {
                        "size" => item.size_bytes = report.parsed(&path, node, bytes).unwrap_or(0),
                        "mode" => item.options.extend(report.parsed(
                            &path,
                            node,
                            super::container::tmpfs_mode,
                        )),
                        _ => report.unknown(key, &path),
                    }
                }
            }
            "volume" | "bind" => {
                for (key, node, path) in report.fields(&path, node) {
                    option(&path, key, node, &mut item, report);
                }
            }
            "tmpfs" | "image" => report.unsupported(key.line, &path, "remove it, or set `type`"),
            name if name.starts_with("x-") => {}
            _ => report.unknown(key, &path),
        }
    }
    item
}

/// A key below `volume` or `bind`.
fn option(path: &str, key: &Key, node: &Node, item: &mut Item, report: &mut Report) {
    let subpath = |text: &str| {
        let path = normal_path(&format!("/{text}"));
        let inside = is_target(&path).then(|| path[1..].to_owned());
        inside.ok_or_else(|| "must be a directory in the volume, without `..`".to_owned())
    };
    match (key.name.as_str(), node.text()) {
        ("selinux", _) | ("propagation", Some("rprivate" | "private")) => {}
        ("propagation", Some("rslave" | "slave")) => item.follow_mounts = true,
        ("propagation", _) => report.unsupported(key.line, path, "use rprivate or rslave"),
        ("create_host_path", _) => item.must_exist = !report.switch(path, node),
        ("nocopy", _) => item.no_copy = report.switch(path, node),
        ("subpath", _) if item.kind == "volume" => {
            item.subpath = report.parsed(path, node, subpath)
        }
        _ => report.unsupported(key.line, path, "remove this option"),
    }
}
