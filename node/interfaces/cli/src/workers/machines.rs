//! `node promote`, `demote` and `rm`. They request a change of a machine, and watch the cluster
//! carry it out: an interrupted command cancels nothing.

use crate::cluster::args::Members;
use crate::workers::args::Progress;
use crate::{CommandOutput, Context, Error};
use api_types::Call;
use api_types::machines::{MachineChange, MachineStatus};
use api_types::nodes::NodeInfo;
use api_types::operations::{DemoteMachine, ListNodes, PromoteMachine, RemoveMachine, RemoveNode};
use api_types::params::{FORCE, LOSE_RECORDS, NODE};
use base::error::{self, Code};
use client::remote::Remote;
use serde_json::{Value, json};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The nodes of one name.
#[derive(Default)]
pub(super) struct Roles<'a> {
    pub(super) manager: Option<&'a NodeInfo>,
    pub(super) worker: Option<&'a NodeInfo>,
}

impl<'a> Roles<'a> {
    pub(super) fn of(nodes: &'a [NodeInfo], name: &str) -> Self {
        let mut roles = Roles::default();
        for node in nodes.iter().filter(|node| node.name == name) {
            match node.worker {
                Some(_) => roles.worker = Some(node),
                None => roles.manager = Some(node),
            }
        }
        roles
    }

    pub(super) fn names(&self) -> &'static str {
        match (self.manager, self.worker) {
            (Some(_), Some(_)) => "manager,worker",
            (Some(_), None) => "manager",
            (None, _) => "worker",
        }
    }

    /// That of the worker, if there is one.
    pub(super) fn status(&self) -> &'a str {
        match (self.worker, self.manager) {
            (Some(worker), _) => &worker.status,
            (None, Some(manager)) if manager.status.starts_with("unreachable") => "down",
            (None, _) => "ready",
        }
    }

    pub(super) fn manager_status(&self) -> &'a str {
        match self.manager {
            Some(manager) => &manager.status,
            None if self.machine().is_some_and(|machine| machine.is_candidate) => "eligible",
            None => "-",
        }
    }

    /// The fields of the worker, or else of the manager, with those of the whole machine.
    pub(super) fn json(&self) -> Value {
        let mut json = json!(self.worker.or(self.manager));
        json["role"] = self.names().into();
        json["status"] = self.status().into();
        if let Some(manager) = self.manager {
            json["manager"] = json!({
                "id": manager.id,
                "status": manager.status,
                "address": manager.address,
                "release": manager.release,
            });
        }
        json
    }

    fn machine(&self) -> Option<&'a MachineStatus> {
        self.worker.or(self.manager)?.machine.as_ref()
    }

    /// Whether this is a manager that was set up by hand, which no agent starts or stops.
    fn is_only_member(&self) -> bool {
        self.manager.is_some() && self.machine().is_none()
    }
}

/// One line for each change in progress.
pub(super) fn changes(nodes: &[NodeInfo]) -> Vec<String> {
    let mut lines = Vec::from_iter(nodes.iter().filter_map(|node| {
        let machine = node.machine.as_ref()?;
        let (name, change) = (&node.name, machine.change?);
        Some(match &machine.waiting_for {
            Some(reason) => format!("the {change} of {name} is waiting for {reason}"),
            None => format!("the {change} of {name} is in progress"),
        })
    }));
    lines.sort();
    lines.dedup();
    lines
}

/// A command about one machine.
pub(super) struct Request<'a> {
    pub(super) name: String,
    pub(super) progress: Progress,
    pub(super) remote: &'a Remote,
    pub(super) context: &'a Context,
}

impl Request<'_> {
    pub(super) async fn promote(self) -> Result<CommandOutput, Error> {
        if Roles::of(&self.nodes().await?, &self.name).is_only_member() {
            let verb = Members::Promote { member: self.name };
            return crate::cluster::members(verb, self.remote, self.context).await;
        }
        let call = Call::<PromoteMachine>::new().with(&NODE, self.name.as_str());
        let json = self.remote.send(call).await?;
        self.finish(MachineChange::Promote, json).await
    }

    pub(super) async fn demote(self, lose_records: bool) -> Result<CommandOutput, Error> {
        if Roles::of(&self.nodes().await?, &self.name).is_only_member() {
            let verb = Members::Demote { member: self.name };
            return crate::cluster::members(verb, self.remote, self.context).await;
        }
        let call = Call::<DemoteMachine>::new().with(&NODE, self.name.as_str());
        let call = call.with(&LOSE_RECORDS, lose_records);
        let json = self.remote.send(call).await?;
        self.finish(MachineChange::Demote, json).await
    }

    pub(super) async fn remove(
        self,
        force: bool,
        lose_records: bool,
    ) -> Result<CommandOutput, Error> {
        let (name, nodes) = (self.name.as_str(), self.nodes().await?);
        let roles = Roles::of(&nodes, name);
        let is_whole = roles.machine().is_some() || roles.manager.is_some();
        let mut output = if is_whole {
            let call = Call::<RemoveMachine>::new().with(&NODE, name);
            let call = call.with(&FORCE, force).with(&LOSE_RECORDS, lose_records);
            let json = self.remote.send(call).await?;
            self.finish(MachineChange::Remove, json).await?
        } else {
            let call = Call::<RemoveNode>::new().with(&NODE, name);
            let json = self.remote.send(call.with(&FORCE, force)).await?;
            let next = "to let it rejoin, create a new token: seaworthy cluster token";
            CommandOutput::new(json, format!("node {name} removed; {next}\n"))
        };
        if force {
            output.text += "warning: its tasks may still run until it reaches a manager\n";
        }
        Ok(output)
    }

    async fn finish(&self, change: MachineChange, json: Value) -> Result<CommandOutput, Error> {
        let name = &self.name;
        if self.progress.detach {
            let text = format!("the {change} of {name} has started; see: seaworthy node ls\n");
            return Ok(CommandOutput::new(json, text));
        }
        let text = match self.wait(change).await {
            Ok(nodes) => self.outcome(change, &nodes)?,
            // A machine's own key is revoked by the last step.
            Err(Error::Remote(error))
                if error.code == Code::Forbidden && change != MachineChange::Promote =>
            {
                format!(
                    "this API key is revoked, as that of {name} is when its {change} ends; to \
                     confirm, run on a manager: seaworthy node ls\n"
                )
            }
            Err(error) => return Err(error),
        };
        Ok(CommandOutput::new(json, text))
    }

    /// Also waits for the promotion of a replacement. Returns the nodes afterwards.
    async fn wait(&self, change: MachineChange) -> Result<Vec<NodeInfo>, Error> {
        let clock = &self.remote.clock;
        let deadline = clock.now().plus(self.progress.wait_timeout);
        let is_pending = |node: &NodeInfo| {
            node.machine.as_ref().is_some_and(|machine| {
                node.name == self.name && machine.change == Some(change)
                    || machine.is_candidate && machine.change == Some(MachineChange::Promote)
            })
        };
        let mut shown = Vec::new();
        while clock.now() < deadline {
            match self.nodes().await {
                Ok(nodes) if !nodes.iter().any(is_pending) => return Ok(nodes),
                Ok(nodes) => {
                    let lines = changes(&nodes);
                    for line in lines.iter().filter(|line| !shown.contains(*line)) {
                        self.context.note(line);
                    }
                    shown = lines;
                }
                // Managers come and go during these changes.
                Err(Error::Remote(error)) if error.code != Code::Forbidden || error.retryable => {}
                Err(error) => return Err(error),
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        let message = format!("the {change} of {} is not complete yet", self.name);
        let hint = "it continues in the background; see: seaworthy node ls";
        Err(error::Error::new(Code::Timeout, message).hint(hint).into())
    }

    fn outcome(&self, change: MachineChange, nodes: &[NodeInfo]) -> Result<String, Error> {
        let name = &self.name;
        let roles = Roles::of(nodes, name);
        let mut text = match (change, roles.manager, roles.worker) {
            (MachineChange::Promote, Some(_), _) => format!("node {name} is a manager\n"),
            (MachineChange::Demote, None, _) => format!("node {name} is only a worker\n"),
            (MachineChange::Remove, None, None) => format!("node {name} removed\n"),
            _ => {
                let message = format!("the {change} of {name} was cancelled");
                let error = error::Error::new(Code::Conflict, message);
                return Err(error.hint("see: seaworthy events").into());
            }
        };
        let managers = nodes.iter().filter(|node| node.worker.is_none());
        let managers = Vec::from_iter(managers.map(|node| node.name.as_str()));
        text += &format!("managers: {}\n", managers.join(", "));
        if managers.len() < cluster_types::machine::MANAGERS_MIN {
            text += "It takes three to tolerate a failure: add one with `seaworthy cluster \
                     invite` or `seaworthy node promote`.\n";
        }
        Ok(text)
    }

    async fn nodes(&self) -> Result<Vec<NodeInfo>, Error> {
        let (answer, _) = self.remote.list(Call::<ListNodes>::new()).await?;
        // The only configured endpoint may be the manager that leaves.
        let managers = answer.nodes.iter().filter(|node| node.worker.is_none());
        let addresses = Vec::from_iter(managers.map(|node| node.address.clone()));
        self.remote.set_fallbacks(&addresses);
        Ok(answer.nodes)
    }
}
