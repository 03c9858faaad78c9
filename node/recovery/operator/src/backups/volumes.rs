//! Chooses the volumes of a backup, runs their backup commands, and has them copied.

use super::command_lock::CommandLock;
use super::volume_copy::Copier;
use super::{Options, Repository, reason};
use crate::local;
use crate::volumes::ExportMethod;
use api_types::Call;
use api_types::exec::ExecRequest;
use api_types::header::ConsistencyName;
use api_types::operations::{ListServiceTasks, ListServices, ListVolumes, ShowExec, StartExec};
use api_types::params::{CONSISTENCY, EXEC, SERVICE, STDERR_OFFSET, STDOUT_OFFSET, TASK};
use api_types::volumes::VolumeInfo;
use backup::Manifest;
use backup::volumes::StoredVolume;
use base::types::TaskId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::{Error, Remote};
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
    repository: &Repository,
    manifest: &mut Manifest,
    wanted: &Options,
    holder: u64,
) -> Result<Vec<String>, Error> {
    let choice = &wanted.volumes;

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
    if volumes.is_empty() {
        return Ok(names);
    }

    // They change the name of the backup.
    manifest.volumes = volumes
        .iter()
        .map(|volume| StoredVolume::new(&volume.name))
        .collect();
    let copier = Copier::new(remote, repository, manifest, wanted.is_full).await?;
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
                Box::pin(copier.copy_group(&mut manifest.volumes, &prepared, method)).await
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
pub(super) fn is_dump(volume: &VolumeInfo, specs: &[Spec]) -> bool {
    let users = specs.iter().filter(|spec| spec.backs_up(&volume.name));
    users
        .filter_map(|spec| spec.backup.as_ref())
        .any(|backup| !backup.command.is_empty() && !backup.paths.is_empty())
}

/// The indexes of the volumes that need a common snapshot: those on one worker that a service
/// connects, directly or through other volumes.
pub(super) fn groups(volumes: &[VolumeInfo]) -> Vec<Vec<usize>> {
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

/// Whether it is the volume of a global service on a removed worker. No task will use it again.
pub(super) fn has_lost_its_slot(volume: &VolumeInfo, specs: &[Spec]) -> bool {
    let global = specs.iter().filter(|spec| spec.mode == Mode::Global);
    let mut mounts = global.filter_map(|spec| spec.mount_of(&volume.name, 0));
    volume.node_removed && mounts.any(|mount| mount.per_replica)
}

pub(super) async fn list_specs(remote: &Remote) -> Result<Vec<Spec>, Error> {
    let call = Call::<ListServices>::new().with(&CONSISTENCY, ConsistencyName::Local);
    let services = remote.list(call).await?.0.services;
    Ok(services.into_iter().map(|service| service.spec).collect())
}

pub(super) fn check_known(wanted: &[String], known: &[String], owner: &str) -> Result<(), Error> {
    match wanted.iter().find(|name| !known.contains(name)) {
        Some(name) => Err(Error::usage(
            format!("{owner} has no volume {name}"),
            "check the value of --volume",
        )),
        None => Ok(()),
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
