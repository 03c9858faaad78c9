//! Logs of deleted tasks. They answer what happened before a deployment or a removal.
//!
//! ```text
//! tasks/ID/seaworthy-task.json   whose task it is; the worker forgets that when it deletes it
//! kept-logs/ID/                  that record, and the files of the log
//! ```
//!
//! They are limited in age, size and number, and are the first thing to go when the disk is short.
//! At a limit, the stack that holds the most loses its oldest log.
#![expect(
    clippy::disallowed_methods,
    reason = "task logs; runs on an I/O thread"
)]

use super::logs::{self, LogStream};
use crate::process::remove_dir;
use api_types::logs::KeptLog;
use base::sync::lock;
use base::types::TaskId;
use rt::{Clock, Env, IoThread};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io};
use worker_protocol::assignment::Assignment;

const RECORD_FILE: &str = "seaworthy-task.json";
const AGE_MS_MAX: u64 = 7 * 24 * 3_600_000;
const BYTES_MAX: u64 = 256 << 20;
const COUNT_MAX: usize = 1_000;

/// The kept logs of a worker.
#[derive(Clone)]
pub(crate) struct KeptLogs {
    dir: PathBuf,
    clock: Clock,
    io_thread: IoThread,
    /// None until the directory was read. Locked only on the I/O thread.
    index: Arc<Mutex<Option<Index>>>,
}

type Index = BTreeMap<TaskId, KeptLog>;

/// Notes in a task's directory whose task it is. Without that, its log is not kept.
pub(crate) fn describe(task_dir: &Path, assignment: &Assignment) {
    let record = KeptLog {
        task: assignment.task,
        service: assignment.spec.name.clone(),
        stack: assignment.spec.stack.clone(),
        slot: assignment.slot,
        ..KeptLog::default()
    };
    if read_record(task_dir).is_none() {
        // A full disk must not keep the task from starting.
        drop(write_record(task_dir, &record));
    }
}

pub(crate) fn stack_of(task_dir: &Path) -> Option<String> {
    read_record(task_dir)?.stack
}

impl KeptLogs {
    pub(crate) fn new(env: &Env, worker_dir: &Path) -> Self {
        KeptLogs {
            dir: worker_dir.join("kept-logs"),
            clock: env.clock.clone(),
            io_thread: env.io_threads.open("kept-logs"),
            index: Arc::default(),
        }
    }

    pub(crate) fn dir_of(&self, task: TaskId) -> PathBuf {
        self.dir.join(task.to_string())
    }

    /// Moves the log out of `task_dir`, which is about to be deleted.
    pub(crate) async fn keep(&self, task: TaskId, task_dir: PathBuf) {
        self.with_index(move |this, index| {
            match this.move_log(task, &task_dir) {
                Ok(kept) => index.extend(kept.map(|log| (task, log))),
                Err(error) => {
                    tracing::warn!(%task, %error, "cannot keep the log of a deleted task");
                    this.delete(index, task);
                }
            }
            this.trim(index);
        })
        .await;
    }

    pub(crate) async fn list(self) -> Vec<KeptLog> {
        let all = |_: &Self, index: &mut Index| index.values().cloned().collect();
        self.with_index(all).await
    }

    pub(crate) async fn expire(&self) {
        self.with_index(Self::trim).await;
    }

    /// Deletes all of them, for a disk that is short of space. Returns whether there were any.
    pub(crate) async fn clear(&self) -> bool {
        self.with_index(|this, index| {
            let had_any = !std::mem::take(index).is_empty();
            if had_any {
                tracing::warn!("the disk is short of space: deleting the logs of deleted tasks");
                remove_dir(&this.dir);
            }
            had_any
        })
        .await
    }

    /// Returns the default value if the worker is stopping.
    async fn with_index<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&Self, &mut Index) -> T + Send + 'static,
    ) -> T {
        let this = self.clone();
        let done = self.io_thread.run(move || {
            let mut index = lock(&this.index);
            work(&this, index.get_or_insert_with(|| this.load()))
        });
        done.await.unwrap_or_default()
    }

    fn load(&self) -> Index {
        let mut index = Index::new();
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let dir = entry.path();
            match read_record(&dir).filter(|log| self.dir_of(log.task) == dir) {
                Some(log) => drop(index.insert(log.task, log)),
                // The worker has crashed while it moved the files.
                None => remove_dir(&dir),
            }
        }
        index
    }

    /// None if the task has written nothing.
    fn move_log(&self, task: TaskId, task_dir: &Path) -> io::Result<Option<KeptLog>> {
        let bytes = logs::bytes_of(task_dir);
        let Some(record) = read_record(task_dir).filter(|_| bytes > 0) else {
            return Ok(None);
        };

        // After a restore from a backup, a cluster uses task ids again.
        let target = self.dir_of(task);
        remove_dir(&target);
        fs::create_dir_all(&target)?;
        crate::container::make_private(&self.dir).map_err(|it| io::Error::other(it.message))?;

        // The older parts and the timestamps of a stream begin with its name.
        let prefixes = [LogStream::Stdout, LogStream::Stderr].map(LogStream::file_name);
        for entry in fs::read_dir(task_dir)? {
            let entry = entry?;
            let name = entry.file_name();
            let is_log = prefixes
                .iter()
                .any(|it| name.as_encoded_bytes().starts_with(it.as_bytes()));
            if is_log && entry.file_type()?.is_file() {
                fs::rename(entry.path(), target.join(name))?;
            }
        }

        let log = KeptLog {
            task,
            deleted_ms: self.clock.wall_ms(),
            bytes,
            ..record
        };
        write_record(&target, &log)?;
        Ok(Some(log))
    }

    fn trim(&self, index: &mut Index) {
        while let Some(task) = next_to_delete(index, self.clock.wall_ms()) {
            self.delete(index, task);
        }
    }

    fn delete(&self, index: &mut Index, task: TaskId) {
        index.remove(&task);
        remove_dir(&self.dir_of(task));
    }
}

/// None if all limits hold.
fn next_to_delete(index: &Index, now_ms: u64) -> Option<TaskId> {
    let is_expired = |log: &&KeptLog| log.deleted_ms.saturating_add(AGE_MS_MAX) < now_ms;
    if let Some(log) = index.values().find(is_expired) {
        return Some(log.task);
    }

    let is_too_large = index.values().map(|log| log.bytes).sum::<u64>() > BYTES_MAX;
    if !is_too_large && index.len() <= COUNT_MAX {
        return None;
    }

    // Within the stack, a job that runs every minute must not displace the other services.
    let weight = |log: &KeptLog| if is_too_large { log.bytes } else { 1 };
    let all = Vec::from_iter(index.values());
    let of_stack = heaviest_group(all, |log| log.stack.as_deref(), weight);
    let of_service = heaviest_group(of_stack, |log| Some(&log.service), weight);
    let oldest = of_service.into_iter().min_by_key(|log| log.deleted_ms);
    oldest.map(|log| log.task)
}

/// Among equal groups, the one with the oldest log.
fn heaviest_group(
    logs: Vec<&KeptLog>,
    group_of: impl Fn(&KeptLog) -> Option<&str>,
    weight: impl Fn(&KeptLog) -> u64,
) -> Vec<&KeptLog> {
    let mut groups: BTreeMap<Option<&str>, Vec<&KeptLog>> = BTreeMap::new();
    for log in logs {
        groups.entry(group_of(log)).or_default().push(log);
    }

    let heaviest = groups.into_values().max_by_key(|group| {
        let total: u64 = group.iter().map(|log| weight(log)).sum();
        let oldest_ms = group.iter().map(|log| log.deleted_ms).min();
        (total, std::cmp::Reverse(oldest_ms))
    });
    heaviest.unwrap_or_default()
}

fn read_record(dir: &Path) -> Option<KeptLog> {
    serde_json::from_slice(&fs::read(dir.join(RECORD_FILE)).ok()?).ok()
}

fn write_record(dir: &Path, log: &KeptLog) -> io::Result<()> {
    fs::write(dir.join(RECORD_FILE), serde_json::to_vec(log)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(task: u64, service: &str, bytes: u64) -> (TaskId, KeptLog) {
        let log = KeptLog {
            task: TaskId(task),
            service: service.to_owned(),
            stack: service.split_once('-').map(|(stack, _)| stack.to_owned()),
            deleted_ms: task,
            bytes,
            ..KeptLog::default()
        };
        (log.task, log)
    }

    #[test]
    fn a_log_expires_after_a_week() {
        let index = Index::from([log(1, "shop-web", 1)]);
        assert_eq!(next_to_delete(&index, AGE_MS_MAX + 1), None);
        assert_eq!(next_to_delete(&index, AGE_MS_MAX + 2), Some(TaskId(1)));
    }

    #[test]
    fn whoever_holds_the_most_loses_their_oldest_log() {
        let quiet = [log(1, "blog-web", 1), log(2, "shop-web", 1)];

        let large = [3, 4].map(|task| log(task, "shop-db", BYTES_MAX / 2));
        let index = Index::from_iter(quiet.clone().into_iter().chain(large));
        assert_eq!(next_to_delete(&index, 0), Some(TaskId(3)));

        let frequent = (5..).take(COUNT_MAX).map(|task| log(task, "shop-job", 1));
        let index = Index::from_iter(quiet.into_iter().chain(frequent));
        assert_eq!(next_to_delete(&index, 0), Some(TaskId(5)));
    }
}
