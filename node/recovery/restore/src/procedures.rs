//! The two procedures from their beginning to their end: the control group first, then the
//! partitions, and last the write that makes the data directory usable.

use crate::{
    ArchivedLog, Created, NewCluster, RecoverySource, Replayed, Unfinished, begin_from_snapshot,
    compare,
};
use backup::fetched::FetchedBackup;
use backup::log::decode_entries;
use backup::restored::{Comparison, Error, Recovered, RecoveryOptions};
use backup::topics::StoredTopics;
use base::config::Config;
use base::knobs::Knobs;
use broker::restore::Restorer;
use host::datadir::RECOVERY_FILE;
use rt::{Env, IoThread};
use state::ClusterState;
use std::path::PathBuf;
use stream::backup::RestoredPartition;

/// The result of [`from_backup_with_former`].
pub struct FromBackup {
    pub created: Created,
    pub partitions: Vec<RestoredPartition>,
    pub replayed: Replayed,
    /// The last state of the old cluster, including what the new one does not inherit.
    pub former: ClusterState,
}

/// Creates a cluster from `backup`, in the data directory of `config`.
pub async fn from_backup(
    env: &Env,
    config: &Config,
    backup: &FetchedBackup,
    adopts_workers: bool,
) -> Result<(Created, Vec<RestoredPartition>, Replayed), Error> {
    let made = from_backup_with_former(env, config, backup, adopts_workers).await?;
    Ok((made.created, made.partitions, made.replayed))
}

/// As [`from_backup`], for a caller that takes over from the old cluster.
pub async fn from_backup_with_former(
    env: &Env,
    config: &Config,
    backup: &FetchedBackup,
    adopts_workers: bool,
) -> Result<FromBackup, Error> {
    // The work does not hold the backup: if this command is interrupted, its copy is removed.
    let (config, snapshot) = (config.clone(), backup.snapshot.clone());
    let (files, gap, until) = (backup.log.clone(), backup.gap.clone(), backup.until);
    let data_key = backup.data_key.clone();
    let (rng, now_ms) = (env.rngs.stream("restore"), env.clock.wall_ms());
    let work = move || {
        let new = NewCluster {
            config: &config,
            knobs: &Knobs::default(),
            now_ms,
            data_key,
            adopts_workers,
            rng,
        };
        #[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
        let read = |file: PathBuf| {
            let encoded = std::fs::read(&file);
            let encoded = encoded.map_err(|error| format!("{}: {error}", file.display()))?;
            decode_entries(&encoded)
        };
        let log = ArchivedLog {
            parts: &mut files.into_iter().map(read).chain(gap.map(Err)),
            end: until,
        };
        begin_from_snapshot(&snapshot, log, new)
    };
    let thread = env.io_threads.open("restore");
    let (unfinished, replayed) = on_disk(&thread, work).await?;
    let former = unfinished.former.clone();
    let restorer = unfinished.restorer(&Knobs::default());
    let restorer = download(&thread, &backup.topics, restorer).await?;
    let (created, partitions) = on_disk(&thread, move || finish(restorer, unfinished)).await?;
    Ok(FromBackup {
        created,
        partitions,
        replayed,
        former,
    })
}

/// Compares data directories, and creates a cluster from the best one if `options` allow it. If
/// they do not, the partitions are not examined.
pub async fn from_directories(
    env: &Env,
    config: &Config,
    options: RecoveryOptions,
) -> Result<(Comparison, Option<Recovered>), Error> {
    let (dirs, journal) = (options.dirs.clone(), env.journal.clone());
    let thread = env.io_threads.open("restore");
    let source = on_disk(&thread, move || compare(&dirs, &Knobs::default(), &journal)).await?;
    let comparison = source.comparison();
    if !options.creates_cluster || !(source.is_majority() || options.accepts_loss) {
        return Ok((comparison, None));
    }
    let (rng, now_ms) = (env.rngs.stream("restore"), env.clock.wall_ms());
    let config = config.clone();
    let work = move || {
        let unfinished = source.begin(NewCluster {
            config: &config,
            knobs: &Knobs::default(),
            now_ms,
            data_key: None,
            adopts_workers: false,
            rng,
        })?;
        recover_partitions(&source, unfinished, &config, &options)
    };
    Ok((comparison, Some(on_disk(&thread, work).await?)))
}

/// Copies the partitions of `source`, records what may be lost, and finishes the cluster. Blocks on
/// the disk.
fn recover_partitions(
    source: &RecoverySource,
    unfinished: Unfinished,
    config: &Config,
    options: &RecoveryOptions,
) -> Result<Recovered, String> {
    let knobs = &Knobs::default();
    let (mut restorer, mut unusable) = (unfinished.restorer(knobs), Vec::new());
    let (losses, unread) = source.with_replicas(knobs, &mut unusable, |all| {
        // A refusal that is certain must not cost a copy of all records.
        let expected = restorer.expected_losses(all);
        if !options.accepts_loss && !expected.is_empty() {
            return Ok((expected, Vec::new()));
        }
        let unread = restorer.recover(all)?;
        Ok::<_, String>((restorer.losses(), unread))
    })??;
    unusable.extend(unread);
    let cluster = if options.accepts_loss || losses.is_empty() {
        let (comparison, created) = (source.comparison(), &unfinished.created);
        unfinished.record_recovery(&(options.record)(&comparison, created, &losses, &unusable))?;
        for candidate in &comparison.candidates {
            if unfinished.inherit_alerts(&candidate.dir) {
                break;
            }
        }
        Some(finish(restorer, unfinished)?)
    } else {
        drop(restorer);
        unfinished.cancel()?;
        None
    };
    Ok(Recovered {
        cluster,
        losses,
        unusable,
        record_file: config.data_dir.join(RECOVERY_FILE),
    })
}

/// Copies the partitions from the storage, one object at a time.
async fn download(
    thread: &IoThread,
    topics: &StoredTopics,
    mut restorer: Restorer,
) -> Result<Restorer, Error> {
    for group in restorer.groups() {
        let Some(stored) = topics
            .partitions
            .iter()
            .find(|partition| partition.group == group)
        else {
            continue;
        };
        let mut reader = topics.reader(stored);
        while let Some(part) = reader.next_part().await.map_err(|error| {
            let hint = "no cluster was created: empty the data directory; then try again, specify an \
                 older backup, or skip the topic with --exclude-topic";
            Error { message: error.to_string(), hint }
        })? {
            let write = move || {
                restorer.write(group, &part.batches, part.checkpoint)?;
                Ok(restorer)
            };
            restorer = on_disk(thread, write).await?;
        }
    }
    Ok(restorer)
}

/// Runs blocking work on an I/O thread.
async fn on_disk<T: Send + 'static>(
    thread: &IoThread,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, Error> {
    let done = thread.run(work).await;
    let done = done.unwrap_or_else(|closed| Err(closed.to_string()));
    done.map_err(|message| Error { message, hint: "" })
}

fn finish(
    restorer: Restorer,
    unfinished: Unfinished,
) -> Result<(Created, Vec<RestoredPartition>), String> {
    let partitions = restorer.finish()?;
    Ok((unfinished.finish()?, partitions))
}
