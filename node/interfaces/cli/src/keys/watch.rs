//! `kv watch`: prints changes, and reconnects after a lost connection without a gap and without
//! duplicates.

use crate::follow::{RECONNECT_PAUSE, next_event};
use crate::keys::args::Watch;
use crate::{Context, Error, Exit, Output, table};
use api_types::Call;
use api_types::operations::WatchKeys;
use api_types::params::{FROM, PREFIX, WATCHED_KEY};
use base::error;
use base::error::Code;
use base::types::Revision;
use client::remote::Remote;
use client::watch::{Event, Stream};
use rt::Clock;
use serde_json::Value;

struct WatchPrinter<'a> {
    options: &'a Watch,
    output: Output,
    context: &'a Context,
    /// First revision not yet seen; none before the first event.
    next: Option<u64>,
    /// Number of printed events of revision `next - 1`. A revision can have several events, and the
    /// connection can break between them.
    printed_of_last: u64,
    /// Number of events of that revision to skip, because they are received again.
    skip: u64,
    /// Total number of printed events.
    printed: u64,
}

/// Watches until the count is reached, the server refuses, or the output is closed.
pub async fn run(
    options: &Watch,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let mut watching = WatchPrinter {
        options,
        output,
        context,
        next: options.from,
        printed_of_last: 0,
        skip: 0,
        printed: 0,
    };
    let mut seen = false;
    loop {
        match remote.follow(watching.call()).await {
            Ok(stream) => {
                seen = true;
                if watching.print_stream(stream, &remote.clock).await? {
                    return Ok(Exit::Ok);
                }
            }
            // After the first success, wait for the cluster to come back. Before it, report the
            // error.
            Err(error) if error.retryable && seen => {}
            Err(error) => return Err(error.into()),
        }
        remote.clock.sleep(RECONNECT_PAUSE).await;
    }
}

impl WatchPrinter<'_> {
    fn call(&mut self) -> Call<WatchKeys> {
        // Request the last revision again: some of its events may be missing.
        let from = match (self.next, self.printed_of_last) {
            (Some(next), printed) if printed > 0 => Some(next - 1),
            (next, _) => next,
        };
        self.skip = self.printed_of_last;
        let call = Call::new().with_some(&FROM, from.map(Revision));
        match (self.options.key.clone(), self.options.prefix) {
            (Some(key), false) => call.with(&WATCHED_KEY, key),
            (key, _) => call.with(&PREFIX, key.unwrap_or_default()),
        }
    }

    /// Prints events. Returns true when enough were printed, false when the watch broke and may
    /// continue on another node.
    async fn print_stream(&mut self, mut stream: Stream, clock: &Clock) -> Result<bool, Error> {
        while let Some(event) = next_event(&mut stream, clock).await? {
            if !self.handle_event(&event)? {
                return Ok(false);
            }
            let wanted = self.options.count;
            if wanted.is_some_and(|count| self.printed >= count) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Handles one event. Returns false if the watch may continue on another node.
    fn handle_event(&mut self, event: &Event) -> Result<bool, Error> {
        match event.kind.as_str() {
            "put" | "delete" => self.print_change(event)?,
            // Keepalives.
            "progress" | "" => {}
            kind => {
                let error = watch_error(kind, &event.data);
                return if error.retryable {
                    Ok(false)
                } else {
                    Err(error.into())
                };
            }
        }
        // An event with an id is the last one of its revision.
        if let Some(id) = event.id {
            self.complete_revision(id);
        }
        Ok(true)
    }

    fn print_change(&mut self, event: &Event) -> Result<(), Error> {
        let data: Value = serde_json::from_str(&event.data).unwrap_or_default();
        let mod_revision = data.get("mod_revision").and_then(Value::as_u64);
        if let Some(revision) = mod_revision.or(event.id) {
            let again = self.printed_of_last > 0 && self.next == Some(revision + 1);
            if again && self.skip > 0 {
                self.skip -= 1;
                return Ok(());
            }
            if !again {
                self.next = Some(revision + 1);
                self.printed_of_last = 0;
                self.skip = 0;
            }
            self.printed_of_last += 1;
        }
        self.printed += 1;
        self.context
            .out(&self.format_event(event, mod_revision.or(event.id), data))
    }

    fn complete_revision(&mut self, revision: u64) {
        if self.next.is_none_or(|next| next <= revision + 1) {
            self.next = Some(revision + 1);
            self.printed_of_last = 0;
        }
    }

    fn format_event(&self, event: &Event, revision: Option<u64>, mut data: Value) -> String {
        if self.output == Output::Json {
            if let Value::Object(fields) = &mut data {
                fields.insert("event".to_owned(), event.kind.clone().into());
                fields.entry("revision").or_insert(revision.into());
            }
            return format!("{data}\n");
        }
        let revision = revision.map_or("-".to_owned(), |number| number.to_string());
        let key = table::cell(table::bytes(&data, "key"));
        match event.kind.as_str() {
            "delete" => format!("{revision}  delete  {key}\n"),
            _ => {
                let value = table::cell(table::bytes(&data, "value"));
                format!("{revision}  put     {key}  {value}\n")
            }
        }
    }
}

/// The error with which the server ended the watch.
fn watch_error(kind: &str, data: &str) -> error::Error {
    let value: Value = serde_json::from_str(data).unwrap_or_default();
    let ours = value.get("error").unwrap_or(&value).clone();
    if let Ok(error) = serde_json::from_value::<error::Error>(ours) {
        return error;
    }
    let (code, message) = match kind {
        "compacted" => (Code::Compacted, "the requested revision has been compacted"),
        _ => (Code::Internal, "the server ended the watch"),
    };
    error::Error::new(code, message)
        .hint("read the keys again, then watch from the revision of that response")
}
