//! `backup archive`: stores the log and the topics of a cluster next to its backups, so that a
//! restore loses only seconds, and can end at any entry.

use super::topic_archive::{Failure, TopicArchiver};
use super::topics::TopicChoice;
use super::{Created, Options, Repository, create, managers};
use crate::{Progress, local};
use api_types::Call;
use api_types::backup::{ArchiveReport, BackupLogPart};
use api_types::operations::{ReadBackupLog, ReportArchive};
use api_types::params::FIRST_ENTRY;
use backup::archive::manifests_of;
use backup::log::{list_log, store_part};
use base::error::Code;
use base::types::{ClusterId, Index};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::{Error, Remote, decode};
use rt::Instant;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How often the log is read. Managers remove entries soon after a snapshot.
const READ_INTERVAL: Duration = Duration::from_millis(500);
/// A part is stored when it has this size, even before the interval is over, bytes.
const PART_BYTES: usize = 16 << 20;
/// Longest pause between attempts to create a backup with topics. Each takes a snapshot.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(600);
/// Rounds of the topics that fail in a row before the operator is told. Elections cause a few.
const FAILURES_MAX: u32 = 20;
/// How often the cluster is told how current the archive of topics is. Each report is an entry.
const REPORT_INTERVAL: Duration = Duration::from_secs(20);
/// Health has a warning if the topics are behind by this time and two intervals.
const LAG_MAX: Duration = Duration::from_secs(60);

/// A read from this entry returns no entries.
const BEYOND_THE_LOG: Index = Index(1 << 62);

const NO_TOPICS: &str = "WARNING: a restore of the newest backup would lose the records of topics";

/// Stores the log of a cluster, and creates the backups on which it builds.
pub struct Archive<'a> {
    pub remote: &'a Remote,
    pub repository: &'a Repository,
    /// How often the entries that were read are stored.
    pub interval: Duration,
    /// Ends when everything is stored.
    pub once: bool,
    pub backups: Options,
    pub progress: Progress<'a>,
    /// Is told of each new backup.
    pub on_backup: &'a (dyn Fn(&Created) + Sync),
}

/// The result of [`Archive::once`].
pub struct Archived {
    pub cluster: ClusterId,
    pub last: Index,
    /// Entries that were stored.
    pub stored: u64,
}

/// The part of the log that is read, and the part that is stored.
struct Archiver<'a> {
    remote: &'a Remote,
    repository: &'a Repository,
    cluster: ClusterId,
    /// The last entry in the newest backup.
    backup: Index,
    /// The id of the storage key of that backup.
    backup_key: u64,
    /// The topics whose records are not in that backup.
    left_out: BTreeSet<String>,
    /// The next entry to store.
    next: Index,
    /// Encoded entries that are not stored yet, and the next one to read.
    waiting: (Vec<u8>, Index),
    stored_at: Instant,
    /// Entries that were stored.
    stored: u64,
}

impl Archive<'_> {
    /// Stores the log until the process ends, or once.
    pub async fn run(&self) -> Result<Archived, Error> {
        Box::pin(self.wait_for_key()).await?;

        let lacks_topics = AtomicBool::new(false);
        let archiving = Box::pin(self.archive(&lacks_topics));
        if self.once {
            return archiving.await;
        }
        // At the same time: an attempt may wait long for a partition, and the log must not.
        let following = Box::pin(self.follow_topics(&lacks_topics));
        tokio::select! {
            biased; // The order does not matter: only one of them ends.
            result = archiving => result,
            never = following => match never {},
        }
    }

    /// Gets the storage key before anything is written. Any read of the log does that.
    async fn wait_for_key(&self) -> Result<(), Error> {
        let (cluster, mut has_failed) = (cluster_id(self.remote).await?, false);
        loop {
            match read_log(self.remote, self.repository, cluster, BEYOND_THE_LOG).await {
                Err(Error::Remote(error)) if error.retryable && !self.once => {
                    if !std::mem::replace(&mut has_failed, true) {
                        (self.progress)(&format!("the log cannot be read now; retrying: {error}"));
                    }
                }
                read => return read.map(drop),
            }
            self.remote.clock.sleep(READ_INTERVAL).await;
        }
    }

    /// Sets `lacks_topics` when the newest backup lacks chosen topics.
    async fn archive(&self, lacks_topics: &AtomicBool) -> Result<Archived, Error> {
        let check_topics = |archiver: &Archiver<'_>| {
            let lacks = archiver
                .left_out
                .iter()
                .any(|name| self.backups.topics.includes(name));
            if lacks {
                (self.progress)(NO_TOPICS);
            }
            lacks_topics.store(lacks, Ordering::Relaxed);
        };
        let mut archiver = loop {
            match Archiver::begin(self.remote, self.repository).await? {
                Some(archiver) => break archiver,
                None => self.back_up().await?,
            }
        };
        check_topics(&archiver);
        // Before the log, which must reach the entry of the cut. An error does not hold the log up.
        let topics = if self.once {
            Box::pin(self.store_topics_once()).await
        } else {
            Ok(())
        };
        let mut failed = false;
        loop {
            let now = self.remote.clock.now();
            let stores = self.once || now.since(archiver.stored_at) >= self.interval;
            if stores {
                archiver.stored_at = now;
            }
            let mut result = archiver.read_new_entries(stores).await;
            if result.is_ok() && archiver.backup_key != self.repository.keys.current().id {
                result = self.follow_new_key(&mut archiver).await;
            }
            match result {
                Ok(()) if self.once => return topics.map(|()| archiver.summary()),
                Ok(()) => {
                    if std::mem::take(&mut failed) {
                        (self.progress)("log archiving has resumed");
                    }
                }
                // The entries up to the newest backup are only needed to end a restore among them.
                Err(Error::Remote(error))
                    if error.code == Code::Compacted && archiver.next <= archiver.backup =>
                {
                    archiver.continue_at(Index(archiver.backup.0 + 1));
                    continue;
                }
                Err(Error::Remote(error)) if error.code == Code::Compacted => {
                    (self.progress)(&format!(
                        "entry {} is no longer in the log: creating a new backup",
                        archiver.next
                    ));
                    self.back_up().await?;
                    let again = Archiver::begin(self.remote, self.repository).await?;
                    archiver =
                        again.ok_or_else(|| local("the new backup is not in the storage"))?;
                    check_topics(&archiver);
                    continue;
                }
                Err(error) if self.once => return Err(error),
                // Managers or the storage may be away for a while. The log is read again from the
                // last stored entry.
                Err(error) => {
                    if !std::mem::replace(&mut failed, true) {
                        (self.progress)(&format!(
                            "the log cannot be archived now; retrying: {error}"
                        ));
                    }
                    archiver.continue_at(archiver.next);
                }
            }
            self.remote.clock.sleep(READ_INTERVAL).await;
        }
    }

    /// Creates the backup on which the archived log builds.
    async fn back_up(&self) -> Result<(), Error> {
        let created = match create(self.remote, self.repository, &self.backups).await {
            // One partition without a leader must not stop the archive of keys and services.
            Err(error @ Error::Partition { .. }) if !self.once => {
                (self.progress)(&format!(
                    "{error}\ncreating a backup without topics for now"
                ));
                let mut options = self.backups.clone();
                options.topics = TopicChoice {
                    without_topics: true,
                    ..TopicChoice::default()
                };
                create(self.remote, self.repository, &options).await?
            }
            created => created?,
        };
        (self.on_backup)(&created);
        Ok(())
    }

    /// Makes sure that a backup has the new storage key. The key has changed with the recovery key
    /// or the data key, so older backups no longer suffice to restore the secrets.
    async fn follow_new_key(&self, archiver: &mut Archiver<'_>) -> Result<(), Error> {
        let id = self.repository.keys.current().id;
        let backups = manifests_of(&self.repository.storage, archiver.cluster).await;
        if backups
            .map_err(local)?
            .iter()
            .all(|backup| backup.storage_key != id)
        {
            (self.progress)("the cluster has a new storage key: creating a new backup");
            self.back_up().await?;
        }

        archiver.backup_key = id;
        Ok(())
    }

    fn topic_archiver(&self) -> TopicArchiver<'_> {
        TopicArchiver::new(self.remote, &self.repository.storage, &self.backups.topics)
    }

    async fn store_topics_once(&self) -> Result<(), Error> {
        let (mut topics, mut failures) = (self.topic_archiver(), 0);
        while let Err(failure) = topics.round().await {
            failures += 1;
            match failure {
                Failure::Passing(error) if failures == FAILURES_MAX => return Err(error),
                Failure::Passing(_) => self.remote.clock.sleep(READ_INTERVAL).await,
                Failure::NeedsBackup(why) => {
                    (self.progress)(&format!("{why}: creating a new backup"));
                    return self.back_up().await;
                }
            }
        }
        Ok(())
    }

    /// Archives the topics. Creates a backup with them whenever `lacks_topics` is set.
    async fn follow_topics(&self, lacks_topics: &AtomicBool) -> ! {
        let (clock, mut topics) = (&self.remote.clock, self.topic_archiver());
        let (mut failures, mut complete_at, mut reported_at) = (0, None, None);
        loop {
            let began = clock.now();
            match topics.round().await {
                Ok(()) => {
                    complete_at = Some(began);
                    if std::mem::take(&mut failures) >= FAILURES_MAX {
                        (self.progress)("topic archiving has resumed");
                    }
                }
                Err(Failure::Passing(error)) => {
                    failures += 1;
                    if failures == FAILURES_MAX {
                        (self.progress)(&format!(
                            "WARNING: topics cannot be archived now; retrying: {error}"
                        ));
                    }
                }
                Err(Failure::NeedsBackup(why)) => {
                    (self.progress)(&format!("{why}: creating a new backup"));
                    lacks_topics.store(true, Ordering::Relaxed);
                }
            }
            if topics.has_topics && reported_at.is_none_or(|at| began.since(at) >= REPORT_INTERVAL)
            {
                reported_at = Some(began);
                self.report(complete_at).await;
            }
            // Before the attempt: a newer backup without topics may be created meanwhile.
            if lacks_topics.swap(false, Ordering::Relaxed) {
                self.back_up_topics().await;
                topics = self.topic_archiver();
            }
            let pause = match failures {
                0 => self.interval.saturating_sub(clock.now().since(began)),
                1..FAILURES_MAX => self.interval.min(READ_INTERVAL),
                _ => self.interval,
            };
            clock.sleep(pause).await;
        }
    }

    async fn report(&self, complete_at: Option<Instant>) {
        let to_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let report = ArchiveReport {
            age_ms: complete_at.map(|at| to_ms(self.remote.clock.now().since(at))),
            lag_ms_max: to_ms(LAG_MAX.saturating_add(self.interval.saturating_mul(2))),
        };
        // Health tells of reports that do not arrive.
        drop(
            self.remote
                .send(Call::<ReportArchive>::new().body(&report))
                .await,
        );
    }

    /// Tries until there is a new backup with topics.
    async fn back_up_topics(&self) {
        let mut pause = self.interval.min(RETRY_PAUSE_MAX);
        loop {
            match create(self.remote, self.repository, &self.backups).await {
                Ok(created) => {
                    (self.on_backup)(&created);
                    return (self.progress)("topic backups have resumed");
                }
                Err(error) => {
                    pause = RETRY_PAUSE_MAX.min(pause * 2);
                    (self.progress)(&format!("{error}\n{NO_TOPICS}; next attempt in {pause:?}"));
                }
            }
            self.remote.clock.sleep(pause).await;
        }
    }
}

impl<'a> Archiver<'a> {
    /// Continues the log after the newest backup of the cluster. None if it has no backup.
    async fn begin(remote: &'a Remote, repository: &'a Repository) -> Result<Option<Self>, Error> {
        let (cluster, storage) = (cluster_id(remote).await?, &repository.storage);
        let backups = manifests_of(storage, cluster).await.map_err(local)?;
        let Some(newest) = backups.iter().max_by_key(|manifest| manifest.position()) else {
            return Ok(None);
        };
        let parts = list_log(storage).await.map_err(local)?;
        // After the last archived entry, even if a newer backup exists: then a restore can end at
        // any entry between them.
        let own = parts.iter().filter(|part| part.cluster == cluster);
        let last = own.map(|part| part.last).max().unwrap_or(newest.index);
        let left_out = newest.topics.as_ref().map(|topics| topics.left_out.clone());
        let next = Index(last.0 + 1);
        Ok(Some(Archiver {
            remote,
            repository,
            cluster,
            backup: newest.index,
            backup_key: newest.storage_key,
            left_out: left_out.unwrap_or_default(),
            next,
            waiting: (Vec::new(), next),
            stored_at: Instant::default(),
            stored: 0,
        }))
    }

    /// Reads on at an entry. What was read before and not stored is read again.
    fn continue_at(&mut self, next: Index) {
        self.next = next;
        self.waiting = (Vec::new(), next);
    }

    /// Reads all entries that the cluster has applied, and stores them if that is due. Does not
    /// wait for a read without entries: a busy cluster has new ones for each.
    async fn read_new_entries(&mut self, stores: bool) -> Result<(), Error> {
        loop {
            let next = self.waiting.1;
            let is_full = self.waiting.0.len() >= PART_BYTES;
            let (read, applied) = if is_full {
                (Vec::new(), next)
            } else {
                read_log(self.remote, self.repository, self.cluster, next).await?
            };
            let last = backup::log::decode_entries(&read).map_err(local)?;
            let last = last.last().map(|entry| Index(entry.index));
            let is_last = last.is_none_or(|last| last >= applied) && !is_full;
            self.waiting.0.extend(read);
            self.waiting.1 = last.map_or(next, |last| Index(last.0 + 1));
            if is_full || is_last && stores && !self.waiting.0.is_empty() {
                let part = self.waiting.0.clone();
                let stored = store_part(&self.repository.storage, self.cluster, part).await;
                stored.map_err(local)?;
                let next = self.waiting.1;
                self.stored += next.0 - self.next.0;
                self.continue_at(next);
            }
            if is_last {
                return Ok(());
            }
        }
    }

    fn summary(&self) -> Archived {
        Archived {
            cluster: self.cluster,
            last: Index(self.next.0 - 1),
            stored: self.stored,
        }
    }
}

async fn cluster_id(remote: &Remote) -> Result<ClusterId, Error> {
    let (cluster, _) = remote.members().await?;
    let cluster = cluster["cluster_id"].as_str().unwrap_or_default();
    let cluster = u64::from_str_radix(cluster, 16).map(ClusterId);
    cluster.map_err(|_| local("the cluster has no id yet"))
}

/// Reads entries from the first manager that has them. Also returns its last applied entry. If the
/// cluster has a new storage key, the repository encrypts with it before any later entry is stored.
async fn read_log(
    remote: &Remote,
    repository: &Repository,
    cluster: ClusterId,
    from: Index,
) -> Result<(Vec<u8>, Index), Error> {
    let mut failed = None;
    for address in managers(remote, None).await? {
        let call = Call::<ReadBackupLog>::new().with(&FIRST_ENTRY, from);
        let part: BackupLogPart = match remote.send_at(&address, call).await {
            Ok(json) => decode(json)?,
            Err(error) => {
                failed = failed.or(Some(error));
                continue;
            }
        };

        if part.cluster_id != cluster {
            let message = format!(
                "{address} belongs to another cluster now, {}",
                part.cluster_id
            );
            let hint = "use another storage for it, and start the archive again";
            return Err(Error::local(message, hint));
        }
        if part.storage_key != 0 && part.storage_key != repository.keys.current().id {
            match repository.start_encrypting(remote, &address).await {
                // A new manager may not have the data key yet.
                Err(Error::Remote(error)) => {
                    failed = failed.or(Some(error));
                    continue;
                }
                started => started?,
            }
        }

        let entries = STANDARD.decode(part.data).unwrap_or_default();
        return Ok((entries, part.applied_index));
    }
    Err(failed.map_or_else(|| local("the cluster has no managers"), Error::Remote))
}
