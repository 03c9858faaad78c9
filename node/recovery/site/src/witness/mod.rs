//! The witness: a process in a third place that renews the primary's lease on behalf of the
//! standby. `docs/internals/decisions/site-witness.md` says why that is safe.
//!
//! Reading order: `register`, the rules, pure; `wire`, one request over one connection; `server`,
//! the process; `disk`, its files; `metrics`. Managers use it in `primary` and `failover`.

mod disk;
mod metrics;
mod register;
mod server;
mod wire;

pub use disk::{STATE_FILE, TOKEN_FILE};
pub(crate) use register::{Answer, Position, Request};
pub use server::run;

use crate::Context;
use crate::peer::conflict;
use base::error::{Code, Error};
use cluster_types::site::Site;
use state::ClusterState;
use std::time::Duration;

const INTERVAL_MAX: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// The length of the lease; zero in mode `manual`.
pub(crate) fn lease(site: &Site) -> Duration {
    Duration::from_millis(site.lease_ms.unwrap_or(0))
}

/// Pause between two requests of a manager.
pub(crate) fn interval(site: &Site) -> Duration {
    (lease(site) / 8).min(INTERVAL_MAX)
}

/// Sends a request to the witness. Address, token and request all come from `fleet`, so a witness
/// never hears of a role that the site had before it got this witness.
pub(crate) async fn ask(
    context: &Context,
    cluster: &ClusterState,
    request: fn(&Site, u64) -> Request,
) -> Result<Answer, Error> {
    let site = cluster.site.as_deref();
    let Some((site, witness)) = site.and_then(|site| Some((site, site.witness.as_ref()?))) else {
        return Err(conflict("this site has no witness".to_owned()));
    };
    let text = context.credentials(cluster).await?.witness_token;
    let Some((token, pairing)) = text.as_deref().and_then(split_token) else {
        let message = "the token of the witness is lost or incomplete: run `site pair` again";
        return Err(conflict(message.to_owned()));
    };
    let (env, address, request) = (&context.env, &witness.address, request(site, pairing));
    let nonce = context.nonce();
    let exchange = async {
        let stream = env.net.connect(address).await?;
        wire::call(stream, token, nonce, &request).await
    };
    let timeout = (lease(site) / 3).min(TIMEOUT_MAX);
    let why = match env.clock.timeout(timeout, exchange).await {
        Ok(Ok(Ok(answer))) => return Ok(answer),
        Ok(Ok(Err(refusal))) => refusal,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no response".to_owned(),
    };
    let message = format!("witness {address}: {why}");
    Err(Error::new(Code::Unreachable, message))
}

/// `site pair` appends the number of the pairing to the token, after a dot.
fn split_token(text: &str) -> Option<(&str, u64)> {
    let (token, pairing) = text.split_once('.')?;
    Some((token, pairing.parse().ok()?))
}
