//! What is kept of a specification. It is a list of what may pass, so a new field stays behind.

use service::container::START_PERIOD_MS;
use service::spec::{Health, HealthCheck, Mount, Order, Route, VolumeBackup};
use service::{Spec, is_default};

/// Stands for every command.
pub(crate) const PROGRAM: &str = "application";

/// A process that is placed, checked, replaced and called as the tasks of `full` are.
pub(crate) fn spec(full: &Spec) -> Spec {
    let volumes = mounts(full);
    let mut kept = Spec {
        stack: full.stack.clone(),
        mode: full.mode,
        replicas: full.replicas,
        health: health(full),
        restart: full.restart,
        schedule: full.schedule.clone(),
        update: full.update.clone(),
        stop_grace_ms: full.stop_grace_ms,
        placement: full.placement.clone(),
        backup: backup(full, &volumes),
        volumes,
        lease: full.lease,
        failover: full.failover,
        ports: full.ports.clone(),
        expose: full.expose.clone(),
        routes: full.routes.iter().map(route).collect(),
        upstreams: full.upstreams.clone(),
        depends_on: full.depends_on.clone(),
        class: full.class,
        ..Spec::new(&full.name, &[PROGRAM])
    };
    // Advice depends on the image and the command, so what follows from them is kept.
    if let Some(state) = advice::State::of(full).label() {
        kept.labels
            .insert(compose::STATE_LABEL.to_owned(), state.to_owned());
    }
    kept.resources.reservations = full.resources.reservations;
    *kept.placement.upcoming = Default::default();
    // Only a container is reached without a declared port.
    if kept.is_reachable() {
        kept.traffic.clone_from(&full.traffic);
    } else {
        kept.update.ramp = None;
    }
    if full.container.host_network {
        kept.update.order = Order::StopFirst;
        kept.update.unavailable_max = kept.update.unavailable_max.max(1);
        if !full.machine_ports().is_empty() {
            kept.placement.replicas_per_node_max = 1;
        }
    }
    kept
}

fn health(full: &Spec) -> Option<Health> {
    let exec = HealthCheck::Exec {
        command: vec![PROGRAM.to_owned()],
    };
    let Some(health) = &full.health else {
        // Times for the check of the image show that it has one.
        let times = &full.container.image_health;
        let of_image = Health {
            start_period_ms: START_PERIOD_MS,
            ..Health::new(exec)
        };
        return (!times.disable && !is_default(times)).then(|| times.apply(of_image));
    };
    let check = match health.check {
        HealthCheck::Http { port, .. } => HealthCheck::Http {
            port,
            path: "/".to_owned(),
        },
        HealthCheck::Tcp { port } => HealthCheck::Tcp { port },
        HealthCheck::Exec { .. } => exec,
    };
    Some(Health { check, ..*health })
}

/// A kept volume that stands for a path of the worker is mounted in this directory.
const WORKER_PATHS: &str = "/seaworthy-worker-path/";

/// Whether a volume stands for a path of its worker, which backups leave out.
pub fn is_worker_path(mount: &Mount) -> bool {
    mount.worker_path.is_some() || mount.target.starts_with(WORKER_PATHS)
}

/// Each volume once. One that stands for a path of the worker binds its tasks like any other.
fn mounts(full: &Spec) -> Vec<Mount> {
    let mut kept: Vec<Mount> = Vec::new();
    let cache_paths = advice::cache_paths(full);
    for mount in &full.volumes {
        if kept.iter().all(|other| other.volume != mount.volume) {
            let dir = if is_worker_path(mount) {
                WORKER_PATHS
            } else {
                "/"
            };
            let mut uses = full
                .volumes
                .iter()
                .filter(|other| other.volume == mount.volume);
            kept.push(Mount {
                volume: mount.volume.clone(),
                // The advice to mount a tmpfs names the path.
                target: if cache_paths.contains(&mount.target) {
                    mount.target.clone()
                } else {
                    format!("{dir}{}", mount.volume)
                },
                read_only: uses.all(|other| other.read_only),
                shared: mount.shared,
                per_replica: mount.per_replica,
                replicated: mount.replicated,
                ..Mount::default()
            });
        }
    }
    kept
}

fn backup(full: &Spec, kept: &[Mount]) -> Option<Box<VolumeBackup>> {
    let saved = kept
        .iter()
        .filter(|mount| full.backs_up(&mount.of_slot(1).volume));
    let paths = Vec::from_iter(saved.map(|mount| mount.target.clone()));
    let command = Vec::new();
    (!paths.is_empty()).then(|| Box::new(VolumeBackup { command, paths }))
}

fn route(full: &Route) -> Route {
    Route {
        host: full.host.clone(),
        path: full.path.clone(),
        class: full.class,
        port: full.port(),
        target: full.target,
        certificate: None,
        feature: None,
    }
}
