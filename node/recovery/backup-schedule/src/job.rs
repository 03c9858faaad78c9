//! Work with a storage runs on a thread of its own: it encodes and verifies large objects, and a
//! network file system may hang.

use crate::{Setup, StorageOpener};
use access::AuthMode;
use base::config::TokenText;
use client::remote::Remote;
use identity::admin_key;
use manager_api::security::certificates::Issuer;
use manager_api::{Handle, manager_addresses};
use rt::TaskGroup;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// Shorter than the longest lifetime of an admin key, because clocks differ.
const KEY_LIFETIME_MS: u64 = 22 * 3_600_000;

#[derive(Clone)]
pub(crate) struct Jobs {
    pub(crate) setup: Setup,
    open: StorageOpener,
    permits: Arc<Semaphore>,
}

/// What a job works with.
pub(crate) struct Job {
    pub(crate) setup: Setup,
    pub(crate) handle: Handle,
    pub(crate) open: StorageOpener,
    tasks: TaskGroup,
}

impl Jobs {
    /// A job counts until its thread has let go of it, also if nobody waits for it any more.
    pub(crate) fn new(setup: Setup, open: StorageOpener, count_max: usize) -> Self {
        Jobs {
            setup,
            open,
            permits: Arc::new(Semaphore::new(count_max)),
        }
    }

    /// Dropping the future cancels the job.
    pub(crate) async fn run<T, F>(
        &self,
        handle: &Handle,
        timeout: Duration,
        work: impl FnOnce(Job) -> F,
    ) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let permit =
            permit.map_err(|_| "earlier storage requests are still hanging: check the mounts")?;
        let tasks = TaskGroup::new(self.setup.env.spawner.on_new_thread("backup"));
        let working = Box::pin(work(Job {
            setup: self.setup.clone(),
            handle: handle.clone(),
            open: Arc::clone(&self.open),
            tasks: tasks.clone(),
        }));
        let (mut sender, receiver) = oneshot::channel();
        tasks.clone().detach(async move {
            let result = tokio::select! {
                biased; // A cancelled job does no more work.
                () = sender.closed() => None,
                result = working => Some(result),
            };
            tasks.stop().await;
            drop(permit);
            drop(sender.send(result));
        });
        match handle.clock().timeout(timeout, receiver).await {
            Ok(Ok(Some(result))) => result,
            _ => Err(format!("timeout after {} s", timeout.as_secs())),
        }
    }
}

impl Job {
    /// A client of the cluster, with an admin key that this manager signs.
    pub(crate) async fn connect(&self) -> Result<Remote, String> {
        self.connect_fenced(None).await
    }

    /// The same, but its writes are refused after the attempt `fence` has ended.
    pub(crate) async fn connect_fenced(&self, fence: Option<u64>) -> Result<Remote, String> {
        let mut options = client::Options {
            fence,
            ..client::Options::default()
        };
        if self.handle.auth_mode() != AuthMode::Off {
            let vault = self.handle.vault().map_err(|error| error.message)?;
            let issuer = Issuer::new(&self.handle, vault.clone());
            let own = issuer
                .own_credentials(self.handle.status().cluster_id)
                .await;
            let own = own.map_err(|error| error.message)?;
            let key = admin_key::create(&own, self.handle.clock().wall_ms() + KEY_LIFETIME_MS);
            options.api_key = Some(TokenText(key.to_string()));
            options.authority = Some(own.trust().root.fingerprint());
        }
        let endpoints = manager_addresses(&self.handle.status());
        Ok(Remote::new(
            &self.setup.env,
            &self.tasks,
            endpoints,
            options,
        ))
    }
}

/// Errors of S3 quote the credentials that they refuse.
pub(crate) fn redact(mut text: String, variables: &BTreeMap<String, String>) -> String {
    for (name, value) in variables {
        if (name.contains("KEY") || name.contains("TOKEN")) && !value.is_empty() {
            text = text.replace(value.as_str(), "<hidden>");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_keep_the_region_but_not_the_credentials() {
        let variables = [("AWS_ACCESS_KEY_ID", "AKIA7"), ("AWS_REGION", "eu-1")];
        let variables =
            BTreeMap::from(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert_eq!(
            redact("no AKIA7 in eu-1".to_owned(), &variables),
            "no <hidden> in eu-1"
        );
    }
}
