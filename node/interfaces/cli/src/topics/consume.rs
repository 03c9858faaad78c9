//! `topic consume`: prints records of a topic, in the order of their times, and then follows it.

use crate::args::to_millis;
use crate::topics::args::Consume;
use crate::{Context, Error, Exit, Output, table};
use api_types::Call;
use api_types::operations::{ReadRecords, ShowTopic};
use api_types::params::{AT_TIME, PARTITION, RECORD_OFFSET, RECORDS_WAIT_MS, RecordOffset, TOPIC};
use api_types::streams::{PartitionInfo, RecordInfo};
use base::error::Code;
use client::remote::Remote;
use futures::future::try_join_all;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Longest wait for new records in one request. Shorter if the command's timeout is short.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Pause after a request that failed while the topic is followed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of partitions that are followed at the same time: each has a connection.
const FOLLOWED_MAX: usize = 256;

pub(crate) async fn run(
    options: &Consume,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let format = match (&options.format, options.long) {
        (Some(format), _) => Format::parse(format)?,
        (None, true) => Format::Long,
        (None, false) => Format::Parts(vec![Part::Value, Part::Letter('\n')]),
    };
    let first = first(options, context)?;
    let call = Call::<ShowTopic>::new().with(&TOPIC, options.topic.clone());
    let (topic, _) = remote.call(call).await?;
    let wanted = |partition: &&PartitionInfo| {
        options.partitions.is_empty() || options.partitions.contains(&partition.partition)
    };
    let count = topic.partitions.len();
    if let Some(wrong) = options
        .partitions
        .iter()
        .find(|partition| **partition as usize >= count)
    {
        let message = format!("topic {} has no partition {wrong}", options.topic);
        return Err(Error::usage(
            message,
            format!("it has {count}, numbered from 0"),
        ));
    }
    let mut readers: Vec<Reader<'_>> = Vec::new();
    for partition in topic.partitions.iter().filter(wanted) {
        let leader = partition.leader.as_ref().map(|leader| leader.http.as_str());
        readers.push(Reader {
            topic: &options.topic,
            partition: partition.partition,
            remote: remote.starting_with(leader),
            next: first.of(partition),
            waiting: VecDeque::new(),
            end: None,
            is_at_end: false,
        });
    }
    let printer = Printer {
        topic: &options.topic,
        format,
        output,
        context,
        left: AtomicU64::new(options.limit.unwrap_or(u64::MAX)),
    };
    printer.heading()?;
    if !print_existing(&mut readers, &printer).await? || !options.follow {
        return Ok(Exit::Ok);
    }
    if readers.len() > FOLLOWED_MAX {
        let message = format!("{} partitions are too many to follow", readers.len());
        return Err(Error::usage(message, "choose some with --partition"));
    }
    let following = readers.into_iter().map(|reader| reader.follow(&printer));
    match try_join_all(following).await {
        Ok(_) | Err(Stop::LimitReached) => Ok(Exit::Ok),
        Err(Stop::Failed(error)) => Err(error),
    }
}

/// Where to begin in each partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum First {
    At(RecordOffset),
    /// This many records before the end.
    Last(i64),
    Time(u64),
}

fn first(options: &Consume, context: &Context) -> Result<First, Error> {
    if let Some(since) = options.since {
        let now_ms = context.env.clock.wall_ms();
        return Ok(First::Time(now_ms.saturating_sub(to_millis(since))));
    }
    match options.offset.as_deref() {
        None | Some("start" | "earliest" | "beginning") => Ok(First::At(RecordOffset::Start)),
        Some("end" | "latest") => Ok(First::At(RecordOffset::End)),
        Some(text) => match text.parse::<i64>() {
            Ok(number) if number < 0 => Ok(First::Last(number.saturating_neg())),
            Ok(number) => Ok(First::At(RecordOffset::At(number.unsigned_abs()))),
            Err(_) => {
                let message = format!("invalid offset \"{text}\"");
                Err(Error::usage(message, "use a number, start, end, or -N"))
            }
        },
    }
}

impl First {
    fn of(self, partition: &PartitionInfo) -> First {
        let First::Last(count) = self else {
            return self;
        };
        let (start, end) = (partition.start_offset, partition.end_offset);
        match start.zip(end) {
            Some((start, end)) => First::at((end - count).max(start)),
            None => First::At(RecordOffset::Start),
        }
    }

    fn at(offset: i64) -> First {
        First::At(RecordOffset::At(u64::try_from(offset).unwrap_or(0)))
    }
}

/// Reads one partition.
struct Reader<'a> {
    topic: &'a str,
    partition: u32,
    /// Tries the leader of the partition first.
    remote: Remote,
    next: First,
    /// Records that were read and not printed yet.
    waiting: VecDeque<RecordInfo>,
    /// The end of the partition at the first request.
    end: Option<i64>,
    /// True after everything before `end` was read.
    is_at_end: bool,
}

/// Why following ends.
enum Stop {
    LimitReached,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Stop::Failed(error)
    }
}

impl Reader<'_> {
    /// Reads the next records. Waits for some, if `wait` is not zero.
    async fn read(&mut self, wait: Duration) -> Result<(), Error> {
        let call = Call::<ReadRecords>::new()
            .with(&TOPIC, self.topic)
            .with(&PARTITION, u64::from(self.partition));
        let call = match self.next {
            First::At(offset) => call.with(&RECORD_OFFSET, offset),
            First::Time(time_ms) => call.with(&AT_TIME, time_ms),
            First::Last(_) => unreachable!("it was replaced by an offset"),
        };
        let call = if wait.is_zero() {
            call
        } else {
            call.with(&RECORDS_WAIT_MS, to_millis(wait))
        };
        let (answer, _) = self.remote.call(call).await?;
        self.next = First::at(answer.next_offset);
        // A busy topic may grow faster than it is printed.
        self.is_at_end = answer.next_offset >= *self.end.get_or_insert(answer.end_offset);
        self.waiting.extend(answer.records);
        Ok(())
    }

    /// Prints new records until the printer has enough.
    async fn follow(mut self, printer: &Printer<'_>) -> Result<(), Stop> {
        let wait = WAIT_MAX.min(self.remote.timeout / 4);
        loop {
            match self.read(wait).await {
                Ok(()) => {}
                Err(Error::Remote(error)) if error.code == Code::Compacted => {
                    printer.context.err(&format!("warning: {error}\n"));
                    self.next = First::At(RecordOffset::Start);
                }
                Err(Error::Remote(error)) if error.retryable => {
                    self.remote.clock.sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error.into()),
            }
            while let Some(record) = self.waiting.pop_front() {
                if !printer.print(self.partition, &record)? {
                    return Err(Stop::LimitReached);
                }
            }
        }
    }
}

/// Prints the records that exist, oldest first. `false` if the printer has enough.
async fn print_existing(readers: &mut [Reader<'_>], printer: &Printer<'_>) -> Result<bool, Error> {
    loop {
        for reader in &mut *readers {
            while reader.waiting.is_empty() && !reader.is_at_end {
                reader.read(Duration::ZERO).await?;
            }
        }
        // A partition is always read in its own order, whatever the times of its records are.
        let with_records = readers
            .iter_mut()
            .filter(|reader| !reader.waiting.is_empty());
        let Some(reader) = with_records.min_by_key(|reader| reader.waiting[0].time_ms) else {
            return Ok(true);
        };
        let record = reader.waiting.pop_front();
        let record = record.expect("readers without records were left out");
        if !printer.print(reader.partition, &record)? {
            return Ok(false);
        }
    }
}

struct Printer<'a> {
    topic: &'a str,
    format: Format,
    output: Output,
    context: &'a Context,
    /// Number of records that may still be printed.
    left: AtomicU64,
}

impl Printer<'_> {
    fn heading(&self) -> Result<(), Error> {
        match (&self.format, self.output) {
            (Format::Long, Output::Table) => self.context.out(&format!(
                "{:<20}  {:>9}  {:>8}  {:<12}  VALUE\n",
                "TIME", "PARTITION", "OFFSET", "KEY"
            )),
            _ => Ok(()),
        }
    }

    /// Prints a record. `false` if it was the last one.
    fn print(&self, partition: u32, record: &RecordInfo) -> Result<bool, Error> {
        let left = self.left.load(Ordering::Relaxed);
        if left == 0 {
            return Ok(false);
        }
        self.left.store(left - 1, Ordering::Relaxed);
        let bytes = match self.output {
            Output::Json => {
                let mut json = serde_json::to_value(record).unwrap_or_default();
                json["topic"] = self.topic.into();
                json["partition"] = partition.into();
                format!("{json}\n").into_bytes()
            }
            Output::Table => self.format.apply(self.topic, partition, record)?,
        };
        self.context.out_bytes(&bytes)?;
        Ok(left > 1)
    }
}

/// How a record is printed.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Format {
    Long,
    Parts(Vec<Part>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Letter(char),
    Value,
    Key,
    Headers,
    Time,
    Topic,
    Partition,
    Offset,
}

impl Format {
    /// Parses a format with the letters of `kcat -f`.
    fn parse(text: &str) -> Result<Format, Error> {
        let mut parts = Vec::new();
        let mut letters = text.chars();
        while let Some(letter) = letters.next() {
            let part = match (letter, letters.clone().next()) {
                ('%', Some('s' | 'v')) => Part::Value,
                ('%', Some('k')) => Part::Key,
                ('%', Some('h')) => Part::Headers,
                ('%', Some('T')) => Part::Time,
                ('%', Some('t')) => Part::Topic,
                ('%', Some('p')) => Part::Partition,
                ('%', Some('o')) => Part::Offset,
                ('%', Some('%')) => Part::Letter('%'),
                ('\\', Some('n')) => Part::Letter('\n'),
                ('\\', Some('t')) => Part::Letter('\t'),
                ('\\', Some('\\')) => Part::Letter('\\'),
                ('%' | '\\', other) => {
                    let other = other.map(String::from).unwrap_or_default();
                    let message = format!("unknown \"{letter}{other}\" in the format");
                    let hint = "use %s, %k, %h, %T, %t, %p, %o, %%, \\n, \\t and \\\\";
                    return Err(Error::usage(message, hint));
                }
                _ => {
                    parts.push(Part::Letter(letter));
                    continue;
                }
            };
            letters.next();
            parts.push(part);
        }
        Ok(Format::Parts(parts))
    }

    fn apply(&self, topic: &str, partition: u32, record: &RecordInfo) -> Result<Vec<u8>, Error> {
        let (key, value) = (record.key_bytes()?, record.value_bytes()?);
        let Format::Parts(parts) = self else {
            let time = table::time(u64::try_from(record.time_ms).unwrap_or(0));
            let key = table::cell(key.map(|key| key.to_vec()));
            let value = table::cell(value.map(|value| value.to_vec()));
            let headers = if record.headers.is_empty() {
                String::new()
            } else {
                format!("  [{}]", headers(record)?)
            };
            let offset = record.offset;
            let line =
                format!("{time:<20}  {partition:>9}  {offset:>8}  {key:<12}  {value}{headers}\n");
            return Ok(line.into_bytes());
        };
        let mut line = Vec::new();
        for part in parts {
            match part {
                Part::Letter(letter) => line.extend(letter.encode_utf8(&mut [0; 4]).as_bytes()),
                Part::Value => line.extend(value.as_deref().unwrap_or_default()),
                Part::Key => line.extend(key.as_deref().unwrap_or_default()),
                Part::Headers => line.extend(headers(record)?.as_bytes()),
                Part::Time => line.extend(record.time_ms.to_string().as_bytes()),
                Part::Topic => line.extend(topic.as_bytes()),
                Part::Partition => line.extend(partition.to_string().as_bytes()),
                Part::Offset => line.extend(record.offset.to_string().as_bytes()),
            }
        }
        Ok(line)
    }
}

/// The headers as `name=value`, separated by commas.
fn headers(record: &RecordInfo) -> Result<String, Error> {
    let headers = record.headers.iter().map(|header| {
        let value = header.value_bytes()?.map(|value| value.to_vec());
        Ok(format!("{}={}", header.name, table::cell(value)))
    });
    Ok(headers.collect::<Result<Vec<_>, Error>>()?.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_have_the_letters_of_kcat() {
        let record = RecordInfo {
            offset: 7,
            time_ms: 1_000,
            key: Some("k".to_owned()),
            value_base64: Some("/w==".to_owned()),
            headers: vec![api_types::streams::RecordHeader::new("a", Some(b"1"))],
            ..RecordInfo::default()
        };
        let format = Format::parse(r"%t/%p/%o\t%k=%s at %T %h 100%%\n").unwrap();
        let line = format.apply("orders", 2, &record).unwrap();
        assert_eq!(line, b"orders/2/7\tk=\xff at 1000 a=1 100%\n");
        for wrong in ["%x", "100%", "a\\"] {
            assert!(Format::parse(wrong).is_err(), "{wrong}");
        }
    }
}
