//! A joining machine whose name the cluster already knows. It is either that machine after the loss
//! of its disk, or another one with the same host name, as copies of one image have.
//!
//! These checks only give early and clear errors. The managers enforce the same rules when the new
//! manager and the new worker ask to be admitted.

use crate::record::Record;
use crate::{STEP_TIMEOUT, Setup};
use api_types::Call;
use api_types::cluster::MemberInfo;
use api_types::nodes::NodeInfo;
use api_types::operations::ShowNode;
use api_types::params::NODE;
use base::error::Code;
use base::types::Role;
use cli::Error;
use client::remote::{Remote, decode};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Setup<'_> {
    /// Keeps the name in `record`, makes it unique, or refuses it. `record.is_manager` says whether
    /// this machine may become a manager, and `is_given` whether the operator has chosen the name.
    pub(super) async fn choose_name(
        &self,
        record: &mut Record,
        is_given: bool,
        members: &[MemberInfo],
        remote: &Remote,
    ) -> Result<(), Error> {
        let name = record.name.clone();
        let worker = find_worker(&name, remote).await?;
        let manager = members.iter().rfind(|member| member.name == name);
        let (address, own) = match (&worker, manager) {
            (Some(worker), _) => (&worker.address, record.worker()),
            (None, Some(manager)) => (&manager.http, record.http()),
            (None, None) => return Ok(()),
        };
        // At its own address, this machine would find the ports of a live namesake in use.
        if *address != own {
            // A manager without a worker may be a machine that is joining right now.
            let is_joining = worker.is_none()
                && (!is_given || manager.is_some_and(|member| member.incarnation.0 == 0));
            if is_joining || self.is_alive(&name, remote).await? {
                if is_given {
                    return Err(name_taken(&name, address));
                }
                record.name += &format!("-{}", record.address).replace(['.', ':'], "-");
                self.host.say(&format!(
                    "This machine is called {}: the cluster has a node {name} at {address}.",
                    record.name
                ));
                return Ok(());
            }
            // From another address, only an invitation for managers is trusted to evict a machine,
            // and only a voter: the replacement of a learner would get an unwanted vote.
            if manager.is_none_or(|member| member.role == Role::Learner) {
                return Err(name_taken(&name, address));
            }
            if !is_given {
                return Err(Error::usage(
                    format!("the cluster has a machine {name} at {address}, which is down"),
                    format!(
                        "if its disk is permanently lost, replace it with --name {name}; \
                         otherwise choose another --name"
                    ),
                ));
            }
        }
        if manager.is_some() && !record.is_manager {
            return Err(Error::usage(
                format!("{name} is a manager, so a worker cannot replace it"),
                format!(
                    "use an invitation from `seaworthy cluster invite --role manager` without \
                     --worker-only, or first run `seaworthy node rm {name}`"
                ),
            ));
        }
        record.owns_name = true;
        self.host.say(&format!(
            "This machine will replace the previous {name}. Services wait for the volumes that \
             were lost with it: `seaworthy service explain` names the command that restores them."
        ));
        Ok(())
    }

    /// Waits until the machine `name` is marked down, or shows that it is alive.
    async fn is_alive(&self, name: &str, remote: &Remote) -> Result<bool, Error> {
        self.host.say(&format!(
            "Checking whether the cluster's {name} is alive ..."
        ));
        let (clock, began) = (&self.env.clock, self.env.clock.now());
        loop {
            let waited = clock.now().since(began);
            let node = find_worker(name, remote).await?;
            let Some(node) = node.filter(|node| node.status != "down") else {
                break;
            };
            let silence = node.worker.and_then(|worker| worker.last_seen_ms_ago);
            if silence.is_some_and(|ms| Duration::from_millis(ms) < waited)
                || waited >= STEP_TIMEOUT
            {
                return Ok(true);
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        let members: Vec<MemberInfo> = decode(remote.members().await?.1.into())?;
        let responds =
            |member: &MemberInfo| member.active == Some(true) || member.role == Role::Leader;
        Ok(members
            .iter()
            .any(|member| member.name == name && responds(member)))
    }
}

pub(super) fn name_taken(name: &str, address: &str) -> Error {
    Error::usage(
        format!("the cluster has a node named {name} at {address}"),
        format!("choose another --name, or run `seaworthy node rm {name}` if that node is gone"),
    )
}

async fn find_worker(name: &str, remote: &Remote) -> Result<Option<NodeInfo>, Error> {
    match remote.call(Call::<ShowNode>::new().with(&NODE, name)).await {
        Err(Error::Remote(error)) if error.code == Code::NotFound => Ok(None),
        found => Ok(Some(found?.0.node).filter(|node| node.worker.is_some())),
    }
}
