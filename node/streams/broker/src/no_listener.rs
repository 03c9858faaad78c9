//! A manager that was a broker, and runs without a listener for Kafka now. It opens none of its
//! replicas, so it can confirm at once that those of deleted topics are stopped. Their files are
//! removed when it has a listener again. Its size quota does not apply meanwhile.

use crate::control::ControlGroup;
use std::sync::Arc;
use std::time::Duration;
use topics::{BrokerDetails, Command};

/// Shorter than the time that a new topic waits for its name.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs instead of a broker, until the node's tasks are stopped.
pub async fn run_without_listener(control: Arc<dyn ControlGroup>, clock: rt::Clock) {
    loop {
        clock.sleep(INTERVAL).await;
        if let Some(command) = next_command(&*control)
            && let Err(error) = control.propose("", &command).await
        {
            tracing::debug!(%error, "cannot report that this manager is no longer a broker; \
                retrying");
        }
    }
}

fn next_command(control: &dyn ControlGroup) -> Option<Command> {
    let view = control.view();
    if view.streams().brokers.is_empty() {
        return None;
    }
    let status = Some(control.status()).filter(|status| status.is_running)?;
    let (node, broker) = (status.id, view.streams().brokers.get(&status.id)?);
    let details = BrokerDetails::default();
    if broker.details != details {
        return Some(Command::BrokerUpdate { node, details });
    }
    let groups = broker.removing_groups();
    (!groups.is_empty()).then_some(Command::ReplicasRemoved { node, groups })
}
