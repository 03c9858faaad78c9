//! A manager that was a broker, and runs without a listener for Kafka now. It opens none of its
//! replicas, so it can confirm at once that those of deleted topics are stopped. Their files are
//! removed when it has a listener again. Its size quota does not apply meanwhile.

use fleet::Command;
use fleet::streams::BrokerDetails;
use handle::{Condition, Handle};
use std::time::Duration;

/// Shorter than the time that a new topic waits for its name.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs instead of a broker, until the node's tasks are stopped.
pub async fn run_without_listener(handle: Handle) {
    loop {
        handle.clock().sleep(INTERVAL).await;
        if let Some(command) = next_command(&handle)
            && let Err(error) = handle.command(&command, None).await
        {
            tracing::debug!(%error, "a former broker cannot report now, trying again");
        }
    }
}

fn next_command(handle: &Handle) -> Option<Command> {
    let fleet = handle.fleet();
    if fleet.streams.brokers.is_empty() {
        return None;
    }
    let status = Some(handle.status()).filter(|status| status.condition == Condition::Running)?;
    let (node, broker) = (status.id, fleet.streams.brokers.get(&status.id)?);
    let details = BrokerDetails::default();
    if broker.details != details {
        return Some(Command::BrokerUpdate { node, details });
    }
    let groups: Vec<_> = broker.removing.iter().map(|one| one.group).collect();
    (!groups.is_empty()).then_some(Command::ReplicasRemoved { node, groups })
}
