//! Decides which names the kernel forwards without the proxy, and which of these connections are
//! reset. Pure. The crate `bridge` carries this out with nftables, and the simulator in memory.
//!
//! Only new connections follow [`target`]. Open ones stay with their container while it drains,
//! until [`is_reset`]. A connection that the container does not accept falls back to the proxy.

use crate::table::{Table, WorkerState};
use base::types::TaskId;
use serde::{Deserialize, Serialize};
use service::networks::Networks;
use service::spec::Traffic;
use std::net::Ipv4Addr;

/// One run of a local container, until it exits or is killed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub task: TaskId,
    pub number: u32,
    pub networks: Networks,
}

/// The container to which the kernel forwards a full name. None if the proxy has anything to
/// choose, enforce or measure.
pub fn target(table: &Table, name: &str) -> Option<Ipv4Addr> {
    let (id, slot) = table.resolve(name, None)?;
    let service = &table.services[&id];
    // The limits include the traffic share of a rollout.
    let needs_proxy = service.limits != Traffic::default()
        || service.policy.admitted_percent.is_some()
        || service.policy.slo.is_some()
        || service.routing_check(name).is_some()
        || !service.managers.is_empty();
    let healthy = service.tasks.iter();
    let mut healthy = healthy.filter(|(_, backend)| slot.is_none_or(|slot| slot == backend.slot));
    let (task, backend) = healthy.next()?;
    if needs_proxy || healthy.next().is_some() {
        return None;
    }
    let address: Ipv4Addr = backend.host.parse().ok()?;
    let attempt = table.attempts.get(&address)?;
    // The packet filter enforces the container's networks, but a name has those of its service.
    (attempt.task == *task && attempt.networks == service.networks).then_some(address)
}

/// Whether the connections that were forwarded to `address` end when `table` follows `before`.
///
/// Their clients cannot rely on a FIN: a killed process may be stuck in I/O, and a container loses
/// its interface with whatever it has not sent yet.
pub fn is_reset(before: &Table, table: &Table, address: Ipv4Addr) -> bool {
    match (before.attempts.get(&address), table.attempts.get(&address)) {
        (_, None) => table.worker == WorkerState::Running,
        (Some(old), Some(new)) => (old.task, old.number) != (new.task, new.number),
        (None, Some(_)) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Backend, Service};
    use base::types::ServiceId;
    use service::slo::Slo;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

    /// The service `db`, whose task 1 is healthy at [`ADDRESS`].
    fn table(change: fn(&mut Service, &mut Attempt)) -> Table {
        let backend = Backend {
            host: ADDRESS.to_string(),
            slot: 1,
            ..Backend::default()
        };
        let mut db = Service {
            name: "db".to_owned(),
            tasks: [(TaskId(1), backend)].into(),
            ..Service::default()
        };
        let mut attempt = Attempt {
            task: TaskId(1),
            number: 1,
            networks: Networks::new(),
        };
        change(&mut db, &mut attempt);
        Table {
            worker: WorkerState::Running,
            services: [(ServiceId(1), db)].into(),
            attempts: [(ADDRESS, attempt)].into(),
            ..Table::default()
        }
    }

    #[test]
    fn only_a_single_healthy_local_task_without_a_policy_is_forwarded() {
        assert_eq!(target(&table(|_, _| {}), "db"), Some(ADDRESS));
        let replicated = table(|db, _| db.tasks.extend([(TaskId(2), Backend::default())]));
        assert_eq!(target(&replicated, "1.db"), Some(ADDRESS));
        for proxied in [
            replicated,
            table(|db, _| db.starting = std::mem::take(&mut db.tasks)),
            table(|db, _| db.limits.rate_max = 1),
            table(|db, _| db.limits.current_percent = Some(10)),
            table(|db, _| db.policy.admitted_percent = Some(0)),
            table(|db, _| db.policy.slo = Some(Slo::new("99".parse().unwrap()))),
            table(|db, _| db.managers.push((1, "m1:9092".to_owned()))),
            table(|db, _| db.networks = ["new".to_owned()].into()),
            table(|_, attempt| attempt.task = TaskId(2)),
        ] {
            assert_eq!(target(&proxied, "db"), None, "{proxied:?}");
        }
    }

    #[test]
    fn connections_last_as_long_as_their_attempt() {
        let (running, unknown) = (table(|_, _| {}), Table::default());
        let mut exited = running.clone();
        exited.attempts.clear();
        let resets = |next: &Table| is_reset(&running, next, ADDRESS);
        assert!(resets(&exited));
        assert!(resets(&table(|_, attempt| attempt.number = 2)));
        assert!(resets(&table(|_, attempt| attempt.task = TaskId(2))));
        assert!(!resets(&table(|db, _| db.tasks.clear())), "it drains");
        assert!(!resets(&unknown), "the worker starts");
        // A new proxy knows no earlier table.
        assert!(!is_reset(&unknown, &running, ADDRESS));
        assert!(is_reset(&unknown, &exited, ADDRESS));
    }
}
