//! The ending of a run with backups: one of them is restored on another machine, up to the end of
//! the archive, an entry or a time. Some topics are then restored again, with `restore-topic`.

use super::backups::Operator;
use super::claims::{Expected, current_state, offsets};
use super::storage::entries;
use super::{Copy, compare_objects, manager, run, run_until, separate, start_cluster};
use crate::cluster::Cluster;
use crate::cluster::operator::HOST;
use crate::cluster::shell::{KEY_FILE, Printed, STORAGE, Shell};
use crate::oracle::checks::converge;
use crate::run::ending::eventually;
use backup::Manifest;
use backup::log::{decode_entries, fetch_part, list_log, time_of};
use base::error::Code;
use base::types::Revision;
use bytes::Bytes;
use fleet::{Command, PutCondition};
use kv::HistoryQuery;
use madsim::time::sleep;
use rand::RngExt;
use rand::seq::IteratorRandom;
use rt::TaskGroup;
use scenarios::{Failure, failure};
use simdisk::CrashMode;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use workloads::salt::Salted;
use workloads::streams::history::REPLACED;
use workloads::streams::transactional::TOPIC;

pub(super) struct Restore<'a> {
    operator: &'a Operator,
    rng: Salted,
}

/// What the operator asks for, and must get.
struct Target {
    backup: Manifest,
    /// Each begins with a space.
    arguments: String,
    last_entry: u64,
    complete_until: Duration,
    /// Whether it is the final state of the source.
    is_final: bool,
}

impl<'a> Restore<'a> {
    pub(super) fn new(operator: &'a Operator) -> Self {
        let rng = operator.source.world.stream("backups.restore");
        Restore { operator, rng }
    }

    pub(super) async fn run(mut self, removed_topics: BTreeSet<String>) -> Result<Copy, Failure> {
        let source = &self.operator.source;
        let target = self.choose_target().await?;
        let splits_transactions = self.verify_all().await?;
        let cluster = start_cluster(source, "restored").await?;
        let name = manager(&cluster);
        separate(source, &cluster);
        cluster.power_off_managers().await;
        let line = format!(
            "backup restore{} {STORAGE} --config {name}.toml --recovery-key-file {KEY_FILE}",
            target.arguments
        );
        let printed = self.restore_under_faults(&cluster, &line).await?;
        let found = printed.record_new_cluster(&cluster)?;
        let wanted = target.last_entry;
        if found != wanted {
            return Err(failure!(
                RestoreComplete,
                "`{line}` ends at entry {found}, not {wanted}"
            ));
        }
        // The command has reported success, so its files must be durable.
        simdisk::disk(&name).power_loss(CrashMode::LoseAll);
        cluster.start_process(&name);
        converge(&cluster).await?;
        eventually(async || crate::access::log_in_to_copy(&cluster, source)).await?;
        source
            .recorder
            .sometimes("a backup of a generated workload was restored");
        eventually(async || check_old_watch(source, &cluster).await).await?;
        if self.rng.random_bool(0.4) {
            self.restore_topics(&cluster, &target).await?;
        }
        if target.is_final {
            compare_objects(source, &cluster).await?;
            let expected = eventually(async || Expected::read(source).await).await?;
            eventually(async || expected.check_offsets(&cluster).await).await?;
        }
        eventually(async || check_identifiers(source, &cluster).await).await?;
        let state = eventually(async || current_state(&cluster).await).await?;
        let mut transaction_offsets = None;
        if !splits_transactions && state.streams.topics.contains_key(TOPIC) {
            let all = eventually(async || offsets(&cluster, true).await).await?;
            let own = all.into_iter().filter(|((_, topic, _), _)| topic == TOPIC);
            transaction_offsets = Some(
                own.map(|((group, ..), (offset, _))| (group, offset))
                    .collect(),
            );
        }
        Ok(Copy {
            cluster,
            complete_until: target.complete_until,
            splits_transactions,
            transaction_offsets,
            cuts: Default::default(),
            removed_topics,
        })
    }

    async fn choose_target(&mut self) -> Result<Target, Failure> {
        let operator = self.operator;
        let (source, storage) = (&operator.source, &operator.storage);
        let has_topics = !operator.may_lack_topics.get();
        let is_cut_short = operator.is_cut_short.get();
        // A restore refuses to replay a rotation of the data key. The key's id is its entry.
        let rotated_at = crate::workers::newest(source).access.keyring.id;
        let has_current_key = |name: &str| entries(name).0 >= rotated_at;
        let needs_backup = storage
            .backups()
            .pop()
            .is_some_and(|it| !has_current_key(&it));
        let under_load = operator
            .complete_until
            .get()
            .filter(|_| has_topics && (is_cut_short || self.rng.random_bool(0.4) && !needs_backup));
        let complete_until = under_load.unwrap_or(source.recorder.now());
        if under_load.is_none() && has_topics && !source.plan.machines && self.rng.random_bool(0.3)
        {
            eventually(async || operator.archive_idle_cluster().await).await?;
        } else if under_load.is_none() {
            // It builds on what the commands under faults have left.
            let command = if self.rng.random_bool(0.6) && !needs_backup {
                "archive --once"
            } else {
                "create"
            };
            let line = format!("backup {command} {STORAGE}");
            eventually(async || run(source, &operator.shell(), &line).await).await?;
        }
        let mut kept = storage.backups();
        let created = operator.created.take().into_iter();
        let chosen = created
            .filter(|(name, _)| kept.contains(name) && has_current_key(name))
            .choose(&mut *self.rng);
        let Some((name, began)) =
            chosen.filter(|_| has_topics && !is_cut_short && self.rng.random_bool(0.5))
        else {
            let newest = kept.pop().ok_or("the storage has no backup")?;
            return Ok(Target {
                backup: operator.manifest(&newest).await?,
                arguments: String::new(),
                last_entry: storage.log_end(entries(&newest).0),
                complete_until,
                is_final: under_load.is_none(),
            });
        };
        let backup = operator.manifest(&name).await?;
        let end = storage.log_end(backup.index.0);
        let earlier = match self.rng.random_range(0..6) {
            0 => None,
            1 | 2 => self.choose_time(&backup, end).await,
            _ => self.choose_entry(&backup, end),
        };
        let (arguments, last_entry) = earlier.unwrap_or((format!(" {name}"), end));
        if last_entry < end {
            source
                .recorder
                .sometimes("a restore ended inside the archive");
        }
        Ok(Target {
            backup,
            arguments,
            last_entry,
            complete_until: began,
            is_final: false,
        })
    }

    /// Prefers the first and the last entries of objects.
    fn choose_entry(&mut self, backup: &Manifest, end: u64) -> Option<(String, u64)> {
        let range = backup.index.0..=end;
        let parts = self.operator.storage.names(".log");
        let bounds = parts
            .iter()
            .flat_map(|name| <[u64; 2]>::from(entries(name)));
        let others = [backup.index.0, self.rng.random_range(range.clone())];
        let entry = bounds
            .chain(others)
            .filter(|entry| range.contains(entry))
            .choose(&mut *self.rng)?;
        Some((format!(" --to-entry {entry}"), entry))
    }

    /// Chooses the time of an archived entry. The restore must end before the first later one.
    async fn choose_time(&mut self, backup: &Manifest, end: u64) -> Option<(String, u64)> {
        let (storage, mut times) = (self.operator.decrypted().await.ok()?, BTreeMap::new());
        for part in list_log(&storage).await.ok()? {
            for entry in decode_entries(&fetch_part(&storage, &part).await.ok()?).ok()? {
                times.insert(entry.index, time_of(&entry));
            }
        }
        times.retain(|index, _| *index > backup.index.0 && *index <= end);
        let time_ms = backup.time_ms.max(*times.values().choose(&mut *self.rng)?);
        let (next, _) = times
            .into_iter()
            .find(|(_, other_ms)| *other_ms > time_ms)?;
        let time = cli::table::time(time_ms).replace('Z', &format!(".{:03}Z", time_ms % 1_000));
        Some((
            format!(" {} --to-time {time}", backup.object_name()),
            next - 1,
        ))
    }

    /// Failed commands and pruning must have left all backups intact. Returns whether one warns of
    /// partial transactions.
    async fn verify_all(&self) -> Result<bool, Failure> {
        let (operator, mut warns) = (self.operator, false);
        for name in operator.storage.backups() {
            let line = format!("backup verify {name} {STORAGE}");
            warns |= run(&operator.source, &operator.shell(), &line)
                .await?
                .text
                .contains("WARNING");
        }
        Ok(warns)
    }

    /// With a corrupt object or a failing storage, a restore may fail or warn, and is then repeated
    /// without the fault. If it succeeds, its result is judged like any other.
    async fn restore_under_faults(
        &mut self,
        cluster: &Cluster,
        line: &str,
    ) -> Result<Printed, Failure> {
        let operator = self.operator;
        let (source, storage, name) = (&operator.source, &operator.storage, manager(cluster));
        let shell = operator
            .shell()
            .with_configs(cluster)
            .with_file(KEY_FILE, operator.recovery_keys().join("\n"));
        let restore = async || {
            cluster.erase_manager(&name);
            simdisk::disk(&name).power_on();
            run(source, &shell, line).await
        };
        if self.rng.random_bool(0.4) {
            return restore().await;
        }
        let suffix = [".backup", ".log", ".partition", ".records"][self.rng.random_range(0..4)];
        // Newer objects are more likely to be needed.
        let victim = storage
            .names(suffix)
            .into_iter()
            .rev()
            .take(4)
            .choose(&mut *self.rng);
        let victim = victim.filter(|_| self.rng.random_bool(0.8));
        match &victim {
            Some(victim) => storage.damage(victim),
            None => storage.fail(0.05),
        }
        let first = restore().await;
        storage.fail(0.0);
        // Of the archived topics, `verify` reads only what the last cut needs.
        if let (Some(victim), Err(why)) = (&victim, &first)
            && suffix != ".records"
            && self.verify_all().await.is_ok()
        {
            return Err(failure!(
                UnsafeSteps,
                "`verify` accepts the corrupt {victim}, but {why}"
            ));
        }
        storage.repair();
        match first {
            Ok(printed) if !printed.text.contains("up to a gap in") => Ok(printed),
            _ => {
                source
                    .recorder
                    .sometimes("a restore noticed a fault of the storage");
                restore().await
            }
        }
    }

    /// Removes or overwrites topics of the copy, and brings them back before their audit.
    async fn restore_topics(&mut self, cluster: &Cluster, target: &Target) -> Result<(), Failure> {
        let source = &self.operator.source;
        let mut shell = Shell::new(&[cluster], self.operator.storage.open());
        // The copy has the storage keys up to its last entry. The archive may have later ones.
        if !target.is_final {
            let keys = self.operator.recovery_keys().join(" ");
            shell = shell.with_variable("SEAWORTHY_RECOVERY_KEY", &keys);
        }
        let state = cluster
            .handle(&manager(cluster))
            .ok_or("the restored manager has exited")?
            .cluster();
        for topic in target
            .backup
            .topics
            .iter()
            .flat_map(|topics| &topics.definitions)
        {
            let name = topic.name.as_str();
            if [topics::OFFSETS, REPLACED].contains(&name)
                || !state.streams.topics.contains_key(&topic.name)
                || self.rng.random_bool(0.2)
            {
                continue;
            }
            let mut line = format!("backup restore-topic {name} {STORAGE} --replace");
            if !target.arguments.is_empty() {
                line += &format!(" --backup {}", target.backup.object_name());
            }
            // Otherwise groups that the named backup lacks would keep later offsets.
            if self.rng.random_bool(0.6) || name == TOPIC && !target.arguments.is_empty() {
                run(source, &shell, &format!("topic rm {name}")).await.ok();
            } else if target.is_final && self.rng.random_bool(0.5) {
                line += &format!(
                    " --partition {}",
                    self.rng.random_range(0..topic.partitions)
                );
            }
            if self.rng.random_bool(0.3) {
                let stop = sleep(Duration::from_millis(self.rng.random_range(0..200)));
                run_until(source, &shell, &line, stop).await.ok();
            }
            eventually(async || run(source, &shell, &line).await).await?;
            source
                .recorder
                .sometimes("a topic was restored into a running cluster");
        }
        Ok(())
    }
}

/// Clients and workers of the source may still use ids that it gave out after the backup. So the
/// copy must give out none of those, nor any other that the source has ever used.
async fn check_identifiers(source: &Cluster, copy: &Cluster) -> Result<(), Failure> {
    const SERVICE: &str = "created-after-the-restore";
    let (spec, condition) = (service::Spec::new(SERVICE, &["sim"]), PutCondition::None);
    let put = Command::ServicePut { spec, condition };
    let created = super::leader(copy)?.command(&put, None).await;
    created.map_err(|error| failure!("creating a service in the copy: {error}"))?;

    let state = current_state(copy).await?;
    let service = state
        .fleet
        .service(SERVICE)
        .ok_or("the copy lacks a new service")?;
    let task = state.fleet.view.tasks.of_service(service.id).next();
    let task = task.ok_or("the copy creates no task")?;

    let tasks = TaskGroup::default();
    let client = copy.client(HOST, &tasks, copy.access.client_options());
    let session = client.open_session().await;
    tasks.stop().await;
    let session = session.map_err(|error| failure!("opening a session in the copy: {error}"))?;

    // Most ids are the indexes of their entries.
    let (old, new) = (super::leader(source)?, super::leader(copy)?.status());
    let (old_task, old) = (
        old.cluster().fleet.view.next_task.0.saturating_sub(1),
        old.status(),
    );
    let old_member = old.members.iter().map(|known| known.member.id).max();
    for (what, new_id, old_id) in [
        ("service", service.id.0, old.last_index.0),
        ("session", session.0, old.last_index.0),
        ("task", task.id.0, old_task),
        ("member", new.id.0, old_member.unwrap_or_default()),
        ("term", new.term.0, old.term.0),
    ] {
        if new_id <= old_id {
            source.recorder.fail(failure!(
                Counters,
                "counters_reused: the copy has {what} {new_id}, and the source had {old_id}"
            ));
        }
    }
    Ok(())
}

/// A watcher of the source may have seen changes that the copy lacks, so it must not resume there.
async fn check_old_watch(source: &Cluster, copy: &Cluster) -> Result<(), Failure> {
    let next = source.key_history.lock().last() as u64 + 1;
    let handle = copy
        .handle(&manager(copy))
        .ok_or("the restored manager has exited")?;
    let no_limit = Bytes::from_static(&[0]);
    let query = HistoryQuery::new(Revision(next), no_limit.clone(), no_limit);
    match handle.history(query).await {
        Err(error) if error.code == Code::Compacted => Ok(()),
        _ => Err(failure!(
            OldClients,
            "old_client_misled: revision {next} is not compacted after a restore"
        )),
    }
}
