//! Routes that promote, demote and remove machines, and the route of their agents.
//!
//! A change is only checked and recorded here. The leader carries it out, and checks the quorum
//! again before each step.

use crate::access::{caller_grants, forbidden};
use crate::keys::responses::cluster_answer;
use crate::server::request::{ApiRequest, not_found};
use crate::workers::address::host;
use access::token_hash;
use api_types::header::WriteHeader;
use api_types::machines::{AgentAction, MachineStatus, SyncAnswer, SyncRequest};
use api_types::operations::Id;
use api_types::params::{FORCE, LOSE_RECORDS, NODE};
use base::error::{Code, Error};
use base::types::{NodeId, Role};
use cluster_types::machine::{MachineChange, MachineUpdate};
use identity::Needed;
use identity::permissions::Permission;
use manager_api::{MemberStatus, Status};
use service::constraint::ROLE_LABEL;
use state::{ClusterState, ControlCommand};
use std::sync::Arc;

pub(crate) async fn promote(call: ApiRequest) -> Result<WriteHeader, Error> {
    Target::read(&call)
        .await?
        .commit(MachineUpdate::Promote)
        .await
}

pub(crate) async fn demote(call: ApiRequest) -> Result<WriteHeader, Error> {
    let target = Target::read(&call).await?;
    let loses_records = call.flag(&LOSE_RECORDS);
    target.check_departure(loses_records)?;
    target.commit(MachineUpdate::Demote { loses_records }).await
}

pub(crate) async fn remove(call: ApiRequest) -> Result<WriteHeader, Error> {
    let target = Target::read(&call).await?;
    if target.member().is_some() {
        // As for the removal of a member.
        let checked = caller_grants(&call)?.check(&Needed::Permission(Permission::Tokens, b""));
        checked.map_err(|missing| forbidden(&missing))?;
    }
    let removal = target.removal(call.flag(&FORCE), call.flag(&LOSE_RECORDS))?;
    target.commit(removal).await
}

/// Writes to the log only if the request changes something.
pub(crate) async fn sync(call: ApiRequest, body: SyncRequest) -> Result<SyncAnswer, Error> {
    let mut target = Target::of_agent(&call, &body).await?;
    if let Some(update) = target.requested_update(&body)? {
        target.commit(update).await?;
        target = Target::of_agent(&call, &body).await?;
    }
    let cluster = &target.cluster;
    let is_worker_removed = cluster.fleet.view.removed.contains_key(&body.worker);
    let mut members = cluster_answer(&target.status).members;
    let machine = machine_status(cluster, &target.name);
    if is_worker_removed {
        members.retain(|member| member.name == target.name);
        return Ok(SyncAnswer {
            // Any other change is that of a successor with the same name.
            machine: machine.filter(|machine| machine.change == Some(MachineChange::Remove)),
            members,
            is_worker_removed,
            authority: None,
        });
    }
    let authority = cluster.access.usable_ca();
    let settled = authority.filter(|record| record.previous.is_none());
    Ok(SyncAnswer {
        machine,
        is_worker_removed,
        members,
        authority: settled.map(|record| record.root.fingerprint().to_string()),
    })
}

pub(crate) fn machine_status(cluster: &ClusterState, name: &str) -> Option<MachineStatus> {
    let machine = cluster.machines.all.get(name)?;
    (machine.change.is_some() || cluster.machine(name).is_some()).then(|| MachineStatus {
        is_candidate: machine.is_candidate,
        change: machine.change,
        waiting_for: machine.waiting_for.clone(),
    })
}

/// The leader knows who responds. Other managers know only to whom they are connected.
pub(crate) fn is_reachable(status: &Status, member: &MemberStatus) -> bool {
    let id = NodeId(member.member.id);
    member.active.unwrap_or_else(|| status.is_connected(id))
}

/// The machine of a request, after a linearizable read.
struct Target<'a> {
    call: &'a ApiRequest,
    name: String,
    cluster: Arc<ClusterState>,
    status: Status,
}

impl<'a> Target<'a> {
    async fn read(call: &'a ApiRequest) -> Result<Self, Error> {
        let target = Target {
            call,
            name: call.required(&NODE),
            cluster: call.newest_cluster().await?,
            status: call.api.handle.status(),
        };
        let fleet = &target.cluster.fleet;
        if fleet.worker(&target.name).is_none() && target.member().is_none() {
            let names = fleet.view.workers.values().map(|known| known.name.as_str());
            return Err(not_found("node", &target.name, names));
        }
        Ok(target)
    }

    /// The certificate of a replaced disk may name the same worker, but lacks its incarnation.
    async fn of_agent(call: &'a ApiRequest, body: &SyncRequest) -> Result<Self, Error> {
        let cluster = call.newest_cluster().await?;
        let (status, id) = (call.api.handle.status(), body.worker);
        let (view, details) = (&cluster.fleet.view, cluster.fleet.worker_details.get(&id));
        let known = match (view.workers.get(&id).zip(details), view.removed.get(&id)) {
            (Some((worker, details)), _) => Some((worker.name.clone(), details.incarnation)),
            (None, removed) => removed.map(|worker| (worker.name.clone(), worker.incarnation)),
        };
        match known.filter(|_| body.cluster == status.cluster_id) {
            Some((name, incarnation)) if incarnation == body.incarnation => Ok(Target {
                call,
                name,
                cluster,
                status,
            }),
            _ => Err(conflict(
                format!("this cluster has no worker {id} with the client's data directory"),
                "see the log of the worker",
            )),
        }
    }

    fn requested_update(&self, body: &SyncRequest) -> Result<Option<MachineUpdate>, Error> {
        let Some(details) = self.cluster.fleet.worker_details.get(&body.worker) else {
            return Ok(None);
        };
        let (name, incarnation) = (self.name.as_str(), body.incarnation);
        let machine = self.cluster.machine(name);
        // A worker token lets its holder choose any name, also that of a manager without a worker.
        let is_elsewhere = |own: &MemberStatus| host(&own.member.http) != host(&details.address);
        let worker = self.cluster.fleet.worker(name);
        let role = worker.and_then(|worker| worker.labels.get(ROLE_LABEL));
        let is_known = machine.is_some() || role.is_some_and(|role| role == "manager");
        if !is_known && self.member().is_some_and(is_elsewhere) {
            let message = format!("worker {name} and manager {name} have different addresses");
            return Err(conflict(message, "remove one of them"));
        }
        let change = self.cluster.machines.change(name);
        let register = |token_hash| MachineUpdate::Register {
            incarnation,
            token_hash,
        };
        let check_token = |hash: &str| {
            let now_ms = self.call.api.handle.log_time_ms();
            self.cluster
                .access
                .may_join(name, incarnation, hash, now_ms)
        };
        Ok(match &body.action {
            Some(AgentAction::Leave { force }) => Some(self.removal(*force, false)?),
            _ if change == Some(MachineChange::Remove) => None,
            Some(AgentAction::Volunteer { manager_token }) => {
                let hash = token_hash(manager_token);
                check_token(&hash).map_err(|why| Error::new(Code::Forbidden, why.message))?;
                Some(register(Some(hash)))
            }
            _ if machine.is_none() => Some(register(None)),
            Some(AgentAction::Admit(admission))
                if change == Some(MachineChange::Promote)
                    && check_token(&admission.token_hash).is_err() =>
            {
                Some(MachineUpdate::Admit {
                    incarnation,
                    admission: admission.clone(),
                })
            }
            _ => None,
        })
    }

    fn removal(&self, force: bool, loses_records: bool) -> Result<MachineUpdate, Error> {
        self.check_departure(loses_records)?;
        // A manager that is already leaving may have a replacement, which must not count twice.
        let voters = self.status.members.iter().filter(|member| is_voter(member));
        let voters = voters.filter(|member| !self.is_leaving(member)).count();
        Ok(MachineUpdate::Remove {
            // A machine cannot declare itself dead: its tasks would run twice.
            force: force && self.call.route.id == Id::RemoveMachine,
            abandons_volumes: force,
            loses_records,
            has_manager: self.member().is_some(),
            // With an even number, the operator has promoted the replacement first.
            managers: voters.saturating_sub(1) | 1,
        })
    }

    /// Refuses to take the machine's manager away if quorum or records would be lost.
    fn check_departure(&self, loses_records: bool) -> Result<(), Error> {
        let Some(own) = self.member() else {
            return Ok(());
        };
        let (name, status, cluster) = (&self.name, &self.status, &self.cluster);
        let stays = |other: &&MemberStatus| other.member.name != *name && !self.is_leaving(other);
        let others = || status.members.iter().filter(stays);
        let voters = || others().filter(|other| is_voter(other));
        let all = voters().count();
        let alive = voters().filter(|other| is_reachable(status, other)).count();
        let has_successor = cluster.manager_candidates().next().is_some()
            || others().any(|other| cluster.is_machine_ready(&other.member.name));
        if all == 0 && !has_successor {
            let hint = "first add another one with `seaworthy join` or `seaworthy node promote`";
            return Err(conflict(format!("{name} is the last manager"), hint));
        }
        if is_voter(own) && all > 0 && alive * 2 <= all {
            return Err(conflict(
                format!("without {name}, quorum would be lost: {alive} of {all} voters respond"),
                "first start or remove the unreachable managers: see `seaworthy node ls`",
            ));
        }
        if loses_records || is_reachable(status, own) {
            return Ok(());
        }
        let id = NodeId(own.member.id);
        let mut held = cluster.streams.with_replica(id);
        match held.find(|partition| !partition.survives(|node| node == id)) {
            Some(partition) => Err(conflict(
                format!(
                    "manager {name} does not respond, and records of {} would be lost with it",
                    partition.topic
                ),
                "start it again; `--lose-records` discards the records",
            )),
            None => Ok(()),
        }
    }

    fn is_leaving(&self, member: &MemberStatus) -> bool {
        let change = self.cluster.machines.change(&member.member.name);
        matches!(change, Some(MachineChange::Demote | MachineChange::Remove))
    }

    fn member(&self) -> Option<&MemberStatus> {
        let mut members = self.status.members.iter();
        members.rfind(|known| known.member.name == self.name)
    }

    async fn commit(&self, update: MachineUpdate) -> Result<WriteHeader, Error> {
        let name = self.name.clone();
        let command = ControlCommand::MachineUpdate { name, update };
        self.call.commit(command).await
    }
}

fn is_voter(member: &MemberStatus) -> bool {
    member.role != Role::Learner
}

fn conflict(message: impl Into<String>, hint: &str) -> Error {
    Error::new(Code::Conflict, message).hint(hint)
}
