//! `init --from-backup`: brings a lost cluster back on this machine.
//!
//! It restores the manager, starts it alone, and only then starts the worker, as
//! [`operator::backups::total_loss`] requires. The [`Record`] has the progress, so the same command
//! continues after an interruption, and never repeats a step that could overwrite new data.

use crate::credentials::Login;
use crate::record::{Record, file_error};
use crate::{Setup, agent, runs_containers};
use access::TokenRole;
use api_types::Call;
use api_types::operations::ListWorkerTasks;
use api_types::params::NODE;
use cli::Error;
use cli::backups::total_loss::Source;
use cli::daemons::machine::Machine;
use client::remote::Remote;
use operator::backups::reason;
use operator::backups::total_loss::{Plan, Restored, TotalLoss};
use rt::net::BoxFuture;
use serde::{Deserialize, Serialize};
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

/// Topics and volumes can take many hours, and an admin key is valid for at most a day.
const LOGIN_TTL_MS: u64 = 23 * 3_600_000;

const AFTERWARDS: &str = "\
Replicated volumes and topics have a single copy until more machines join.
Set the heartbeat and the archive up again, if the old cluster had them.";

/// How far an unfinished restore has come.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// None until the manager's data directory is complete. No manager starts before that.
    restored: Option<Restored>,
    plan: Option<Plan>,
    /// Whether the worker may have started.
    is_prepared: bool,
}

impl<'a> Setup<'a> {
    /// Returns when the machine's nodes run. If [`Record::is_restoring`] still holds, some parts
    /// have failed, and the same call retries them.
    pub fn run_from_backup(
        mut self,
        options: &'a Machine,
        source: &'a Source,
    ) -> BoxFuture<'a, Result<Record, Error>> {
        Box::pin(async move {
            let (mut record, restored) = self.restore_manager(options, source).await?;
            if record.is_complete {
                self.host.start(TokenRole::Manager, &record)?;
                self.host.start(TokenRole::Worker, &record)?;
                self.admin(&record).await?;
            } else {
                self.start_founder(&mut record).await?;
                self.prepare(&mut record, &restored, source).await?;

                let remote = self.connect_for_restore(&record)?;
                self.start_first_worker(&mut record, &remote).await?;
            }

            let failures = self.restore_files(&mut record, &restored, source).await?;
            let remote = self.connect_for_restore(&record)?;
            self.print_invitation(&record, &remote).await?;

            for failure in &failures {
                self.host.say(&format!("\nFAILED: {failure}"));
            }
            if !failures.is_empty() {
                self.host.say(
                    "\nThe restore is INCOMPLETE. The same command retries these parts, and leaves \
                     the others alone.",
                );
            }
            Ok(record)
        })
    }

    /// Keeps a plain `init` or `join` from starting on the data of an interrupted restore.
    pub(crate) fn check_not_restoring(&self, record: &Record) -> Result<(), Error> {
        let Some(progress) = &record.restore else {
            return Ok(());
        };
        if progress.is_prepared {
            self.host
                .say("warning: the restore is incomplete: repeat `seaworthy init --from-backup`");
            return Ok(());
        }

        let hint = format!(
            "repeat `seaworthy init --from-backup`; to start over, stop Seaworthy and move {} away",
            record.dir.display()
        );
        Err(Error::usage("this machine has an unfinished restore", hint))
    }

    /// Fills the manager's data directory, unless an earlier run has.
    async fn restore_manager(
        &mut self,
        options: &Machine,
        source: &Source,
    ) -> Result<(Record, Restored), Error> {
        if Record::read(&options.data_dir)?.is_some_and(|record| !record.is_restoring()) {
            let hint = format!(
                "`seaworthy init` or `seaworthy join` restarts it; to replace it, stop it and move \
                 {} away",
                options.data_dir.display()
            );
            return Err(Error::usage("this machine already has a cluster", hint));
        }

        let mut earlier = Record::load(options, true)?;
        if let Some(record) = &mut earlier {
            self.relocate(record, Some(options)).await?;
            if let Some(restored) = record.restore.as_ref().and_then(|it| it.restored.clone()) {
                check_resumable(record, &restored, source)?;
                return Ok((record.clone(), restored));
            }
        }

        // This checks the storage and the key before anything is written.
        let backup = source.fetch().await?;
        let mut record = match earlier {
            Some(record) => record,
            None => {
                self.host.clear_leftovers(&options.data_dir)?;
                self.new_founder(options).await?
            }
        };
        record.restore = Some(Progress::default());
        record.save()?;

        // Only an interrupted attempt has written these: a new record refuses any other files.
        if record.has_data(TokenRole::Manager) {
            agent::delete_contents(&record.node_dir(TokenRole::Manager))?;
        }
        let name = backup.manifest.object_name();
        self.host.say(&format!("Restoring backup {name} ..."));
        let mut restored = self.host.restore_manager(&record, &backup).await?;
        restored.ignores_later_points = source.backup.is_some();

        record.restore.get_or_insert_default().restored = Some(restored.clone());
        record.save()?;
        Ok((record, restored))
    }

    async fn prepare(
        &self,
        record: &mut Record,
        restored: &Restored,
        source: &Source,
    ) -> Result<(), Error> {
        let mut progress = record.restore.clone().unwrap_or_default();
        if progress.is_prepared {
            return Ok(());
        }
        let loss = TotalLoss {
            remote: &self.connect_for_restore(record)?,
            repository: &source.repository,
            former: &source.former,
            restored,
            progress: &|line| self.host.say(line),
        };
        let failed = |error: Error| {
            let hint = "no task has started; repeat the command to resume. If a restore point is \
                        corrupt, move the data directory away, and pass --backup NAME";
            Error::local(reason(&error), hint)
        };

        if progress.plan.is_none() {
            loss.remove_workers().await.map_err(failed)?;
            progress.plan = Some(loss.plan().await.map_err(failed)?);
            record.restore = Some(progress.clone());
            record.save()?;
        }

        let plan = progress.plan.as_ref().expect("it was made above");
        Box::pin(loss.prepare(plan)).await.map_err(failed)?;
        progress.is_prepared = true;
        record.restore = Some(progress);
        record.save()
    }

    /// Restores files and releases, takes over, and prints the result. Returns the failures.
    ///
    /// They do not end the command, because that would stop the nodes. Some can only be fixed with
    /// a running cluster, such as a volume whose service needs a machine that has yet to join.
    async fn restore_files(
        &mut self,
        record: &mut Record,
        restored: &Restored,
        source: &Source,
    ) -> Result<Vec<String>, Error> {
        let remote = self.connect_for_restore(record)?;
        self.wait("the worker", || worker_responds(record, &remote))
            .await?;

        let loss = TotalLoss {
            remote: &remote,
            repository: &source.repository,
            former: &source.former,
            restored,
            progress: &|line| self.host.say(line),
        };
        let mut progress = record.restore.clone().unwrap_or_default();
        let plan = progress.plan.get_or_insert_default();
        self.host.say("");
        let restoring = loss.restore_files(plan, source.empties_missing_volumes);
        let mut failures = Box::pin(restoring).await;

        if let Err(error) = loss.take_over_addresses().await {
            failures.push(format!("floating IPs: {}", reason(&error)));
        }
        match Box::pin(take_over_schedule(&loss, plan, source)).await {
            Ok(releases) => failures.extend(releases),
            Err(error) => {
                failures.push(format!("the backup schedule: {}", reason(&error)));
                failures.extend(plan.waiting_stacks().map(|stack| {
                    format!(
                        "stack {stack} needs that schedule to get its release: do not start it, \
                         and set no other schedule"
                    )
                }));
            }
        }

        self.host.say(&format!("\n{}{AFTERWARDS}", restored.report));
        for warning in &plan.warnings {
            self.host.say(&format!("{warning}."));
        }

        record.restore = (!failures.is_empty()).then_some(progress);
        record.save()?;
        Ok(failures)
    }

    fn connect_for_restore(&self, record: &Record) -> Result<Remote, Error> {
        let expires_ms = self.env.clock.wall_ms() + LOGIN_TTL_MS;
        let login = Login::as_admin_until(record, expires_ms)?;
        Ok(self.connect(record.endpoints(), &login))
    }
}

fn check_resumable(record: &Record, restored: &Restored, source: &Source) -> Result<(), Error> {
    let message = if source
        .backup
        .as_ref()
        .is_some_and(|it| *it != restored.backup)
    {
        format!("this machine has restored backup {}", restored.backup)
    } else if !record.has_data(TokenRole::Manager) {
        // A manager would create an empty cluster in its place.
        "the restored data of this machine's manager is gone".to_owned()
    } else {
        return Ok(());
    };

    let hint = format!(
        "to start over, stop Seaworthy and move {} away",
        record.dir.display()
    );
    Err(Error::usage(message, hint))
}

/// After a restart, the cluster lists the worker as ready before it can receive files.
async fn worker_responds(record: &Record, remote: &Remote) -> Result<(), Error> {
    runs_containers(record, remote).await?;
    let call = Call::<ListWorkerTasks>::new().with(&NODE, record.name.as_str());
    remote.call(call).await.map(drop)
}

/// Returns a line for each release that was not restored.
async fn take_over_schedule(
    loss: &TotalLoss<'_>,
    plan: &mut Plan,
    source: &Source,
) -> Result<Vec<String>, Error> {
    let Some(mut schedule) = loss.lost_schedule(plan) else {
        return Ok(Vec::new());
    };

    let dir = backup::successors::dir_of(loss.restored.new_cluster);
    schedule.storage = if source.location.contains("://") {
        format!("{}/{dir}", source.location.trim_end_matches('/'))
    } else {
        let parent = Path::new(&source.location);
        create_below(parent, &dir).map_err(|error| file_error(parent, error))?
    };
    loss.take_over_schedule(plan, &schedule, &source.variables)
        .await
}

/// Creates the directories of `relative` with the owner and mode of `parent`, because managers may
/// run as another user. Returns the absolute path.
fn create_below(parent: &Path, relative: &str) -> std::io::Result<String> {
    let model = fs::metadata(parent)?;
    let mut path = std::path::absolute(parent)?;
    for name in relative.split('/') {
        path.push(name);
        if !path.exists() {
            fs::create_dir(&path)?;
            fs::set_permissions(&path, model.permissions())?;
            // NFS may refuse this to root. The managers report it if they then cannot write.
            chown(&path, Some(model.uid()), Some(model.gid())).ok();
        }
    }
    Ok(path.display().to_string())
}
