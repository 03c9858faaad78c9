//! `broker`: lists and drains brokers, and rebalances their partitions.

use crate::services::args::Wait;
use crate::topics::args::{Broker, Rebalance};
use crate::{CommandOutput, Context, Error, table};
use api_types::Call;
use api_types::brokers::{BrokerState, BrokersAnswer, RebalanceAnswer, RebalanceRequest};
use api_types::operations::{
    ActivateBroker, CancelRebalance, DrainBroker, ListBrokers, ShowRebalance, StartRebalance,
};
use api_types::params::MEMBER;
use client::remote::{Remote, resolve_member};
use std::time::Duration;

/// Poll interval of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn run(
    verb: Broker,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let answer = match verb {
        Broker::Ls => list(remote).await?,
        Broker::Drain { name, wait } => drain(&name, wait, remote, context).await?,
        Broker::Activate { name } => {
            let id = resolve_member(&name, remote).await?;
            let call = Call::<ActivateBroker>::new().with(&MEMBER, id);
            let json = remote.send(call).await?;
            let text = format!(
                "broker {name} is active; to give it its share of the replicas, run: seaworthy broker rebalance\n"
            );
            CommandOutput::new(json, text)
        }
        Broker::Rebalance(options) if options.cancel => {
            let json = remote.send(Call::<CancelRebalance>::new()).await?;
            let text = "the rebalance is no longer in progress\n".to_owned();
            CommandOutput::new(json, text)
        }
        Broker::Rebalance(options) => rebalance(options, remote, context).await?,
    };
    Ok(answer)
}

/// The balance of the brokers in a few words.
pub(crate) fn balance(answer: &BrokersAnswer) -> String {
    match (answer.moving, answer.unbalanced) {
        (0, 0) => "balanced".to_owned(),
        (0, count) => format!("`seaworthy broker rebalance` would change {count} partitions"),
        (count, _) => format!("{count} partitions are moving"),
    }
}

async fn list(remote: &Remote) -> Result<CommandOutput, Error> {
    let (answer, json) = remote.call(Call::<ListBrokers>::new()).await?;
    let rows = answer.brokers.iter().map(|broker| {
        let state = match broker.state {
            BrokerState::Active => "active",
            BrokerState::Draining => "draining",
            BrokerState::Drained => "drained",
            BrokerState::Leaving => "leaving",
        };
        vec![
            broker.id.to_string(),
            broker.name.clone(),
            table::or_dash(broker.zone.as_ref()),
            state.to_owned(),
            broker.replicas.to_string(),
            broker.leaders.to_string(),
            broker.address.clone(),
        ]
    });
    let heads = [
        "id", "name", "zone", "state", "replicas", "leaders", "address",
    ];
    let text = if answer.brokers.is_empty() {
        "no brokers: no manager has `listen.kafka` set\n".to_owned()
    } else {
        format!("{}\n{}\n", table::table(&heads, rows), balance(&answer))
    };
    Ok(CommandOutput::new(json, text))
}

async fn drain(
    name: &str,
    wait: Wait,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let id = resolve_member(name, remote).await?;
    let call = Call::<DrainBroker>::new().with(&MEMBER, id);
    let json = remote.send(call).await?;
    if !wait.wait {
        let text = format!("broker {name} is draining; to follow it, run: seaworthy broker ls\n");
        return Ok(CommandOutput::new(json, text));
    }
    let mut progress = Progress::new(wait, "seaworthy broker ls", remote, context);
    loop {
        let (answer, _) = remote.call(Call::<ListBrokers>::new()).await?;
        let broker = answer.brokers.iter().find(|broker| broker.id == id);
        match broker.filter(|broker| broker.replicas > 0) {
            Some(broker) if broker.state == BrokerState::Active => {
                let message = format!("the drain was cancelled: {name} was activated again");
                return Err(Error::local(message, "see: seaworthy events"));
            }
            Some(broker) => progress.pause(broker.replicas).await?,
            None => break,
        }
    }
    let text = format!("broker {name} is drained: it has no replicas\n");
    Ok(CommandOutput::new(json, text))
}

async fn rebalance(
    options: Rebalance,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let show = async || remote.call(Call::<ShowRebalance>::new()).await;
    let request = RebalanceRequest {
        max_moves: options.max_moves,
        dry_run: options.dry_run,
    };
    let start = Call::<StartRebalance>::new().body(&request);
    let (mut answer, mut json) = if options.status {
        show().await?
    } else {
        remote.call(start).await?
    };
    let mut text = describe(&answer, options.status);
    let next = "seaworthy broker rebalance --status";
    let mut progress = Progress::new(options.wait, next, remote, context);
    while options.wait.wait && answer.in_progress {
        progress.pause(answer.moves.len()).await?;
        (answer, json) = show().await?;
        if !answer.in_progress {
            // It may also have been cancelled.
            let (brokers, _) = remote.call(Call::<ListBrokers>::new()).await?;
            text = format!("the rebalance has ended: {}\n", balance(&brokers));
        }
    }
    Ok(CommandOutput::new(json, text))
}

fn describe(answer: &RebalanceAnswer, is_status: bool) -> String {
    let left = answer.moves.len();
    let summary = match answer.max_moves {
        Some(budget) => format!(
            "rebalance in progress: {} partitions done, {left} left, {budget} at a time",
            answer.completed
        ),
        None if is_status => return "no rebalance is in progress\n".to_owned(),
        None if left == 0 => return "nothing to do: the brokers are balanced\n".to_owned(),
        None => format!("{left} partitions would change; nothing was changed"),
    };
    let rows = answer.moves.iter().map(|planned| {
        vec![
            planned.topic.clone(),
            planned.partition.to_string(),
            planned.from.join(","),
            planned.to.join(","),
            if planned.started { "moving" } else { "planned" }.to_owned(),
        ]
    });
    let table = table::table(&["topic", "partition", "from", "to", "state"], rows);
    format!("{table}\n{summary}\n")
}

/// Prints how many partitions are left while a command waits.
struct Progress<'a> {
    deadline: rt::Instant,
    printed: Option<usize>,
    /// The command that shows more.
    next: &'a str,
    remote: &'a Remote,
    context: &'a Context,
}

impl<'a> Progress<'a> {
    fn new(wait: Wait, next: &'a str, remote: &'a Remote, context: &'a Context) -> Self {
        Progress {
            deadline: remote.clock.now().plus(wait.wait_timeout),
            printed: None,
            next,
            remote,
            context,
        }
    }

    async fn pause(&mut self, left: usize) -> Result<(), Error> {
        if self.printed.replace(left) != Some(left) {
            self.context.err(&format!("{left} partitions left\n"));
        }
        if self.remote.clock.now() >= self.deadline {
            let message = format!("timeout: {left} partitions are left");
            let hint = format!("the moves continue; to follow them, run: {}", self.next);
            return Err(Error::local(message, hint));
        }
        self.remote.clock.sleep(POLL_INTERVAL).await;
        Ok(())
    }
}
