//! The health checks of an external load balancer.

use super::http::{Connection, Framing, Head};
use crate::cluster::Cluster;
use api_types::balancer::HEALTH_PORT;
use rt::Net;
use scenarios::{Failure, failure};
use service::status::Availability;
use std::io;

pub(super) async fn is_serving(net: &Net, worker: &str) -> io::Result<bool> {
    let mut connection = Connection::open(net, &format!("{worker}:{HEALTH_PORT}")).await?;
    connection
        .write(&Head::new("GET", "/"), b"", Framing::default())
        .await?;
    Ok(connection.read_head().await?.words[1] == "200")
}

/// After the faults, exactly the drained workers fail their health checks.
pub(crate) async fn check_health(cluster: &Cluster, net: &Net) -> Result<(), Failure> {
    let (state, names) = (crate::workers::newest(cluster), cluster.worker_names());
    if state.fleet.balancer.is_none() {
        return Ok(());
    }
    let workers = state.fleet.view.workers.values();
    for worker in workers.filter(|worker| names.contains(&worker.name)) {
        let (name, expected) = (&worker.name, worker.availability != Availability::Drain);
        let found = is_serving(net, name).await;
        if found.as_ref().ok() != Some(&expected) {
            return Err(failure!(
                Reachable,
                "health_check_wrong: {name} is serving: {found:?}"
            ));
        }
    }
    Ok(())
}
