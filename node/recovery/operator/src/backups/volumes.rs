//! The volumes of a backup: copies them to the storage, verifies them, and brings them back.

use super::command_lock::CommandLock;
use super::fetch::find;
use super::reason;
use crate::volumes::{Export, ExportMethod, Import};
use crate::{Progress, local};
use api_types::Call;
use api_types::exec::ExecRequest;
use api_types::header::ConsistencyName;
use api_types::operations::{ListServiceTasks, ListServices, ListVolumes, ShowExec, StartExec};
use api_types::params::{CONSISTENCY, EXEC, SERVICE, STDERR_OFFSET, STDOUT_OFFSET, TASK};
use api_types::volumes::{ImportRequest, VolumeInfo};
use backup::Manifest;
use backup::archive::manifests_of;
use backup::fetched::Until;
use backup::volumes::{StoredVolume, VolumeObjects};
use base::types::TaskId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::{Error, Remote};
use rt::storage::Storage;
use service::spec::Mode;
use service::{Spec, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time for all commands of a stack. One that hangs must not prevent all later backups.
const COMMAND_TIMEOUT: Duration = Duration::from_hours(4);
/// How much of a failed command's last errors is shown.
const OUTPUT_BYTES_MAX: usize = 300;

/// The volumes in a backup, besides those that their services want there.
#[derive(Clone, Debug, Default)]
pub struct VolumeChoice {
    pub volumes: Vec<String>,
    pub all_volumes: bool,
    /// None, whatever the services want.
    pub without_volumes: bool,
    /// How long the writers of a volume may be frozen; the managers have a default.
    pub pause_max: Option<Duration>,
    /// How long the commands of one stack may delay the backup of another. None: four hours.
    pub delay_max: Option<Duration>,
}

/// The backup commands of one run.
struct Commands {
    results: BTreeMap<TaskId, Result<(), String>>,
    /// The time that each stack gets.
    budget: Duration,
    /// By stack, or by service if it has none.
    spent: BTreeMap<String, Duration>,
}

/// Stores the chosen volumes and adds them to the manifest. One that fails does not cost the rest
/// of the backup. Returns the names of all volumes of the cluster. `holder` is a random number.
pub(super) async fn store(
    remote: &Remote,
    storage: &Storage,
    manifest: &mut Manifest,
    choice: &VolumeChoice,
    holder: u64,
) -> Result<Vec<String>, Error> {
    // A backup needs no leader.
    let call = Call::<ListVolumes>::new().with(&CONSISTENCY, ConsistencyName::Local);
    let mut volumes = remote.list(call).await?.0.volumes;
    let names = Vec::from_iter(volumes.iter().map(|volume| volume.name.clone()));
    check_known(&choice.volumes, &names, "the cluster")?;
    if names.is_empty() || choice.without_volumes {
        return Ok(names);
    }
    let specs = list_specs(remote).await?;
    volumes.retain(
        |VolumeInfo {
             name, worker_path, ..
         }| {
            choice.all_volumes && worker_path.is_none()
                || choice.volumes.contains(name)
                || specs.iter().any(|spec| spec.backs_up(name))
        },
    );
    volumes.retain(|volume| !has_lost_its_slot(volume, &specs));
    // They change the name of the backup.
    manifest.volumes = volumes
        .iter()
        .map(|volume| StoredVolume::new(&volume.name))
        .collect();
    let backup = manifest.object_name();
    let has_neighbours = volumes.iter().any(|it| it.stack != volumes[0].stack);
    let delay_max = choice.delay_max.filter(|_| has_neighbours);
    let mut commands = Commands {
        results: BTreeMap::new(),
        budget: COMMAND_TIMEOUT.min(delay_max.unwrap_or(Duration::MAX)),
        spent: BTreeMap::new(),
    };
    for group in groups(&volumes) {
        let has_commands = group.iter().any(|at| {
            specs
                .iter()
                .any(|spec| command_for(spec, &volumes[*at]).is_some())
        });
        let copying = Box::pin(async {
            // All commands come before the snapshot: each may write to any of these volumes.
            let mut prepared = Vec::new();
            for &at in &group {
                let preparing = async {
                    for spec in &specs {
                        prepare(remote, spec, &volumes[at], &mut commands).await?;
                    }
                    Ok(())
                };
                match preparing.await {
                    Ok(()) => prepared.push(at),
                    Err(error) => manifest.volumes[at].error = Some(reason(&error)),
                }
            }
            let mut copy = async |method| {
                copy_group(
                    remote,
                    storage,
                    &backup,
                    &mut manifest.volumes,
                    &prepared,
                    method,
                )
                .await
            };
            // What looks like a dump may be live data, which then gets a snapshot after all.
            let are_dumps = prepared.iter().all(|at| is_dump(&volumes[*at], &specs));
            if !(are_dumps && copy(ExportMethod::Dump).await) {
                let pause_max = choice.pause_max;
                copy(ExportMethod::Snapshot { pause_max }).await;
            }
        });
        let lock = CommandLock { remote, holder };
        let copied = if has_commands {
            lock.hold_during(copying).await
        } else {
            copying.await;
            Ok(())
        };
        for &at in &group {
            manifest.volumes[at].group = (group.len() > 1).then_some(group[0]);
            if let Err(error) = &copied {
                manifest.volumes[at].error = Some(reason(error));
            }
        }
    }
    Ok(names)
}

/// Whether a service backs up only some of its paths, this one among them, after a command.
fn is_dump(volume: &VolumeInfo, specs: &[Spec]) -> bool {
    let users = specs.iter().filter(|spec| spec.backs_up(&volume.name));
    users
        .filter_map(|spec| spec.backup.as_ref())
        .any(|backup| !backup.command.is_empty() && !backup.paths.is_empty())
}

/// Stores the `volumes` with the indexes `group`, and records each result. Returns whether all
/// have succeeded.
async fn copy_group(
    remote: &Remote,
    storage: &Storage,
    backup: &str,
    volumes: &mut [StoredVolume],
    group: &[usize],
    method: ExportMethod,
) -> bool {
    let mut exports = Vec::new();
    for &at in group {
        let earlier = volumes[at].clone();
        volumes[at] = StoredVolume::new(&earlier.name);
        if earlier.bytes > 0 {
            // It is of another point in time. Leftovers only take space.
            let objects = VolumeObjects::new(storage, backup, &earlier.name);
            objects.delete(earlier).await.ok();
        }
        let first = exports.first().map(|(_, export)| export);
        match Export::start(remote, &volumes[at].name, method, first).await {
            Ok(export) => exports.push((at, export)),
            Err(error) => volumes[at].error = Some(reason(&error)),
        }
    }
    for (at, export) in exports {
        let objects = VolumeObjects::new(storage, backup, &volumes[at].name);
        match upload(export, objects).await {
            Ok(stored) => volumes[at] = stored,
            Err(why) => volumes[at].error = Some(why),
        }
    }
    group.iter().all(|at| volumes[*at].error.is_none())
}

/// The indexes of the volumes that need a common snapshot: those on one worker that a service
/// connects, directly or through other volumes.
fn groups(volumes: &[VolumeInfo]) -> Vec<Vec<usize>> {
    let mut groups: Vec<Vec<usize>> = Vec::new();
    for (at, volume) in volumes.iter().enumerate() {
        let is_connected = |other: &usize| {
            let other = &volumes[*other];
            volume.copy.and(other.copy).is_some()
                && volume.node_id == other.node_id
                && volume
                    .services
                    .iter()
                    .any(|name| other.services.contains(name))
        };
        let connected = groups.extract_if(.., |group| group.iter().any(is_connected));
        let merged = connected.flatten().chain([at]).collect();
        groups.push(merged);
    }
    groups
}

/// An error for each corrupt volume or image layer.
pub async fn verify(storage: &Storage, manifest: &Manifest) -> Vec<String> {
    let (backup, mut damaged) = (manifest.object_name(), Vec::new());
    let mut archives = Vec::from_iter(manifest.volumes.iter().map(|stored| (&backup, stored)));
    archives.extend(
        manifest
            .images
            .layers
            .values()
            .map(|layer| (&layer.backup, &layer.archive)),
    );
    for (backup, stored) in archives {
        let mut objects = VolumeObjects::new(storage, backup, &stored.name);
        while let Some(read) = objects.read(stored).await.transpose() {
            if let Err(error) = read {
                damaged.push(error.to_string());
                break;
            }
        }
    }
    damaged
}

/// Brings the volumes of a backup into a running cluster.
pub struct Restore<'a> {
    pub remote: &'a Remote,
    pub storage: &'a Storage,
    /// Empty: all.
    pub volumes: Vec<String>,
    /// Whether those that still have files get the old ones.
    pub replace: bool,
    /// The volume that gets the files, instead of the only one in `volumes`.
    pub into: Option<String>,
    pub progress: Progress<'a>,
}

impl Restore<'_> {
    /// Returns what has become of each volume, also of lost ones that the backup lacks.
    ///
    /// Scheduled backups go on after a machine has died, without its volumes. So a volume that has
    /// failed comes from the last earlier backup that has it.
    pub async fn run(
        &self,
        backup: Option<String>,
    ) -> Result<BTreeMap<String, Result<String, String>>, Error> {
        if self.into.is_some() && self.volumes.len() != 1 {
            return Err(Error::usage("--into needs exactly one --volume", ""));
        }
        // Live files are never overwritten from another backup than the named one.
        let is_exact = backup.is_some() && self.replace;
        let manifest = find(self.storage, backup, Until::default())
            .await?
            .manifest
            .map_err(local)?;
        let names = Vec::from_iter(manifest.volumes.iter().map(|stored| stored.name.clone()));
        check_known(&self.volumes, &names, "the backup")?;
        let mut candidates = Vec::new();
        if !is_exact && !manifest.is_complete() {
            candidates = manifests_of(self.storage, manifest.cluster)
                .await
                .map_err(local)?;
            candidates.retain(|other| other.position() <= manifest.position());
            candidates.sort_by_key(Manifest::position);
        }
        let present = self
            .remote
            .list(Call::<ListVolumes>::new())
            .await?
            .0
            .volumes;
        let specs = list_specs(self.remote).await?;
        let mut results = BTreeMap::new();
        for VolumeInfo {
            name, worker_path, ..
        } in present
            .iter()
            .filter(|volume| is_lost(volume) && self.volumes.is_empty())
            .filter(|volume| !has_lost_its_slot(volume, &specs))
        {
            let why = match worker_path {
                Some(path) => format!(
                    "it refers to {path}, which is not in any backup: restore that path manually; \
                     if its worker was removed, then run: seaworthy volume rm {name}"
                ),
                None => format!(
                    "lost, and not in the backup; to start without its files: seaworthy volume import {name} --empty"
                ),
            };
            results.insert(name.clone(), Err(why));
        }
        for stored in &manifest.volumes {
            if self.volumes.is_empty() || self.volumes.contains(&stored.name) {
                let name = self.into.as_ref().unwrap_or(&stored.name);
                let now = present.iter().find(|volume| volume.name == *name);
                let mut newest_first = candidates.iter().rev();
                let (source, stored) = newest_first
                    .find_map(|other| Some((other, other.consistent_volume(&stored.name)?)))
                    .unwrap_or((&manifest, stored));
                let result = self.restore(source, stored, name, now, &specs).await;
                results.insert(name.clone(), result.map_err(|error| reason(&error)));
            }
        }
        Ok(results)
    }

    /// Gives the files of `stored` to the volume `name`.
    async fn restore(
        &self,
        manifest: &Manifest,
        stored: &StoredVolume,
        name: &str,
        now: Option<&VolumeInfo>,
        specs: &[Spec],
    ) -> Result<String, Error> {
        let (backup, replace) = (manifest.object_name(), self.replace);
        let flags = format!("--volume {} --replace", stored.name);
        let kept = now.filter(|now| now.copy.is_some() && !is_lost(now) && !replace);
        if let Some(node) = kept.and_then(|now| now.node.as_ref()) {
            // An export that is never read only checks that the files exist.
            return match Export::start(self.remote, name, ExportMethod::Dump, None).await {
                Ok(_) => Ok(format!("kept as it is on {node}; to overwrite it: {flags}")),
                Err(error) => Err(local(format!(
                    "{}; if its files are permanently lost, use {flags}",
                    reason(&error)
                ))),
            };
        }
        if let Some(why) = &stored.error {
            let has_it = |other: &StoredVolume| other.name == stored.name && other.error.is_none();
            let all = manifests_of(self.storage, manifest.cluster)
                .await
                .map_err(local)?;
            let others = all
                .into_iter()
                .filter(|other| other.volumes.iter().any(has_it));
            let newest = others.max_by_key(Manifest::position);
            let other = newest.map_or("no other one".to_owned(), |other| other.object_name());
            return Err(local(format!("not in this backup ({why}); {other} has it")));
        }
        if now.is_some_and(|now| has_lost_its_slot(now, specs)) {
            return Err(local(format!(
                "its worker was removed, and its service has a new volume on each other one: \
                 choose one in `seaworthy volume ls`, and use {flags} --into NAME"
            )));
        }
        (self.progress)(&format!("restoring volume {name} ..."));
        let mut import = Import::start(
            self.remote,
            name,
            &ImportRequest {
                replace,
                ..ImportRequest::default()
            },
        )
        .await?;
        let mut objects = VolumeObjects::new(self.storage, &backup, &stored.name);
        let writing = async {
            while let Some(object) = objects.read(stored).await.map_err(local)? {
                import.write(&object).await?;
            }
            Ok(())
        };
        let written = writing.await;
        let node = import.finish(written).await?.node.unwrap_or_default();
        let age_s = self.remote.clock.wall_ms().saturating_sub(manifest.time_ms) / 1_000;
        let (hours, minutes) = (age_s / 3_600, age_s / 60 % 60);
        let done = format!("restored on {node} from {backup}, which is {hours}h {minutes}m old");
        Ok(match stored.changed_files {
            0 => done,
            count => format!("{done}; WARNING: {count} files had changed during the backup"),
        })
    }
}

/// Whether it is the volume of a global service on a removed worker. No task will use it again.
fn has_lost_its_slot(volume: &VolumeInfo, specs: &[Spec]) -> bool {
    let global = specs.iter().filter(|spec| spec.mode == Mode::Global);
    let mut mounts = global.filter_map(|spec| spec.mount_of(&volume.name, 0));
    volume.node_removed && mounts.any(|mount| mount.per_replica)
}

async fn list_specs(remote: &Remote) -> Result<Vec<Spec>, Error> {
    let call = Call::<ListServices>::new().with(&CONSISTENCY, ConsistencyName::Local);
    let services = remote.list(call).await?.0.services;
    Ok(services.into_iter().map(|service| service.spec).collect())
}

fn is_lost(volume: &VolumeInfo) -> bool {
    volume.lost || volume.node_removed
}

fn check_known(wanted: &[String], known: &[String], owner: &str) -> Result<(), Error> {
    match wanted.iter().find(|name| !known.contains(name)) {
        Some(name) => Err(Error::usage(
            format!("{owner} has no volume {name}"),
            "check the value of --volume",
        )),
        None => Ok(()),
    }
}

/// Stores an archive completely, or not at all.
async fn upload(
    mut export: Export,
    mut objects: VolumeObjects<'_>,
) -> Result<StoredVolume, String> {
    let uploading = async {
        while let Some(part) = export.next_part().await? {
            objects.write(&part).await.map_err(local)?;
        }
        objects.finish().await.map_err(local)
    };
    match uploading.await {
        Ok(stored) => Ok(StoredVolume {
            pause_ms: Some(export.pause_ms),
            ..stored
        }),
        Err(error) => Err(match objects.discard().await {
            Ok(()) => reason(&error),
            Err(left) => format!("{}; cannot delete its parts: {left}", reason(&error)),
        }),
    }
}

fn command_for<'s>(spec: &'s Spec, volume: &VolumeInfo) -> Option<&'s [String]> {
    let command = spec.backup.as_ref()?.command.as_slice();
    (!command.is_empty() && spec.replicas > 0 && spec.backs_up(&volume.name)).then_some(command)
}

/// Runs the command of `spec` in a task that has `volume`, unless it has already run there.
async fn prepare(
    remote: &Remote,
    spec: &Spec,
    volume: &VolumeInfo,
    commands: &mut Commands,
) -> Result<(), Error> {
    let Some(command) = command_for(spec, volume) else {
        return Ok(());
    };
    let failed = |why: &str| local(format!("the backup command of {}: {why}", spec.name));
    let call = Call::<ListServiceTasks>::new().with(&SERVICE, spec.name.as_str());
    let mut tasks = remote.list(call).await?.0.tasks.into_iter();
    let task = tasks.find(|task| task.state == State::Running && volume.tasks.contains(&task.id));
    let task = task.ok_or_else(|| failed("no task is running"))?.id;
    if let Some(result) = commands.results.get(&task) {
        return result.clone().map_err(|why| failed(&why));
    }

    let owner = spec.stack.as_ref().unwrap_or(&spec.name);
    let spent = commands.spent.entry(owner.clone()).or_default();
    let began = remote.clock.now();
    let left = commands.budget.saturating_sub(*spent);
    let result = match remote
        .clock
        .timeout(left, exec(remote, task, command))
        .await
    {
        Ok(ended) => ended.map_err(|error| reason(&error)),
        Err(_) => Err(format!(
            "timeout: the commands of {owner} may take {} s in each backup",
            commands.budget.as_secs()
        )),
    };
    *spent += remote.clock.now().since(began);
    commands.results.insert(task, result.clone());
    result.map_err(|why| failed(&why))
}

async fn exec(remote: &Remote, task: TaskId, command: &[String]) -> Result<(), Error> {
    let request = ExecRequest {
        command: command.to_vec(),
        ..ExecRequest::default()
    };
    let (started, _) = remote
        .call(Call::<StartExec>::new().with(&TASK, task).body(&request))
        .await?;
    let (mut stdout_offset, mut stderr_offset, mut errors) = (0_u64, 0_u64, Vec::new());
    loop {
        let call = Call::<ShowExec>::new()
            .with(&TASK, task)
            .with(&EXEC, started.exec)
            .with(&STDOUT_OFFSET, stdout_offset)
            .with(&STDERR_OFFSET, stderr_offset);
        let (output, _) = remote.call(call).await?;
        let stderr = STANDARD.decode(output.stderr_base64).map_err(local)?;
        stdout_offset += STANDARD.decode(output.stdout_base64).map_err(local)?.len() as u64;
        stderr_offset += stderr.len() as u64;
        errors.extend(stderr);
        errors.drain(..errors.len().saturating_sub(OUTPUT_BYTES_MAX));
        match output.exit_code {
            None => {}
            Some(0) => return Ok(()),
            Some(code) => {
                return Err(local(format!(
                    "exit code {code}: {:?}",
                    String::from_utf8_lossy(&errors).trim()
                )));
            }
        }
    }
}
