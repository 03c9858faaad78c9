//! Routes for the settings for an external load balancer.

use crate::access::reserved_ports;
use crate::server::request::ApiRequest;
use api_types::balancer::{BalancerRequest, BalancerResponse};
use api_types::header::WriteHeader;
use base::error::Error;
use fleet::Command;

pub(crate) async fn show(call: ApiRequest) -> Result<BalancerResponse, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let settings = cluster.fleet.balancer.as_deref().cloned();
    Ok(BalancerResponse { settings, fresh })
}

pub(crate) async fn set(call: ApiRequest, body: BalancerRequest) -> Result<WriteHeader, Error> {
    let balancer = body.settings;
    if let Some(balancer) = &balancer {
        reserved_ports::check_health_port(balancer.health_port, &call.api)?;
    }
    call.commit(Command::BalancerSet { balancer }).await
}
