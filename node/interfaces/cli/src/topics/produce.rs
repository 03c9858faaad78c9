//! `topic produce`: writes a value, or the lines of standard input as they arrive.

use crate::topics::args::Produce;
use crate::topics::count;
use crate::{CommandOutput, Context, Error, Exit, Output};
use api_types::Call;
use api_types::operations::{ProduceRecords, ShowTopic};
use api_types::params::TOPIC;
use api_types::streams::{
    NewRecord, ProduceRequest, ProducedAnswer, RecordHeader, partition_of_key,
};
use client::remote::Remote;
use futures::future::join_all;
use std::collections::BTreeMap;

/// A request ends when its values and keys have this many bytes: topics accept 1 MiB by default.
const REQUEST_BYTES: usize = 256 << 10;
const REQUEST_RECORDS_MAX: usize = 5_000;

pub(crate) async fn run(
    options: &Produce,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let headers = options.headers.iter().map(|text| {
        let pair = text.split_once('=');
        let (name, value) = pair.ok_or_else(|| {
            Error::usage(format!("invalid header \"{text}\""), "write NAME=VALUE")
        })?;
        Ok(RecordHeader::new(name, Some(value.as_bytes())))
    });
    let mut producer = Producer {
        options,
        remote,
        headers: headers.collect::<Result<_, Error>>()?,
        partitions: 0,
        turn: 0,
        written: 0,
    };
    if let Some(value) = &options.value {
        let key = options.key.as_deref().map(str::as_bytes);
        let record = producer.record(key, value.as_bytes());
        let (answer, json) = producer.send(options.partition, vec![record]).await?;
        let text = format!(
            "written to partition {} at offset {}\n",
            answer.partition, answer.offset
        );
        return context.print(output, &CommandOutput::new(json, text));
    }
    let written = producer.send_lines(context).await;
    let text = format!("{} written\n", count(producer.written, "record"));
    match written {
        Ok(()) => {
            let json = serde_json::json!({ "topic": options.topic, "count": producer.written });
            context.print(output, &CommandOutput::new(json, text))
        }
        Err(error) => {
            context.err(&text);
            Err(match error {
                // A script that repeats the command would write these records twice.
                Error::Remote(error) if producer.written > 0 => error.with_unknown_outcome().into(),
                error => error,
            })
        }
    }
}

struct Producer<'a> {
    options: &'a Produce,
    remote: &'a Remote,
    headers: Vec<RecordHeader>,
    /// Number of partitions of the topic.
    partitions: u32,
    /// Partition for the next lines without key.
    turn: u32,
    /// Acknowledged records.
    written: u32,
}

impl Producer<'_> {
    fn record(&self, key: Option<&[u8]>, value: &[u8]) -> NewRecord {
        NewRecord {
            headers: self.headers.clone(),
            ..NewRecord::new(key, Some(value))
        }
    }

    /// Writes to one partition. `None`: the one of the key, or any.
    async fn send(
        &self,
        partition: Option<u32>,
        records: Vec<NewRecord>,
    ) -> Result<(ProducedAnswer, serde_json::Value), Error> {
        let call = Call::<ProduceRecords>::new().with(&TOPIC, self.options.topic.clone());
        let request = ProduceRequest { partition, records };
        self.remote.call(call.body(&request)).await
    }

    /// Writes each line as soon as it is complete.
    async fn send_lines(&mut self, context: &Context) -> Result<(), Error> {
        let call = Call::<ShowTopic>::new().with(&TOPIC, self.options.topic.clone());
        let (topic, _) = self.remote.call(call).await?;
        self.partitions = topic.partitions.len() as u32;
        let mut rest = Vec::new();
        loop {
            let part = context.read_input()?;
            let is_end = part.is_empty();
            rest.extend(part);
            if is_end && !rest.is_empty() {
                rest.push(b'\n');
            }
            let complete = rest.iter().rposition(|byte| *byte == b'\n');
            let complete = complete.map_or(0, |last| last + 1);
            let lines: Vec<u8> = rest.drain(..complete).collect();
            let lines = lines.split(|byte| *byte == b'\n');
            let mut lines: Vec<&[u8]> = lines.collect();
            lines.pop(); // What follows the last newline.
            self.send_all(&lines).await?;
            if is_end {
                return Ok(());
            }
        }
    }

    async fn send_all(&mut self, lines: &[&[u8]]) -> Result<(), Error> {
        let mut waiting: BTreeMap<u32, Vec<NewRecord>> = BTreeMap::new();
        let (mut bytes, mut records) = (0, 0);
        for line in lines {
            let (key, value) = match self.split(line) {
                Ok(parts) => parts,
                Err(error) => {
                    self.flush(waiting).await?;
                    return Err(error);
                }
            };
            let partition = match (self.options.partition, key) {
                (Some(partition), _) => partition,
                (None, Some(key)) => partition_of_key(key, self.partitions),
                (None, None) => self.turn,
            };
            let record = self.record(key, value);
            waiting.entry(partition).or_default().push(record);
            (bytes, records) = (bytes + line.len(), records + 1);
            if bytes >= REQUEST_BYTES || records >= REQUEST_RECORDS_MAX {
                self.flush(std::mem::take(&mut waiting)).await?;
                (bytes, records) = (0, 0);
            }
        }
        self.flush(waiting).await
    }

    fn split<'b>(&'b self, line: &'b [u8]) -> Result<(Option<&'b [u8]>, &'b [u8]), Error> {
        let Some(separator) = self.options.key_separator.as_deref() else {
            return Ok((self.options.key.as_deref().map(str::as_bytes), line));
        };
        let mut places = line.windows(separator.len().max(1));
        let place = places.position(|part| part == separator.as_bytes());
        let place = place.ok_or_else(|| {
            let line = String::from_utf8_lossy(line);
            let message = format!("no \"{separator}\" in the line \"{line}\"");
            Error::local(message, "the lines before it were written")
        })?;
        Ok((Some(&line[..place]), &line[place + separator.len()..]))
    }

    /// Writes the records of all partitions at the same time, and waits for the answers.
    async fn flush(&mut self, waiting: BTreeMap<u32, Vec<NewRecord>>) -> Result<(), Error> {
        let producer = &*self;
        let sending = waiting
            .into_iter()
            .map(|(partition, records)| producer.send(Some(partition), records));
        let answers = join_all(sending).await;
        self.turn = (self.turn + 1) % self.partitions.max(1);
        let mut failed = None;
        for answer in answers {
            match answer {
                Ok((answer, _)) => self.written += answer.count,
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        failed.map_or(Ok(()), Err)
    }
}
