//! Remembers the current managers and CA of a cluster, so that contexts and backup jobs outlive the
//! machines with which they were set up.
//!
//! What was learned is in a file of its own for each configuration. The operator's endpoints, which
//! may be load balancers, stay as they are, and concurrent commands cannot lose an API key.

use crate::access::contexts::{Cluster, variable};
use crate::{Context, Error};
use api_types::Call;
use api_types::cluster::Discovery;
use api_types::operations::Discover;
use base::error::Code;
use base::sync::lock;
use client::remote::Remote;
use std::time::Duration;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Limits the delay at the end of a command while the cluster has no leader.
const LAST_REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// The file with what was learned about one configured cluster.
#[derive(Clone)]
pub(crate) struct Cache {
    path: String,
}

impl Cache {
    pub(crate) fn of(cluster: &Cluster, context: &Context) -> Option<Self> {
        if !context.discovers {
            return None;
        }
        let directory = match variable(context, "XDG_STATE_HOME") {
            Some(directory) => directory.to_owned(),
            None => format!("{}/.local/state", variable(context, "HOME")?),
        };
        let authority = cluster.authority.as_deref().unwrap_or_default();
        let name = access::token_hash(&format!("{}@{authority}", cluster.endpoints.join(",")));
        let path = format!("{directory}/seaworthy/clusters/{name}.json");
        Some(Cache { path })
    }

    /// Empty if the file is missing or corrupt. The next response replaces it.
    pub(crate) fn load(&self, context: &Context) -> Discovery {
        let bytes = context.read(&self.path).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    pub(crate) async fn store(&self, new: &Discovery, context: &Context) -> Result<(), Error> {
        if *new == self.load(context) {
            return Ok(());
        }
        let text = format!("{:#}\n", serde_json::json!(new));
        context.save_private(self.path.clone(), text).await
    }

    async fn refresh(&self, remote: &Remote, context: &Context) -> Result<(), Error> {
        let asked = remote.starting_with(remote.responder().as_deref());
        let (mut found, _) = asked.call(Call::<Discover>::new()).await?;
        remote.set_fallbacks(&found.endpoints);
        found.authority = found.authority.or_else(|| self.load(context).authority);
        self.store(&found, context).await
    }
}

/// Runs a command, and refreshes the clusters that it uses, meanwhile and at its end. A failed
/// refresh does not fail the command: the next one tries again.
pub(crate) async fn during<T>(command: impl Future<Output = T>, context: &Context) -> T {
    if !context.discovers {
        return command.await;
    }
    let result = tokio::select! {
        biased; // The refresh never ends.
        result = command => result,
        never = keep_refreshing(context) => never,
    };
    let used = std::mem::take(&mut *lock(&context.clusters));
    for (cache, remote) in used {
        if remote.responder().is_some() {
            let refresh = cache.refresh(&remote, context);
            context
                .env
                .clock
                .timeout(LAST_REFRESH_TIMEOUT, refresh)
                .await
                .ok();
        }
    }
    result
}

async fn keep_refreshing(context: &Context) -> ! {
    loop {
        context.env.clock.sleep(REFRESH_INTERVAL).await;
        let used = lock(&context.clusters).clone();
        for (cache, remote) in used {
            if let Err(Error::Remote(error)) = cache.refresh(&remote, context).await
                && error.code == Code::Forbidden
                && !error.retryable
            {
                // Each further attempt would add a refusal to the audit log.
                lock(&context.clusters).retain(|(other, _)| other.path != cache.path);
            }
        }
    }
}
