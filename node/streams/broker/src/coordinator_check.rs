//! Keeps the name of a deleted topic taken until the coordinator of consumer groups knows of the
//! deletion. The coordinator works without the control group. With an old state, it would mix up
//! the offsets of the deleted topic and of a new one.

use crate::control::ControlGroup;
use crate::local::lock;
use base::types::NodeId;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::ErrorCode;
use stream::topics::{Refusal, refuse};

/// Time for the coordinator to respond.
const TIMEOUT: Duration = Duration::from_secs(1);
/// It is not asked for this time after a failure, so a request for metadata waits only once.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The same until the first confirmation.
const FIRST_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct CoordinatorCheck {
    control: Arc<dyn ControlGroup>,
    clock: rt::Clock,
    known: Arc<Mutex<Known>>,
}

#[derive(Default)]
struct Known {
    /// The coordinator has applied this entry of the control group. So has any later one, because
    /// it gets its leader epoch from a later entry.
    index: u64,
    /// The last failed call: the coordinator, the end of the pause, and the error.
    failure: Option<(NodeId, rt::Instant, String)>,
}

impl CoordinatorCheck {
    pub(crate) fn start(
        control: Arc<dyn ControlGroup>,
        clock: rt::Clock,
        tasks: &rt::TaskGroup,
    ) -> Self {
        let known = Arc::default();
        let check = CoordinatorCheck {
            control,
            clock,
            known,
        };
        tasks.spawn(check.clone().refresh());
        check
    }

    /// Asks in advance, so that old deletions block no name when the coordinator fails.
    async fn refresh(self) {
        loop {
            let pause = match lock(&self.known).index {
                0 => FIRST_REFRESH_INTERVAL,
                _ => REFRESH_INTERVAL,
            };
            self.clock.sleep(pause).await;
            let index = self.control.view().index();
            if let Err(problem) = self.confirm(index).await {
                tracing::debug!("{problem}");
            }
        }
    }

    /// Whether a topic may get this name. Asks again until `wait` has passed.
    pub(crate) async fn check(&self, name: &str, wait: Duration) -> Result<(), Refusal> {
        let clock = &self.clock;
        let deadline = clock.now().plus(wait);
        loop {
            let known = lock(&self.known).index;
            let Some(removal) = self.control.view().topic_removal_after(name, known) else {
                return Ok(());
            };
            let Err(problem) = self.confirm(removal).await else {
                return Ok(());
            };
            if clock.now() >= deadline {
                let message = format!(
                    "topic {name} cannot be created yet: {problem}. It may not know that a topic of this name was deleted. Try again, or ask another manager. If this persists, start the coordinator or repair its network: see `seaworthy cluster health`"
                );
                // Clients retry this error.
                return refuse(ErrorCode::LeaderNotAvailable, message);
            }
            clock.sleep(RETRY_PAUSE).await;
        }
    }

    /// Confirms that the coordinator has applied an entry that this node has applied.
    async fn confirm(&self, index: u64) -> Result<(), String> {
        if lock(&self.known).index >= index {
            return Ok(());
        }
        let (view, clock) = (self.control.view(), &self.clock);
        let node = view
            .streams()
            .offsets()
            .map(|(_, partition)| partition.leader);
        let Some(node) = node.filter(|node| view.streams().brokers.contains_key(node)) else {
            return Ok(());
        };
        let who = format!("manager {node} coordinates the consumer groups");
        let failure = lock(&self.known).failure.clone();
        let applied = match failure.filter(|(failed, ..)| *failed == node) {
            _ if node == self.control.id() => Ok(view.index()),
            Some((_, until, problem)) if clock.now() < until => return Err(problem),
            _ => self.control.index_of(node, TIMEOUT).await,
        };
        let mut known = lock(&self.known);
        match applied {
            Ok(applied) => {
                // An entry after `view` may name another coordinator.
                known.index = known.index.max(applied.min(view.index()));
                if known.index >= index {
                    Ok(())
                } else {
                    Err(format!("{who} and is behind the leader"))
                }
            }
            Err(error) => {
                let problem = format!("{who} and cannot be asked ({})", error.message);
                known.failure = Some((node, clock.now().plus(FAILURE_PAUSE), problem.clone()));
                Err(problem)
            }
        }
    }
}
