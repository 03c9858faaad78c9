//! From the end of a cluster to a new one with all its voters: the steps that restores and forced
//! recoveries share.

use super::checks::{self, Promise};
use super::load::Load;
use super::{Run, bugs, holder};
use crate::cluster::shell::Printed;
use crate::trace::Level;
use base::types::Role;
use manager_api::Status;
use scenarios::{Crash, Failure};
use std::time::Duration;
use workloads::keys::history::Insert;

/// What the simulator knows about a cluster that has ended.
pub(super) struct OldCluster {
    /// The last status of each manager.
    pub(super) statuses: Vec<Status>,
    /// All writes that it has acknowledged.
    pub(super) writes: Vec<Insert>,
    pub(super) ended: Duration,
}

/// A cluster that a command has created.
pub(super) struct NewCluster {
    /// The manager that has its data.
    pub(super) first: String,
    /// The last entry of the old cluster that it has, as printed.
    pub(super) last_entry: u64,
    /// When the command began.
    began: Duration,
}

impl Run {
    /// All managers that run lose power.
    pub(super) async fn end_cluster(&self, load: &Load) -> OldCluster {
        let (statuses, ended) = (self.cluster.statuses(), self.now());
        self.power_off(&self.cluster.manager_names()).await;
        // The last answers arrive.
        self.pause(1_000..2_000).await;
        OldCluster {
            statuses: statuses.into_iter().map(|(_, status)| status).collect(),
            writes: load.take_writes(),
            ended,
        }
    }

    /// Gives the machine of a stopped manager an empty disk.
    pub(super) fn replace_disk(&self, name: &str) {
        self.cluster.erase_manager(name);
        simdisk::disk(name).power_on();
        self.recorder.log(name, Level::Story, "gets an EMPTY disk");
    }

    /// Runs the command that creates a cluster on `first`, and starts that manager.
    pub(super) async fn create_cluster(
        &self,
        first: &str,
        line: &str,
    ) -> Result<(NewCluster, Printed), Failure> {
        let began = self.now();
        self.state().has_new_cluster = true;
        let printed = self.succeed(line).await?;
        let last_entry = printed.record_new_cluster(&self.cluster)?;
        if let Some(observer) = &self.cluster.observer {
            observer.forget_managers();
        }
        let new = NewCluster {
            first: first.to_owned(),
            last_entry,
            began,
        };
        self.start_new(first);
        Ok((new, printed))
    }

    fn start_new(&self, name: &str) {
        bugs::before_start(self, name);
        self.cluster.start_process(name);
    }

    /// Starts managers with empty disks, and waits until they vote.
    async fn add_empty(&self, names: &[String]) -> Result<(), Failure> {
        for name in names {
            self.replace_disk(name);
            self.start_new(name);
        }
        let vote = || names.iter().all(|name| self.is_voter(name)).then_some(());
        self.wait_for("the new voters", vote).await
    }

    /// Whether the leader counts `name` as a voter.
    pub(super) fn is_voter(&self, name: &str) -> bool {
        self.cluster.leader_handle().is_some_and(|leader| {
            let mut members = leader.status().members.into_iter();
            members.any(|member| member.member.name == name && member.role != Role::Learner)
        })
    }
}

impl NewCluster {
    /// Starts the other managers. The one that is `returning` first starts with its old data (U-6).
    pub(super) async fn add_managers(
        &self,
        run: &Run,
        load: &Load,
        returning: Option<&str>,
    ) -> Result<(), Failure> {
        run.step("The other managers start with empty disks.");
        let (mut empty, began) = (run.others(&self.first), run.now());
        empty.retain(|name| Some(name.as_str()) != returning);
        run.add_empty(&empty).await?;
        run.measure("restore_voters_ms", run.now() - began);
        let written = run.wait_for("a write", || load.first_after(self.began));
        run.measure("restore_ms", written.await? - self.began);
        let Some(name) = returning else {
            return Ok(());
        };
        run.step("A manager of the old cluster starts with its old data.");
        run.cluster.start_process(name);
        checks::old_members_are_refused(run, &[name.to_owned()], 2_000..3_000).await?;
        run.end_process(name, Crash::Stop).await;
        run.add_empty(&[name.to_owned()]).await
    }

    /// Lets the clients write for a moment, and checks the final state.
    pub(super) async fn finish(
        &self,
        run: &Run,
        load: &Load,
        old: &OldCluster,
        promise: Promise,
    ) -> Result<(), Failure> {
        run.pause(500..1_000).await;
        run.succeed("cluster info").await?;
        let (writes, keys) = checks::final_state(run, load).await?;
        checks::old_writes(run, old, promise, &keys);
        checks::counters(run, old, &writes);
        holder::check(run, promise).await?;
        checks::old_objects(run).await
    }
}
