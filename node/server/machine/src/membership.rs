//! Which machines become managers, and when they vote.
//!
//! Two voters stop when either fails, which is worse than one. So a new manager is added by name,
//! which leaves it a learner, and the third machine promotes both learners.

use super::record::Record;
use super::rejoin::name_taken;
use api_types::Call;
use api_types::cluster::{MemberInfo, MemberRequest};
use api_types::nodes::LabelsRequest;
use api_types::operations::{AddMember, LabelNode, PromoteMember, RemoveMember, ShowCluster};
use api_types::params::{LINEARIZABLE, MEMBER, NODE};
use api_types::tokens::JOIN_MANAGERS_MAX as MANAGERS;
use base::error::Code;
use base::types::Role;
use cli::Error;
use client::remote::{Remote, decode};

/// The managers, oldest first.
pub(super) async fn members(remote: &Remote) -> Result<Vec<MemberInfo>, Error> {
    let call = Call::<ShowCluster>::new().with(&LINEARIZABLE, true);
    let mut members = remote.call(call).await?.0.members;
    members.sort_by_key(|member| member.id);
    Ok(members)
}

/// Whether the machine is a manager already, or the cluster needs one.
pub(super) fn has_room(record: &Record, members: &[MemberInfo]) -> bool {
    let is_own = |member: &MemberInfo| member.name == record.name || member.peer == record.peer();
    members.len() < MANAGERS || members.iter().any(is_own)
}

/// Returns false if all places are taken, for example by machines that join at the same time.
pub(super) async fn add_learner(record: &Record, remote: &Remote) -> Result<bool, Error> {
    let (name, peer, http) = (record.name.clone(), record.peer(), record.http());
    let is_similar = |member: &MemberInfo| member.name == name || member.peer == peer;
    let mut all = members(remote).await?;
    if all.len() < MANAGERS && !all.iter().any(is_similar) {
        let (name, peer) = (name.clone(), peer.clone());
        let call = Call::<AddMember>::new().body(&MemberRequest { name, peer, http });
        match remote.send(call).await {
            Err(error) if error.code == Code::Forbidden && !error.retryable => {
                let hint = "run `seaworthy cluster invite` on a manager to get a new invitation";
                return Err(Error::usage(error.message, hint));
            }
            sent => sent?,
        };
        all = members(remote).await?;
    }
    let Some(rank) = all.iter().position(is_similar) else {
        return Ok(false);
    };
    let own = &all[rank];
    if own.name != name {
        // It has the address of a dead manager, and is promoted when that one is removed.
        if all.len() >= MANAGERS && all.iter().all(|member| member.name != name) {
            return Ok(false);
        }
        let other = &own.name;
        return Err(Error::usage(
            format!("the cluster has a manager {other} at this address, {peer}"),
            format!("if that machine is gone, first run `seaworthy node rm {other}`"),
        ));
    }
    if own.peer != peer && !record.owns_name {
        return Err(name_taken(&own.name, &own.peer));
    }
    let is_surplus = rank >= MANAGERS && own.incarnation.0 == 0;
    if is_surplus {
        let call = Call::<RemoveMember>::new().with(&MEMBER, own.id);
        remote.send(call).await?;
    }
    Ok(!is_surplus)
}

/// A worker that the cluster knows has lost this label if its machine's manager was removed.
pub(super) async fn label_as_manager(record: &Record, remote: &Remote) -> Result<(), Error> {
    let (key, value) = super::MANAGER_LABEL;
    let labels = [(key.to_owned(), Some(value.to_owned()))].into();
    let call = Call::<LabelNode>::new().with(&NODE, record.name.as_str());
    remote.send(call.body(&LabelsRequest { labels })).await?;
    Ok(())
}

/// Makes voters of three managers, when all respond. Returns what the operator should know.
pub(super) async fn promote(remote: &Remote) -> Result<String, Error> {
    let members: Vec<MemberInfo> = decode(remote.members().await?.1.into())?;
    if members.len() < MANAGERS {
        return Ok("The cluster depends on its first machine until a third one joins.".to_owned());
    }
    let learners = || members.iter().filter(|member| member.role == Role::Learner);
    let missing = MANAGERS.saturating_sub(members.len() - learners().count());
    let chosen = || learners().take(missing);
    if let Some(silent) = chosen().find(|member| member.active != Some(true)) {
        let name = &silent.name;
        let message =
            format!("manager {name} does not respond: start it, or run `seaworthy node rm {name}`");
        return Err(Error::local(message, ""));
    }
    for learner in chosen() {
        let call = Call::<PromoteMember>::new().with(&MEMBER, learner.id);
        remote.send(call).await?;
    }
    Ok("Three managers are voters: the cluster tolerates the failure of one.".to_owned())
}
