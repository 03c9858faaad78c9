//! The surroundings of a Compose file, and what it defines besides services.

use service::Spec;
use service::graph::Graph;
pub use service::release::DependencyCondition as Condition;
use service::release::{self, ReleaseService};
use service::spec::REPLICATE_LABEL;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Longest name of a stack. It leaves room for the names of its secrets.
pub const STACK_NAME_LEN_MAX: usize = 40;
/// Maximum size of a file that becomes a secret.
pub const FILE_BYTES_MAX: usize = 64 << 10;

/// How a Compose file is read.
#[derive(Clone, Default)]
pub struct Project<'a> {
    /// Whether unsupported keys are ignored with a note.
    pub ignore_unsupported: bool,
    /// Whether the file is a stack. Otherwise names get no prefix, and there are neither uploads
    /// nor dependencies.
    pub is_stack: bool,
    /// Whether only the outline of the services is read, for a rehearsal: where they run, and how
    /// they are checked, replaced and called. Images, commands, variables and files may be missing.
    /// The result must not be applied.
    pub is_outline: bool,
    /// Overrides the name of the stack in the file.
    pub name: Option<&'a str>,
    /// Variables of the shell. They override those of the file `.env`.
    pub variables: BTreeMap<String, String>,
    /// Are read instead of `.env`.
    pub env_files: &'a [String],
    /// More Compose files. Each one overrides those before it.
    pub overrides: &'a [String],
    /// The chosen profiles. Empty: those of `COMPOSE_PROFILES`.
    pub profiles: &'a [String],
    pub files: Option<&'a dyn Files>,
}

/// The files of the machine that reads the Compose file. An error is the reason.
pub trait Files {
    /// None if there is no such file.
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, String>;
    fn inspect(&self, path: &str) -> Result<Entry, String>;
}

/// What is at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    Missing,
    File {
        bytes: u64,
        access: Access,
    },
    /// A directory, with its absolute path.
    Dir {
        path: String,
        entries: Vec<String>,
        access: Access,
    },
    /// A symbolic link, a socket or a device.
    Special,
}

/// The permissions and the owner of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Access {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

impl Access {
    /// Whether the owner decides who can read the file.
    pub(crate) fn is_private(self) -> bool {
        self.mode & 0o404 == 0o400
    }
}

/// What a stack needs besides the specifications of its services.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stack {
    pub name: String,
    /// The absolute path of the file, if the name is only that of its directory. Other projects may
    /// have directories of the same name.
    pub origin: Option<String>,
    /// Values that must be stored as secrets, by the provisional names in the specifications.
    pub uploads: BTreeMap<String, Upload>,
    /// Services whose profiles are not chosen. They are neither applied nor removed.
    pub inactive: Vec<String>,
    pub dependencies: Vec<Dependency>,
    /// Volumes that must exist already, each with its `FILE:LINE`.
    pub external_volumes: BTreeMap<String, String>,
    /// Volumes with `x-replicated: false`.
    pub local_volumes: BTreeSet<String>,
    /// By the name of the service. Its image is provisional until it is built.
    pub builds: BTreeMap<String, Build>,
    /// The services whose file leaves the order of updates to `apply`.
    pub without_update_order: Vec<String>,
    /// The writable directories of the project, by the names of their volumes.
    pub data_dirs: BTreeMap<String, DataDir>,
    pub missing_dirs: Vec<MissingDir>,
    /// The services whose `pull_policy` asks for the newest image of their tag, each with the age
    /// in milliseconds from which it does so.
    pub pull_after_ms: BTreeMap<String, u64>,
    /// The services whose `failure_action` leaves a failed update to the operator.
    pub without_rollback: BTreeSet<String>,
    /// The name of each service in the file, by its name in the cluster.
    pub keys: BTreeMap<String, String>,
    /// Only in an outline: why an `env_file` or an address could not be read, by service.
    pub unread: BTreeMap<String, String>,
}

impl Stack {
    /// Stores in each service what only the whole file shows: its dependencies, its peers, and what
    /// the services after it need. A cluster accepts these fields from feature level 0.2.
    pub fn link(&self, specs: &mut [Spec]) {
        for spec in specs.iter_mut().filter(|spec| spec.builtin.is_none()) {
            let names = self.needed_by(&spec.name);
            spec.depends_on.extend(names);
        }
        let graph = Graph::new(specs.iter());
        for spec in specs
            .iter_mut()
            .filter(|spec| spec.placement.peer_group.is_none())
        {
            spec.placement.peer_group = graph.peers(&spec.name).first().cloned();
        }
        service::grouping::set_upcoming(specs.iter_mut().collect());
    }

    /// The services of a release, from the final specifications.
    pub fn release(&self, specs: &[Spec]) -> Vec<ReleaseService> {
        let service = |spec: &Spec| {
            let links = self.dependencies.iter();
            let links = links.filter(|link| link.service == spec.name);
            let dependencies = links.map(|link| release::Dependency {
                service: link.needs.clone(),
                condition: link.condition,
                is_optional: !link.is_required,
                restart: link.restarts,
            });
            ReleaseService {
                dependencies: dependencies.collect(),
                no_rollback: self.without_rollback.contains(&spec.name),
                ..ReleaseService::new(spec.clone())
            }
        };
        specs.iter().map(service).collect()
    }

    /// Carries out `--replicate-volumes`, once the volumes of images are known. The `foreign` ones
    /// stay as they are: others own or use them, and a conversion would stop their tasks.
    pub fn replicate_volumes(&self, specs: &mut [Spec], foreign: &[String]) {
        for spec in specs.iter_mut().filter(|spec| spec.builtin.is_none()) {
            spec.labels
                .insert(REPLICATE_LABEL.to_owned(), "true".to_owned());
            let mut mounts = std::mem::take(&mut spec.volumes);
            for mount in &mut mounts {
                mount.replicated |= spec.can_replicate(mount)
                    && !self.local_volumes.contains(&mount.volume)
                    && !foreign.contains(&mount.volume);
            }
            spec.volumes = mounts;
        }
    }

    /// What must run for `service`. A job, such as a migration, stands for what it needs itself.
    fn needed_by(&self, service: &str) -> BTreeSet<String> {
        let (mut names, mut jobs, mut open) = (BTreeSet::new(), BTreeSet::new(), vec![service]);
        while let Some(next) = open.pop() {
            let links = self.dependencies.iter();
            for link in links.filter(|link| link.service == next && link.is_required) {
                if link.condition != Condition::Completed {
                    names.insert(link.needs.clone());
                } else if jobs.insert(&link.needs) {
                    open.push(link.needs.as_str());
                }
            }
        }
        names
    }
}

/// A directory of the project that seeds a volume when that is created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDir {
    /// As in the file.
    pub source: String,
    /// Where it is on this machine.
    pub path: String,
    /// Whether `x-data-dirs` lists it, so that nobody expects local edits to arrive.
    pub is_declared: bool,
    /// Its files that are also mounted by themselves, as configuration. Relative to it.
    pub separate_files: Vec<String>,
}

/// A read-only directory that this checkout of the project lacks, such as one that Git ignores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingDir {
    pub service: String,
    pub source: String,
    pub target: String,
}

/// Whether a file only keeps an empty directory in Git.
pub fn is_placeholder(name: &str) -> bool {
    [".gitignore", ".gitkeep", ".keep"].contains(&name)
}

/// How the image of a service is built.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Build {
    /// A directory or a URL.
    pub context: String,
    /// Options that Docker, Podman and Buildah share, each as one argument.
    pub options: Vec<String>,
    pub inline_dockerfile: Option<String>,
    /// Ids for the Dockerfile, with their names in [`Stack::uploads`].
    pub secrets: BTreeMap<String, String>,
    /// None: that of the workers.
    pub platform: Option<String>,
    /// Whether the file also names an image, which is used if a registry has it.
    pub may_pull: bool,
    /// A key that is an error only if the image is not pulled.
    pub unsupported: Option<String>,
}

/// The value of a secret, a config or a mounted file.
#[derive(Clone, PartialEq)]
pub struct Upload {
    /// A short name for people. Not unique.
    pub label: String,
    pub value: Vec<u8>,
}

impl fmt::Debug for Upload {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} ({} bytes)", self.label, self.value.len())
    }
}

/// `service` is created or changed only when `needs` meets the condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependency {
    pub service: String,
    pub needs: String,
    pub condition: Condition,
    /// Otherwise `service` is also applied if the condition is not met.
    pub is_required: bool,
    /// Whether a change of `needs` restarts `service`.
    pub restarts: bool,
    pub(crate) line: usize,
}
