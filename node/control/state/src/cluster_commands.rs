//! Applies the commands of the subjects. [`crate::cluster`] defines their meaning; this module
//! writes the records.
//!
//! The batch keeps their state in memory, so it is loaded and copied at most once per batch. These
//! commands take no revision: revisions count changes of keys.

use super::apply::{Batch, CommandContext};
use super::command::{ClusterDone, ClusterOp, Command, Done, Op, WRITER};
use crate::{ClusterCommand, ClusterState};
use base::error::Refusal;
use base::records::{Changed, EntryContext, JsonCommand};
use base::types::Term;
use base::view::{Error, View};
use fleet::claims::Claims;
use identity::Grants;
use kv::{Abort, refuse};
use std::sync::Arc;

/// Whether this version understands the whole command, which another version may have written.
/// Otherwise a leader must not propose it.
pub fn is_readable(command: &Command) -> bool {
    match &command.op {
        _ if matches!(command.writer, 0 | WRITER) => true,
        Some(Op::Cluster(given)) => read(&given.json, command.writer).is_ok(),
        op => op.is_some(),
    }
}

/// Decodes a command. Fields that only a newer version knows are an error, because ignoring them
/// would make this replica's state diverge.
fn read(json: &[u8], writer: u32) -> Result<ClusterCommand, String> {
    let command = ClusterCommand::from_json(json).map_err(|error| error.to_string())?;
    if writer > WRITER && command.to_json() != json {
        return Err("it has fields that are unknown to this version".to_owned());
    }
    Ok(command)
}

impl Batch<'_> {
    pub(super) fn cluster_command(
        &mut self,
        context: &CommandContext,
        command: &ClusterOp,
    ) -> Result<Done, Abort> {
        let command = read(&command.json, context.writer)
            .map_err(|why| context.unreadable(format!("cannot read the command: {why}")))?;
        self.check_worker_level(&command)?;
        if let ClusterCommand::Access(access::Command::ApiKeyCreate { key }) = &command
            && let Some(id) = key.member
            && crate::member(&self.over, id)?.is_none()
        {
            return Err(refuse(
                Refusal::Conflict,
                format!("manager {id} is not a member"),
            ));
        }
        if command.changes_data() {
            self.check_writable(context)?;
        }
        self.check_claims(context, &command)?;

        let at = self.entry_context(context);
        let result =
            self.change_cluster(|cluster| cluster.apply_for(&context.user, &command, at))?;
        let done = result.map_err(|refused| refuse(refused.why, refused.message))?;
        if let ClusterCommand::Access(access::Command::ReadOnlySet { .. }) = command {
            let cluster = self.cluster.as_ref();
            let mode = cluster.and_then(|cluster| cluster.access.settings.read_only);
            let until = mode.map_or(0, |mode| mode.until_ms.unwrap_or(u64::MAX));
            self.meta.read_only_until_ms = until;
        }
        let json = serde_json::to_vec(&done).expect("outcomes are plain data with text keys");
        Ok(Done::Cluster(ClusterDone { json: json.into() }))
    }

    pub(super) fn check_fence(&mut self, attempt: u64) -> Result<(), Abort> {
        let cluster = self.take_cluster()?;
        let is_current = cluster.fleet.is_current_attempt(attempt);
        self.cluster = Some(cluster);

        if !is_current {
            let message = "the restore that has sent this request has ended";
            return Err(refuse(Refusal::Conflict, message));
        }
        Ok(())
    }

    fn check_claims(
        &mut self,
        context: &CommandContext,
        command: &ClusterCommand,
    ) -> Result<(), Abort> {
        let ClusterCommand::Fleet(command) = command else {
            return Ok(());
        };
        if context.grants.is_empty() {
            return Ok(());
        }

        let grants: Grants = serde_json::from_slice(&context.grants)
            .map_err(|why| context.unreadable(format!("cannot read the grants: {why}")))?;
        let cluster = self.take_cluster()?;
        let checked = Claims::new(&cluster.fleet, &grants).check_command(command);
        self.cluster = Some(cluster);
        checked.map_err(|overlap| {
            let message = format!("{}; {}", overlap.missing, overlap.reason);
            refuse(Refusal::Forbidden, message)
        })
    }

    /// The current entry, as the subjects see it.
    pub(super) fn entry_context(&self, context: &CommandContext) -> EntryContext {
        EntryContext {
            index: context.index,
            term: Term(self.applied.term),
            time_ms: context.time_ms,
            feature_level: self.meta.level(),
        }
    }

    /// Applies `change` to the state and writes the records that it changed.
    pub(super) fn change_cluster<T>(
        &mut self,
        change: impl FnOnce(&mut ClusterState) -> T,
    ) -> Result<T, Error> {
        let mut cluster = self.take_cluster()?;
        // This copies the state if it is shared: at most once per batch.
        let changing = Arc::make_mut(&mut cluster);
        let result = change(changing);
        let changes = changing.take_changes();
        self.cluster_changed |= !changes.is_empty();
        self.cluster = Some(cluster);
        for Changed { key, value, is_new } in changes {
            if let Some(value) = value.clone().filter(|_| is_new) {
                self.over.add(key, value);
                continue;
            }
            let old = self.over.get(&key)?;
            if old != value {
                self.over.replace(key, old.as_deref(), value);
            }
        }
        Ok(result)
    }

    /// Takes the state after the last entry, loading it if necessary.
    fn take_cluster(&mut self) -> Result<Arc<ClusterState>, Error> {
        match self.cluster.take() {
            Some(cluster) => Ok(cluster),
            None => Ok(Arc::new(ClusterState::load(&self.over)?)),
        }
    }
}
