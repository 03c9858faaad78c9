//! Disk faults.

use super::{Faults, nanos};
use crate::planted::MachineBug;
use crate::trace::timeline::FaultKind;
use rand::RngExt;
use scenarios::Crash;
use simdisk::{CrashMode, Damage, Fault, OpKind, Rule, Stall, disk};
use std::time::Duration;
use workloads::injected::FaultKind as Injection;

/// Part of the path of every snapshot file.
const SNAPSHOTS: &str = "/snapshots/0";

impl Faults {
    /// Stalls all operations, or only syncs, of disks for `span`.
    pub(super) async fn stall(&self, names: Vec<String>, span: Duration) {
        let until = nanos(self.cluster.recorder.now() + span);
        let what = self.with_rng(|rng| {
            if rng.random_bool(0.5) {
                Stall::Everything
            } else {
                Stall::Syncs
            }
        });
        let text = if what == Stall::Syncs {
            "syncs hang"
        } else {
            "disk stalls"
        };
        for name in &names {
            self.mark_fault(name, FaultKind::Disk, span, text);
            self.log(
                name,
                format!("its disk STALLS ({what:?}) for {} ms", span.as_millis()),
            );
            self.cluster.recorder.sometimes("a disk stalled");
            disk(name).stall_until(what, until);
        }
        madsim::time::sleep(span).await;
    }

    /// Stalls all operations on the files of stores for `span`. The logs go on.
    pub(super) async fn stall_store(&self, names: Vec<String>, span: Duration) {
        let until = nanos(self.cluster.recorder.now() + span);
        for name in &names {
            self.mark_fault(name, FaultKind::Disk, span, "store stalls");
            self.log(
                name,
                format!("its store STALLS for {} ms", span.as_millis()),
            );
            self.cluster.recorder.sometimes("a store stalled");
            disk(name).stall_until(Stall::Files("/store/"), until);
        }
        madsim::time::sleep(span).await;
    }

    pub(super) async fn stall_log(&self, names: Vec<String>, span: Duration) {
        let until = nanos(self.cluster.recorder.now() + span);
        for name in &names {
            self.mark_fault(name, FaultKind::Disk, span, "log stalls");
            self.log(name, format!("its log STALLS for {} ms", span.as_millis()));
            self.cluster.recorder.sometimes("a log stalled");
            disk(name).stall_until(Stall::Files("/wal/"), until);
        }
        madsim::time::sleep(span).await;
    }

    pub(super) async fn slow(&self, names: Vec<String>, factor: f64, span: Duration) {
        let until = nanos(self.cluster.recorder.now() + span);
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a small factor"
        )]
        let factor = factor as u64;
        for name in &names {
            self.mark_fault(
                name,
                FaultKind::Disk,
                span,
                &format!("disk {factor} times slower"),
            );
            self.log(name, format!("its disk is {factor} times slower"));
            self.cluster.recorder.sometimes("a disk was slow");
            disk(name).slow_down(factor, until);
        }
        madsim::time::sleep(span).await;
    }

    /// Makes the next sync of the log or of a snapshot fail, or every attempt to open a file for a
    /// while. A node may survive the latter; otherwise its supervisor restarts it.
    pub(super) async fn sync_error(&self, names: Vec<String>, down: Duration) {
        for name in &names {
            self.cluster
                .delay_restart(name, self.cluster.recorder.now() + down);
            if self.with_rng(|rng| rng.random_bool(0.3)) {
                self.mark_fault(name, FaultKind::Disk, down, "no file descriptors");
                let ms = down.as_millis();
                self.log(name, format!("CANNOT OPEN FILES for {ms} ms (EMFILE)"));
                self.cluster
                    .recorder
                    .sometimes("a node ran out of file descriptors");
                disk(name).inject(Rule::always(OpKind::Open, "", Fault::Emfile));
                continue;
            }
            // A node retries a failed snapshot, taken or received; after a failed sync of the log
            // it stops.
            let (what, part) = if self.with_rng(|rng| rng.random_bool(0.7)) {
                ("log", "/wal/")
            } else {
                ("snapshot", "/snapshots/")
            };
            self.mark_fault(name, FaultKind::Disk, Duration::ZERO, "sync fails");
            self.cluster
                .recorder
                .timed_fault(name, Injection::Impaired, down);
            self.log(name, format!("its next {what} sync FAILS"));
            disk(name).inject(Rule::once(OpKind::Sync, part, Fault::Eio));
        }
        madsim::time::sleep(down).await;
        for name in &names {
            disk(name).clear_faults();
        }
    }

    /// Leaves only `left_kb` free on disks for `span`.
    pub(super) async fn fill(&self, names: Vec<String>, left_kb: f64, span: Duration) {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a few megabytes"
        )]
        let left = (left_kb.max(0.0) * 1024.0) as u64;
        let has_reserve = !MachineBug::NoReserve.is_in(&self.cluster.plan);
        let left = if has_reserve { left } else { 0 };
        let before: Vec<(String, u64)> = names
            .iter()
            .map(|name| (name.clone(), disk(name).capacity()))
            .collect();
        for (name, capacity) in &before {
            let used = capacity - disk(name).free_bytes();
            self.mark_fault(name, FaultKind::Disk, span, "disk full");
            self.log(name, format!("its disk is FULL but for {} KiB", left >> 10));
            self.cluster.recorder.sometimes("a disk was full");
            disk(name).set_capacity(used + left);
        }
        madsim::time::sleep(span).await;
        for (name, capacity) in before {
            self.log(&name, "its disk has free space again".to_owned());
            disk(&name).set_capacity(capacity);
        }
    }

    /// Damages the store of stopped nodes and restarts them; or makes a sector of a running node's
    /// store or snapshot unreadable.
    pub(super) async fn damage_store(&self, names: Vec<String>) {
        for name in names {
            if self.cluster.is_stopped(&name) {
                continue;
            }
            if self.with_rng(|rng| rng.random_bool(0.4)) {
                let of_store = self.with_rng(|rng| rng.random_bool(0.5));
                self.lose_sector(&name, if of_store { "/store/" } else { SNAPSHOTS });
                continue;
            }
            let how = self.with_rng(|rng| {
                if rng.random_bool(0.5) {
                    Crash::Stop
                } else {
                    Crash::Kill
                }
            });
            self.cluster
                .end_process(&name, how, CrashMode::KeepAll)
                .await;
            self.mark_data_loss(&name, "store corrupted");
            self.log(&name, "its store is corrupted".to_owned());
            let files = disk(&name).list_files();
            let store: Vec<&(String, u64)> = files
                .iter()
                .filter(|(path, size)| path.contains("/store/") && *size > 0)
                .collect();
            if let Some((path, size)) = (!store.is_empty())
                .then(|| self.with_rng(|rng| store[rng.random_range(0..store.len())]))
            {
                let cut = self.with_rng(|rng| rng.random_range(0..*size));
                match self.with_rng(|rng| rng.random_range(0..3)) {
                    0 => {
                        disk(&name).damage(path, Damage::Remove);
                    }
                    1 => {
                        disk(&name).damage(path, Damage::Truncate(cut));
                    }
                    _ => self.lose_sector(&name, "/store/"),
                }
                self.cluster.recorder.sometimes("a store was corrupted");
            }
            madsim::time::sleep(Duration::from_millis(100)).await;
            self.cluster.start_process(&name);
        }
    }

    /// Makes a sector unreadable (EIO) in a file whose path contains `part`.
    fn lose_sector(&self, name: &str, part: &str) {
        let mut rng = simdisk::Rng::new(self.with_rng(|rng| rng.random()));
        if let Some((path, offset)) = disk(name).make_page_unreadable(part, &mut rng) {
            self.mark_data_loss(name, "bad sector");
            self.log(name, format!("{path} CANNOT BE READ at {offset} (EIO)"));
            self.cluster
                .recorder
                .sometimes("a sector could not be read");
        }
    }

    /// Flips a bit of the log or of a snapshot while the node is down, or makes one of their
    /// sectors unreadable.
    pub(super) async fn corrupt(&self, names: Vec<String>, down: Duration) {
        for name in names {
            if self.cluster.is_stopped(&name) {
                continue;
            }
            self.cluster
                .end_process(&name, Crash::Kill, CrashMode::KeepAll)
                .await;
            let seed = self.with_rng(|rng| rng.random());
            let mut rng = simdisk::Rng::new(seed);
            let of_log = self.with_rng(|rng| rng.random_bool(0.6));
            let part = if of_log { "/wal/0" } else { SNAPSHOTS };
            if self.with_rng(|rng| rng.random_bool(0.5)) {
                self.lose_sector(&name, part);
            } else if let Some(flipped) = disk(&name).flip_bit(part, &mut rng) {
                self.mark_data_loss(&name, "bit flipped");
                self.log(
                    &name,
                    format!("a bit FLIPS in {} at {}", flipped.path, flipped.offset),
                );
                self.cluster.recorder.sometimes(if of_log {
                    "a bit of a log flipped"
                } else {
                    "a bit of a snapshot flipped"
                });
            }
            // If its log is lost with that, the node has no identity until it has rejoined.
            self.cluster.recorder.clear_id(&name);
            madsim::time::sleep(down).await;
            self.cluster.write_member_list(&name);
            self.cluster.start_process(&name);
        }
    }

    /// The same for the log that the partitions share, on one manager.
    pub(super) async fn corrupt_shared_log(&self, names: Vec<String>, down: Duration) {
        let cluster = &self.cluster;
        let Some(name) = names.iter().find(|name| !cluster.is_stopped(name)) else {
            return;
        };
        cluster
            .end_process(name, Crash::Kill, CrashMode::KeepAll)
            .await;
        let (part, mut rng) = (
            "manager/groups/log/0",
            simdisk::Rng::new(self.with_rng(|rng| rng.random())),
        );
        if self.with_rng(|rng| rng.random_bool(0.3)) {
            self.lose_sector(name, part);
        } else if let Some(flipped) = disk(name).flip_bit(part, &mut rng) {
            self.mark_data_loss(name, "bit flipped");
            self.log(
                name,
                format!("a bit FLIPS in {} at {}", flipped.path, flipped.offset),
            );
        }
        madsim::time::sleep(down).await;
        cluster.start_process(name);
    }

    /// Makes syncs of the log succeed without effect for a while; then cuts the power, which loses
    /// everything written since. The power fails only at a moment at which all other members have
    /// these entries.
    pub(super) async fn lie_about_syncs(&self, names: Vec<String>, span: Duration, down: Duration) {
        for name in names {
            if self.cluster.is_stopped(&name) {
                continue;
            }
            self.log(&name, "its disk LIES about syncs of the log".to_owned());
            disk(&name).inject(Rule::always(OpKind::Sync, "/wal/", Fault::Lie));
            madsim::time::sleep(span).await;
            let end = self.cluster.recorder.now() + span;
            while !self.others_have(&name) && self.cluster.recorder.now() < end {
                madsim::time::sleep(Duration::from_millis(1)).await;
            }
            if self.others_have(&name) {
                self.cluster.mark_lying_disk(&name);
                self.cluster.recorder.sometimes("a disk lied about syncs");
                self.cluster
                    .end_process(&name, Crash::PowerLoss, CrashMode::LoseAll)
                    .await;
                madsim::time::sleep(down).await;
            }
            disk(&name).clear_faults();
            self.cluster.start_process(&name);
        }
    }

    /// Whether all other members have applied everything that `name` has in its log.
    fn others_have(&self, name: &str) -> bool {
        let members = self.cluster.member_names();
        let mut statuses = self.cluster.statuses();
        statuses.retain(|(other, _)| members.contains(other));
        let mine = statuses.iter().find(|(other, _)| other == name);
        let all_run = statuses.len() == members.len();
        let has = |last| {
            statuses
                .iter()
                .all(|(_, status)| status.applied_index >= last)
        };
        all_run && mine.is_some_and(|(_, status)| has(status.last_index))
    }

    /// Replaces disks by empty ones.
    pub(super) async fn wipe(&self, names: Vec<String>, down: Duration, keeps_config: bool) {
        for name in names {
            if self.cluster.is_stopped(&name) {
                continue;
            }
            self.cluster
                .end_process(&name, Crash::PowerLoss, CrashMode::LoseAll)
                .await;
            self.mark_data_loss(&name, "empty disk");
            self.log(&name, "its disk is replaced by an EMPTY one".to_owned());
            self.cluster.recorder.sometimes("a disk was replaced");
            self.cluster.erase_manager(&name);
            if !keeps_config {
                self.cluster.write_member_list(&name);
            }
            madsim::time::sleep(down).await;
            self.cluster.start_process(&name);
        }
    }
}
