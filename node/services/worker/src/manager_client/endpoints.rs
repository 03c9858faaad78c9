//! Long polls for the tasks behind published ports.

use super::{Channel, Failure, ManagerClient, Registered, millis};
use api_types::Call;
use api_types::operations::PollEndpoints;
use api_types::params::{CLUSTER, ENDPOINTS_INDEX, WAIT_MS, WORKER};
use std::time::Duration;
use worker_protocol::EndpointsAnswer;

/// Longest wait of one poll. A manager that hangs delays the news by little more.
const WAIT_MAX: Duration = Duration::from_secs(5);

impl ManagerClient {
    /// Keeps the catalog up to date. A failed poll ends no registration: proxies keep what they
    /// know.
    pub(super) async fn poll_endpoints(
        &self,
        polls: &mut Channel,
        registered: &Registered,
    ) -> Failure {
        let (cluster, worker) = (registered.cluster, registered.worker);
        self.catalog
            .send_modify(|known| known.begin(cluster, worker));
        let mut refreshed = self.clock.now();
        loop {
            let asked = self.clock.now();
            let mut after = self.catalog.borrow().index();
            if self.catalog.borrow().needs_certificates && asked.since(refreshed) >= WAIT_MAX {
                (after, refreshed) = (0, asked);
            }
            let has_changed = match self.ask_for_endpoints(polls, registered, after).await {
                Ok(answer) => self
                    .catalog
                    .send_if_modified(|known| known.apply(after, answer)),
                Err(Failure::Gone) => return Failure::Gone,
                Err(failure) => {
                    let manager = self.manager(polls);
                    tracing::debug!(
                        manager,
                        ?failure,
                        "cannot fetch the tasks behind published ports"
                    );
                    polls.disconnect(true);
                    self.pause(polls).await;
                    continue;
                }
            };
            if has_changed || !self.is_too_soon(asked) {
                polls.attempts.reset();
            } else {
                self.pause(polls).await;
            }
        }
    }

    async fn ask_for_endpoints(
        &self,
        polls: &mut Channel,
        registered: &Registered,
        after: u64,
    ) -> Result<EndpointsAnswer, Failure> {
        let wait = self.knobs.worker_poll_wait.min(WAIT_MAX);
        let call = Call::<PollEndpoints>::new()
            .with(&WORKER, registered.worker)
            .with(&CLUSTER, registered.cluster)
            .with(&ENDPOINTS_INDEX, after)
            .with(&WAIT_MS, millis(wait));
        self.long_poll(
            polls,
            registered,
            call,
            wait + self.knobs.worker_call_timeout,
        )
        .await
    }
}
