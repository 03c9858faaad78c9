//! `events`: lists events or the audit log, or follows them and reconnects after a lost connection.

use crate::follow::{RECONNECT_PAUSE, next_event};
use crate::services::args::Events;
use crate::{Context, Error, Exit, Output, table};
use api_types::events::{EventInfo, EventsAnswer};
use api_types::operations::{FollowAudit, FollowEvents, ListAudit, ListEvents};
use api_types::params::{AFTER_EVENT, EVENTS_LIMIT, OF_SERVICE, OF_TASK, ON_NODE};
use api_types::{Call, Operation};
use base::error;
use base::types::TaskId;
use client::remote::Remote;
use client::watch::Stream;
use serde_json::Value;
use std::num::NonZeroU64;

/// Number of events that are listed by default.
const LIMIT: u64 = 100;
const GAP_WARNING: &str = "warning: some events are no longer available\n";

/// Lists events, or follows them until the output is closed.
pub async fn run(
    options: &Events,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let lists_all = options.audit && options.after.is_some() && options.limit.is_none();
    let limit = (!lists_all).then(|| options.limit.unwrap_or(LIMIT));
    let mut after = options.after;
    let answer = loop {
        let (answer, json) = list(options, after, limit, remote).await?;
        if output == Output::Json && !options.follow && !options.audit {
            context.out(&format!("{json:#}\n"))?;
            return Ok(Exit::Ok);
        }
        if answer.gap && after == options.after {
            context.err(GAP_WARNING);
        }
        for event in &answer.events {
            context.out(&line(event, output))?;
        }
        after = answer.events.last().map(|event| event.index).or(after);
        if !lists_all || !answer.more {
            break answer;
        }
    };
    if !options.follow {
        if let Some(last) = after.filter(|_| answer.more) {
            let more = format!("more events are available: use --after {last}\n");
            match output {
                Output::Table => context.out(&more)?,
                Output::Json => context.err(&more),
            }
        }
        return Ok(Exit::Ok);
    }
    let mut following = EventPrinter {
        output,
        context,
        // Events that were not listed are older than this index or do not match the filter.
        after: after.unwrap_or(0).max(if answer.more {
            0
        } else {
            answer.fresh.applied_index.0
        }),
        last_printed: None,
    };
    loop {
        let after = Some(following.after);
        let opened = if options.audit {
            remote.follow(filtered::<FollowAudit>(options, after)).await
        } else {
            remote
                .follow(filtered::<FollowEvents>(options, after))
                .await
        };
        match opened {
            Ok(stream) => following.print_stream(stream, remote).await?,
            Err(error) if error.retryable => {}
            Err(error) => return Err(error.into()),
        }
        remote.clock.sleep(RECONNECT_PAUSE).await;
    }
}

/// One page of events.
async fn list(
    options: &Events,
    after: Option<u64>,
    limit: Option<u64>,
    remote: &Remote,
) -> Result<(EventsAnswer, Value), Error> {
    let limit = limit.and_then(NonZeroU64::new);
    if options.audit {
        let call = filtered::<ListAudit>(options, after);
        return remote.call(call.with_some(&EVENTS_LIMIT, limit)).await;
    }
    let call = filtered::<ListEvents>(options, after);
    remote.call(call.with_some(&EVENTS_LIMIT, limit)).await
}

/// A request for the events after an entry that `options` select.
fn filtered<O: Operation>(options: &Events, after: Option<u64>) -> Call<O> {
    Call::new()
        .with_some(&OF_SERVICE, options.service.clone())
        .with_some(&ON_NODE, options.node.clone())
        .with_some(&OF_TASK, options.task.map(TaskId))
        .with_some(&AFTER_EVENT, after)
}

fn line(event: &EventInfo, output: Output) -> String {
    match output {
        Output::Json => {
            serde_json::to_string(event).map_or_else(|_| String::new(), |line| line + "\n")
        }
        Output::Table => {
            let time = table::time(event.time_ms);
            let user = event.user.as_ref();
            let user = user.map_or_else(String::new, |user| format!(" (by {user})"));
            format!("{time}  {:<22}  {}{user}\n", event.kind, event.message)
        }
    }
}

struct EventPrinter<'a> {
    output: Output,
    context: &'a Context,
    /// Index of the last log entry whose events were all printed.
    after: u64,
    /// The last printed event. More events of its log entry may follow.
    last_printed: Option<(u64, u32)>,
}

impl EventPrinter<'_> {
    /// Prints events until the stream breaks.
    async fn print_stream(&mut self, mut stream: Stream, remote: &Remote) -> Result<(), Error> {
        while let Some(event) = next_event(&mut stream, &remote.clock).await? {
            match event.kind.as_str() {
                "progress" | "" => {}
                "gap" => self.context.err(GAP_WARNING),
                "error" => return stream_error(&event.data),
                _ => self.print_event(&event.data)?,
            }
            if let Some(id) = event.id {
                self.after = self.after.max(id);
            }
        }
        Ok(())
    }

    fn print_event(&mut self, data: &str) -> Result<(), Error> {
        let Ok(event) = serde_json::from_str::<EventInfo>(data) else {
            return Ok(()); // Sent by a newer version.
        };
        let key = (event.index, event.number);
        // After a reconnect, an incomplete log entry is sent again from its first event.
        if self.last_printed.is_some_and(|last| key <= last) {
            return Ok(());
        }
        self.last_printed = Some(key);
        self.context.out(&line(&event, self.output))
    }
}

/// Handles the error with which the server ended the stream. A retryable error is ignored.
fn stream_error(data: &str) -> Result<(), Error> {
    match serde_json::from_str::<error::Error>(data) {
        Ok(error) if !error.retryable => Err(error.into()),
        _ => Ok(()),
    }
}
