//! Admits the connections that workers open for built-in services ([`tls::builtin`]).

use crate::Handle;
use access::AuthMode;
use base::types::{Consistency, ServiceId, TaskId, WorkerId};
use fleet::Fleet;
use identity::permissions::{Kind, Role};
use identity::{Grant, Peer, Subject};
use rt::Stream;
use service::Spec;
pub use service::builtin::Builtin;
use service::networks::may_reach;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tls::builtin::{ProxyRequest, Tenant};
use tokio::io::AsyncWriteExt;

impl Handle {
    /// Responds to a proxy on the port of `protocol`. Returns none after a probe.
    pub async fn admit_proxy(
        &self,
        stream: &mut Stream,
        request: ProxyRequest,
        protocol: Builtin,
        is_container: bool,
    ) -> Result<Option<Arc<Tenant>>, String> {
        // Where workers need no certificate, a container could otherwise choose its own stack.
        if is_container {
            return Err("a container tried to impersonate a proxy".to_owned());
        }
        // A manager without a quorum stays silent, so the proxy chooses another one.
        self.confirm_permissions(None)
            .await
            .map_err(|error| error.message)?;
        let mut tenant = None;
        if let ProxyRequest::Connect { service, peer } = request {
            let find = || self.tenant(service, peer.as_deref(), protocol);
            if find().is_none() {
                // The service or the task may be new.
                let reading = self.read_cluster(Consistency::Linearizable, None);
                reading.await.map_err(|error| error.message)?;
            }
            let refusal = || format!("its worker has no task that may use service {service}");
            tenant = Some(Arc::new(find().ok_or_else(refusal)?));
        }
        stream
            .write_u8(0)
            .await
            .map_err(|error| error.to_string())?;
        stream.flush().await.map_err(|error| error.to_string())?;
        Ok(tenant)
    }

    /// Whether the service still exists, and the worker has a task that may use it. Checked with
    /// each request.
    pub fn accepts_tenant(&self, tenant: &Tenant) -> bool {
        let cluster = self.cluster();
        let Some(spec) = builtin_spec(&cluster.fleet, tenant.service) else {
            return false;
        };
        let Some(peer) = tenant.peer.as_deref() else {
            return self.auth_mode() != AuthMode::Required;
        };
        self.worker_of(peer).is_some_and(|worker| {
            cluster.fleet.worker_details.contains_key(&worker)
                && !self.is_revoked(peer)
                && has_caller(&cluster.fleet, worker, spec, &tenant.last_caller)
        })
    }

    fn tenant(&self, service: ServiceId, peer: Option<&Peer>, protocol: Builtin) -> Option<Tenant> {
        let cluster = self.cluster();
        let spec = builtin_spec(&cluster.fleet, service)?;
        // TLS accepts the expired certificate of a worker, so that it can be renewed.
        let is_expired = peer.is_some_and(|peer| !peer.is_current(self.clock().wall_ms()));
        if spec.builtin != Some(protocol) || is_expired {
            return None;
        }
        let kinds: &[Kind] = match protocol {
            Builtin::Kafka => &[Kind::Topic, Kind::Group, Kind::Transaction],
            Builtin::Etcd => &[Kind::Key],
        };
        let prefix = spec.builtin_prefix()?;
        let tenant = Tenant {
            service,
            service_name: spec.name.clone(),
            peer: peer.cloned().map(Box::new),
            last_caller: AtomicU64::default(),
            user: format!("stack.{}", spec.stack.as_ref()?),
            grants: kinds
                .iter()
                .map(|kind| Grant::Scoped(Role::Operate, *kind, prefix.clone()))
                .collect(),
            prefix,
        };
        self.accepts_tenant(&tenant).then_some(tenant)
    }

    fn worker_of(&self, peer: &Peer) -> Option<WorkerId> {
        let is_own = peer.identity.cluster == self.borrow_status().cluster_id;
        match peer.identity.subject {
            Subject::Worker(id) if is_own => Some(id),
            _ => None,
        }
    }
}

fn builtin_spec(fleet: &Fleet, id: ServiceId) -> Option<&Spec> {
    let service = fleet.view.services.get(&id)?;
    let spec: &Spec = &service.current.spec;
    (spec.builtin.is_some() && !service.removing).then_some(spec)
}

/// Only the worker knows which of its containers calls. But a stolen worker must get no more than
/// its tasks have, as with secrets.
fn has_caller(fleet: &Fleet, worker: WorkerId, builtin: &Spec, last: &AtomicU64) -> bool {
    let (networks, tasks) = (builtin.networks(), &fleet.view.tasks);
    let likely = tasks.get(&TaskId(last.load(Ordering::Relaxed)));
    let likely = likely.filter(|task| task.worker == Some(worker));
    let caller = likely
        .into_iter()
        .chain(tasks.of_worker(worker))
        .find(|task| {
            let spec = fleet.specs.get(&(task.service, task.version));
            // A restore does not wait for a lost task, so that must not write when it returns.
            let service = fleet.view.services.get(&task.service);
            let is_fenced = task.is_lost() && service.is_some_and(|it| it.current.spec.stopped);
            !task.state.is_end()
                && !is_fenced
                && spec.is_some_and(|spec| may_reach(&spec.networks(), &networks))
        });
    if let Some(task) = caller {
        last.store(task.id.0, Ordering::Relaxed);
    }
    caller.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use scheduler::model::Task;
    use service::State;

    #[test]
    fn a_worker_loses_access_when_its_last_caller_ends() {
        let mut fleet = state::ClusterState::default().fleet;
        let (spec, last) = (Spec::new("app", &["a"]), AtomicU64::default());
        for (id, state, is_allowed) in [
            (1, State::Running, true),
            (2, State::Running, true),
            (1, State::Stopped, true),
            (2, State::Stopped, false),
        ] {
            let task = Task {
                id: TaskId(id),
                worker: Some(WorkerId(1)),
                state,
                ..Task::default()
            };
            fleet
                .specs
                .insert((task.service, task.version), Arc::new(spec.clone()));
            fleet.view.tasks.insert(task.id, task);
            assert_eq!(has_caller(&fleet, WorkerId(1), &spec, &last), is_allowed);
            assert!(!has_caller(&fleet, WorkerId(2), &spec, &last));
        }
    }
}
