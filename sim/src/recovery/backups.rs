//! An operator who takes backups, prunes them and runs the archiver, while the cluster and the
//! storage have faults. [`super::restore`] has the ending.

use super::claims::current_state;
use super::pruning::{Policy, run_pruner};
use super::restore::Restore;
use super::schedule::Schedule;
use super::storage::{MemoryStorage, entries};
use super::{Copy, run, run_until};
use crate::cluster::Cluster;
use crate::cluster::operator::{HOST, NoJournal};
use crate::cluster::shell::{STORAGE, Shell};
use crate::env::task::{JoinHandle, spawn};
use crate::run::ending::{Attempt, Ending, Workload, eventually};
use crate::run::endpoints;
use crate::run::report::Report;
use api_types::Call;
use api_types::backup::{CutRequest, CutStep};
use api_types::operations::CutTopics;
use backup::Manifest;
use backup::topics::StoredTopics;
use client::Client;
use futures::future::{LocalBoxFuture, join};
use madsim::time::sleep;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use rt::TaskGroup;
use rt::storage::Storage;
use scenarios::{Failure, failure};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use workloads::streams::transactional::TOPIC;
use workloads::swarm::Swarm;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Create,
    Prune,
    ArchiveOnce,
    Archive,
}

const ALWAYS: [(Step, u32); 2] = [(Step::Prune, 4), (Step::Archive, 1)];
const OPTIONAL: [(Step, u32); 2] = [(Step::Create, 2), (Step::ArchiveOnce, 5)];

pub(crate) struct Backups {
    operator: Rc<Operator>,
    working: JoinHandle<()>,
    pruning: JoinHandle<()>,
    schedule: Option<Schedule>,
    /// Waits for scheduled backups after the faults, while the other workloads settle.
    finishing: Option<JoinHandle<Result<(), Failure>>>,
}

pub(super) struct Operator {
    pub(super) source: Cluster,
    pub(super) storage: MemoryStorage,
    /// The last one is current.
    pub(super) recovery_keys: RefCell<Vec<String>>,
    pub(super) policy: Cell<Policy>,
    /// When each successful `backup create` began, by the name of its backup.
    pub(super) created: RefCell<BTreeMap<String, Duration>>,
    /// When the last successful command began.
    pub(super) complete_until: Cell<Option<Duration>>,
    /// Whether the archiver has warned of a backup without topics.
    pub(super) may_lack_topics: Cell<bool>,
    /// Whether the newest backup is the one to restore: a hard one, or a scheduled one.
    pub(super) is_cut_short: Cell<bool>,
}

impl Backups {
    pub(crate) async fn start(source: &Cluster, done: &Arc<AtomicBool>) -> Result<Self, Failure> {
        let storage = MemoryStorage::new(source.world.stream("backups.storage"));
        let shell = Shell::new(&[source], storage.open());
        let key = run(source, &shell, "backup key").await?;

        let mut rng = source.world.stream("backups.retention");
        let policy = Policy {
            last: rng.random_range(1..=3),
            age_ms: if rng.random_bool(0.4) {
                rng.random_range(200..1_500)
            } else {
                0
            },
        };
        if rng.random_bool(0.25) {
            storage.deny_deletes();
        }

        let operator = Rc::new(Operator {
            source: source.clone(),
            storage,
            recovery_keys: RefCell::new(vec![key.text.lines().take(1).collect()]),
            policy: Cell::new(policy),
            created: RefCell::default(),
            complete_until: Cell::default(),
            may_lack_topics: Cell::default(),
            is_cut_short: Cell::default(),
        });
        let schedule = Schedule::draw(&operator).await?;
        let working = match schedule.clone() {
            Some(schedule) => spawn(schedule.disturb(Arc::clone(done))),
            None => spawn(Rc::clone(&operator).work(Arc::clone(done))),
        };
        Ok(Backups {
            pruning: spawn(run_pruner(Rc::clone(&operator), Arc::clone(done))),
            operator,
            working,
            schedule,
            finishing: None,
        })
    }
}

impl Workload for Backups {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            drop((&mut self.working).await);
            drop((&mut self.pruning).await);
            // The schedule must outlast the operations on machines, which are still under way.
            if self.operator.source.plan.changes_machines() {
                return;
            }
            self.finishing = self
                .schedule
                .take()
                .map(|schedule| spawn(schedule.finish()));
        })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async { Ok(()) })
    }

    fn copy(&mut self) -> Option<LocalBoxFuture<'_, Result<Copy, Failure>>> {
        Some(Box::pin(async {
            let removed_topics = super::remove_lost_topics(&self.operator.source).await?;
            if let Some(finishing) = self.finishing.take() {
                finishing.await.expect("nothing aborts it")?;
            }
            if let Some(schedule) = self.schedule.take() {
                schedule.finish().await?;
            }
            let (storage, policy) = (&self.operator.storage, self.operator.policy.get());
            storage.check_age(self.operator.created.borrow().keys(), policy.age_ms)?;

            self.operator.perhaps_replace_key().await?;
            Restore::new(&self.operator).run(removed_topics).await
        }))
    }

    fn judge(self: Box<Self>, ending: &Ending<'_>, _: &mut Report) {
        let storage = &self.operator.storage;
        let mut checks = vec![
            storage.check_log(),
            storage.check_one_cluster(),
            storage.check_no_futile_removal(),
        ];
        // Before their upgrade, clusters store plaintext.
        if !self.operator.source.plan.two_versions {
            checks.push(storage.check_encrypted());
        }
        for failure in checks.into_iter().filter_map(Result::err) {
            ending.cluster.recorder.fail(failure);
        }
    }
}

impl Operator {
    pub(super) fn shell(&self) -> Shell {
        Shell::new(&[&self.source], self.storage.open())
    }

    pub(super) fn recovery_keys(&self) -> Vec<String> {
        self.recovery_keys.borrow().clone()
    }

    /// The storage as a checker reads it.
    pub(super) async fn decrypted(&self) -> Result<Storage, Failure> {
        self.storage.decrypted(&self.recovery_keys()).await
    }

    /// A backup that is to be restored must stay the newest one.
    async fn perhaps_replace_key(&self) -> Result<(), Failure> {
        let (plan, mut rng) = (&self.source.plan, self.source.world.stream("backups.key"));
        if self.is_cut_short.get() || plan.two_versions || !rng.random_bool(0.15) {
            return Ok(());
        }
        super::keys::replace(self, !plan.machines && rng.random_bool(0.5)).await
    }

    async fn work(self: Rc<Self>, done: Arc<AtomicBool>) {
        let mut rng = self.source.world.stream("backups");
        let steps = Swarm::draw(&ALWAYS, &OPTIONAL, &mut *rng);
        // Commands are expensive on whole machines.
        let pause_ms_max = if self.source.plan.machines {
            1_500
        } else {
            300
        };
        let (plan, recorder) = (&self.source.plan, &self.source.recorder);
        let has_race = plan.streams && plan.nodes == 1 && rng.random_bool(0.25);
        let halfway = recorder.now() + plan.duration / 2;
        // Only a fast storage allows long chains of incremental backups.
        self.storage
            .set_latency(if rng.random_bool(0.7) { 3 } else { 30 });
        loop {
            sleep(Duration::from_millis(rng.random_range(0..pause_ms_max))).await;
            if done.load(Ordering::Relaxed) || self.is_cut_short.get() {
                return self.storage.set_latency(3);
            }
            if has_race && recorder.now() > halfway {
                return self.race_archivers(&mut rng).await;
            }
            let step = steps.pick(&mut *rng);
            let has_faults = step != Step::Archive && rng.random_bool(0.3);
            if has_faults {
                self.storage.fail(rng.random_range(0.0..0.15));
            }
            // More then happens between the requests of a command.
            if !self.source.plan.machines && rng.random_bool(0.15) {
                let [extra, span] = [rng.random_range(10..50), 500].map(Duration::from_millis);
                for name in self.source.manager_names() {
                    self.source.world.network.slow(HOST, &name, extra, span);
                }
            }
            match step {
                Step::Create => drop(self.create("", &mut rng).await),
                Step::Prune => self.prune(has_faults, &mut rng).await,
                Step::ArchiveOnce => drop(self.attempt("archive --once", &mut rng).await),
                Step::Archive => self.archive(&mut rng).await,
            }
            self.storage.fail(0.0);
            if matches!(step, Step::Create | Step::Prune) && rng.random_bool(0.4) {
                let is_hard = self.has_ending_transaction().await;
                self.is_cut_short.set(is_hard == Some(true));
            }
        }
    }

    pub(super) async fn manifest(&self, name: &str) -> Result<Manifest, Failure> {
        let listed = backup::archive::list(&self.decrypted().await?).await;
        let found = listed
            .into_iter()
            .flatten()
            .find(|listed| listed.object.name == name);
        let manifest = found.and_then(|listed| listed.manifest.ok());
        manifest.ok_or_else(|| failure!(RestoreComplete, "{name} is unreadable"))
    }

    /// Whether the newest backup has caught a transaction between its decision and its markers.
    async fn has_ending_transaction(&self) -> Option<bool> {
        let manifest = self.manifest(&self.storage.backups().pop()?).await.ok()?;
        let stored = StoredTopics::list(&self.decrypted().await.ok()?, &manifest)
            .await
            .ok()?;
        let (mut open, mut undecided) = (Vec::new(), Vec::new());
        for partition in &stored.partitions {
            if ![topics::OFFSETS, TOPIC].contains(&partition.topic.as_str()) {
                continue;
            }
            let mut reader = stored.reader(partition);
            while let Some(part) = reader.next_part().await.ok()? {
                if let Some(checkpoint) = part.checkpoint {
                    let begun = checkpoint.partition.transactions.open();
                    open.extend(begun.map(|begin| begin.serial.number));
                    undecided.extend(checkpoint.undecided);
                }
            }
        }
        Some(open.iter().any(|number| !undecided.contains(number)))
    }

    /// Runs the archiver until it has everything. It must repeat a failed upload although nothing
    /// changes any more.
    pub(super) async fn archive_idle_cluster(&self) -> Result<(), Failure> {
        let (source, storage) = (&self.source, &self.storage);
        let has_topics = !current_state(source).await?.streams.partitions.is_empty();
        let count = || storage.names(".records").len() + storage.backups().len();
        let (before, mut result) = (count(), Err(failure!("the archiver has exited")));
        storage.fail_next_cut(true);
        let stop = async {
            while has_topics && count() == before {
                sleep(Duration::from_millis(50)).await;
            }
            result = self.catch_up().await;
        };
        let line = format!("backup archive {STORAGE} --interval 100ms");
        run_until(source, &self.shell(), &line, stop).await.ok();
        storage.fail_next_cut(false);
        result
    }

    /// Runs a command, and sometimes interrupts it. Returns its output if it has succeeded.
    async fn attempt(&self, command: &str, rng: &mut ChaCha8Rng) -> Option<String> {
        let limit_ms = if rng.random_bool(0.15) {
            rng.random_range(0..400)
        } else {
            60_000
        };
        let (line, recorder) = (format!("backup {command} {STORAGE}"), &self.source.recorder);
        let (began, stop) = (recorder.now(), sleep(Duration::from_millis(limit_ms)));
        let Ok(printed) = run_until(&self.source, &self.shell(), &line, stop).await else {
            recorder.sometimes("a backup failed or was interrupted");
            return None;
        };
        self.complete_until.set(Some(began));
        Some(printed.text)
    }

    /// Returns the name of the new backup.
    pub(super) async fn create(&self, flags: &str, rng: &mut ChaCha8Rng) -> Option<String> {
        let variant = match rng.random_range(0..8) {
            0 => " --full".to_owned(),
            1 => format!(" --node {}", self.source.manager_names().choose(rng)?),
            _ => String::new(),
        };
        let began = self.source.recorder.now();
        let text = self
            .attempt(&format!("create{flags}{variant}"), rng)
            .await?;
        let name = text
            .split_whitespace()
            .find(|word| word.ends_with(".backup"))?;
        self.created.borrow_mut().insert(name.to_owned(), began);
        Some(name.to_owned())
    }

    /// The last backups must stay, with the archive after them, even if the command fails.
    async fn prune(&self, has_faults: bool, rng: &mut ChaCha8Rng) {
        let policy = self.policy.get();
        let (keep, created) = (policy.last, self.create(&format!(" {policy}"), rng).await);
        let (recorder, backups) = (&self.source.recorder, self.storage.backups());
        if let Err(failure) = self.storage.check_kept(keep) {
            recorder.fail(failure);
        }
        // A backup in which a volume has failed does not count.
        let keeps_only_last = policy.age_ms == 0 && !self.storage.is_append_only();
        let has_pruned = created.is_some() && !has_faults && self.source.plan.workers == 0;
        if keeps_only_last && has_pruned && backups.len() > keep {
            recorder.fail(failure!("{policy} leaves {backups:?}"));
        }
    }

    /// Runs the archiver through an outage of the storage, and perhaps beside another command.
    async fn archive(&self, rng: &mut ChaCha8Rng) {
        let source = &self.source;
        let line = format!(
            "backup archive {STORAGE} --interval {}ms",
            rng.random_range(100..700)
        );

        let [before, outage, offset] = [100..600_u64, 0..700, 200..900]
            .map(|range_ms| Duration::from_millis(rng.random_range(range_ms)));
        let share = rng.random_range(0.0..2.0_f64).min(1.0);
        let faults = async {
            sleep(before).await;
            self.storage.fail(share);
            sleep(outage).await;
            self.storage.fail(0.0);
        };
        let other = async {
            sleep(offset).await;
            match rng.random_range(0..4) {
                0 | 1 => self.create("", rng).await,
                2 => self.attempt("archive --once", rng).await,
                _ => None,
            }
        };
        let stop = async {
            join(faults, other).await;
            if source.plan.machines {
                // A corrupt partition could hold it up until the ending replaces its manager.
                sleep(Duration::from_millis(500)).await;
            } else if let Err(failure) = self.catch_up().await {
                source.recorder.fail(failure);
            }
        };
        let ended = run_until(source, &self.shell(), &line, stop).await;
        if ended.is_err_and(|failure| failure.text.contains("without topics for now")) {
            self.may_lack_topics.set(true);
        }
    }

    /// Takes the last cut over a slow link, while another archiver keeps ending the pause of
    /// transaction markers. The cut must not rely on that pause.
    async fn race_archivers(&self, rng: &mut ChaCha8Rng) {
        let (world, names) = (&self.source.world, self.source.manager_names());
        let (env, tasks) = (world.env("archiver", NoJournal), TaskGroup::default());
        let options = self.source.access.client_options();
        let client = Client::with_options(&env, &tasks, endpoints(&names), options);
        let [extra, span] = [200, 1_200].map(Duration::from_millis);
        self.storage.set_latency(3);
        world.network.slow(HOST, &names[0], extra, span);
        let other = async {
            for _ in 0..30 {
                sleep(span / 30).await;
                let end = Call::<CutTopics>::new().body(&CutRequest { step: CutStep::End });
                if client.call(end).await.is_err() {
                    break;
                }
            }
        };
        join(self.attempt("archive --once", rng), other).await;
        tasks.stop().await;
        self.is_cut_short.set(true);
    }

    /// An archiver that has not exited must eventually store what is applied now.
    pub(super) async fn catch_up(&self) -> Result<(), Failure> {
        let statuses = self.source.statuses().into_iter();
        let applied = statuses.map(|(_, status)| status.applied_index.0).max();
        eventually(async || {
            let newest = self.storage.backups().pop();
            let stored = newest.map(|name| self.storage.log_end(entries(&name).0));
            if stored < applied {
                return Err(failure!(
                    RestoreComplete,
                    "the archive stays at entry {stored:?} of {applied:?}"
                ));
            }
            self.source.recorder.sometimes("the archiver caught up");
            Ok(())
        })
        .await
    }
}
