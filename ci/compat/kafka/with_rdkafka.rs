//! Checks with the crate rdkafka. Without arguments it prints a line for each: result, tab, title.
//! With arguments it is the producer or the consumer of `with_failures.py`.

use futures::executor::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic};
use rdkafka::admin::{ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::{DeliveryFuture, FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Message};
use std::error::Error;
use std::time::{Duration, Instant};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const TIMEOUT: Duration = Duration::from_secs(40);
const POLL: Duration = Duration::from_millis(100);

fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["produce", topic] => send(
            topic,
            "none",
            std::io::stdin().lines().map_while(Result::ok),
        ),
        ["consume", topic, group] => print_records(&consumer(topic, group)?),
        _ => report(),
    }
}

fn report() -> Outcome {
    let checks: [(&str, fn() -> Outcome); 3] = [
        ("Produce and consume with each compression", codecs),
        (
            "Consumer group: shares partitions, continues at its offsets; list, delete",
            groups,
        ),
        (
            "Topics: create, describe, add partitions, change settings, delete",
            topics,
        ),
    ];
    let mut outcome = Ok(());
    for (title, check) in checks {
        let begin = Instant::now();
        match check() {
            Ok(()) => println!("ok\t{title}\t{:.1}", begin.elapsed().as_secs_f64()),
            Err(error) => {
                println!("FAILED\t{title}\t{error}");
                outcome = Err(error);
            }
        }
    }
    outcome
}

fn codecs() -> Outcome {
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let topic = name(codec);
        let values: Vec<String> = (0..3000).map(|at| format!("{at:50}")).collect();
        send(&topic, codec, values.iter().cloned())?;
        let found = read(&consumer(&topic, &name(codec))?, values.len())?;
        ensure(found == values, "other records")?;
    }
    Ok(())
}

fn groups() -> Outcome {
    let (topic, group) = (name("shared"), name("g"));
    let admin = create(&topic, 4)?;
    let members = [consumer(&topic, &group)?, consumer(&topic, &group)?];
    let share = |member: &BaseConsumer| {
        member.poll(POLL);
        member.assignment().map_or(0, |all| all.count())
    };
    let begin = Instant::now();
    while members.each_ref().map(share) != [2, 2] {
        ensure(begin.elapsed() < TIMEOUT, "the partitions are not shared")?;
    }
    let listed = admin.inner().fetch_group_list(Some(&group), TIMEOUT)?;
    let sizes = listed.groups().iter().map(|group| group.members().len());
    ensure(sizes.eq([2]), "the group is not listed")?;
    drop(members);
    for value in ["old", "new"] {
        send(&topic, "none", std::iter::repeat_n(value.to_owned(), 40))?;
        let member = consumer(&topic, &group)?;
        ensure(read(&member, 40)? == [value; 40], "other records")?;
        member.commit_consumer_state(CommitMode::Sync)?;
    }
    all_done(block_on(
        admin.delete_groups(&[&group], &AdminOptions::new()),
    )?)
}

fn topics() -> Outcome {
    let (topic, options) = (name("admin"), AdminOptions::new());
    let admin = create(&topic, 2)?;
    let partitions = || -> Outcome<Option<usize>> {
        let known = admin.inner().fetch_metadata(None, TIMEOUT)?;
        let found = known.topics().iter().find(|metadata| metadata.name() == topic);
        Ok(found.map(|metadata| metadata.partitions().len()))
    };
    let more = NewPartitions::new(&topic, 5);
    all_done(block_on(admin.create_partitions([&more], &options))?)?;
    ensure(partitions()? == Some(5), "no new partitions")?;
    let resource = ResourceSpecifier::Topic(&topic);
    let change = AlterConfig::new(resource).set("retention.bytes", "9000");
    all_done(block_on(admin.alter_configs([&change], &options))?)?;
    let settings = block_on(admin.describe_configs([&resource], &options))?.remove(0)?;
    let value = settings
        .get("retention.bytes")
        .and_then(|setting| setting.value.as_deref());
    ensure(value == Some("9000"), "the setting has not changed")?;
    all_done(block_on(admin.delete_topics(&[&topic], &options))?)?;
    ensure(partitions()?.is_none(), "the topic is still there")
}

fn config() -> Outcome<ClientConfig> {
    let port: u16 = std::env::var("KAFKA_PORT")?.parse()?;
    let addresses = [0, 1, 2].map(|node| format!("127.0.0.1:{}", port + node));
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", addresses.join(","));
    Ok(config)
}

fn create(topic: &str, partitions: i32) -> Outcome<AdminClient<DefaultClientContext>> {
    let admin: AdminClient<_> = config()?.create()?;
    let new = NewTopic::new(topic, partitions, TopicReplication::Fixed(3));
    all_done(block_on(admin.create_topics([&new], &AdminOptions::new()))?)?;
    Ok(admin)
}

fn send(topic: &str, codec: &str, values: impl Iterator<Item = String>) -> Outcome {
    let producer: FutureProducer = config()?
        .set("enable.idempotence", "true")
        .set("compression.type", codec)
        .create()?;
    let mut deliveries: Vec<DeliveryFuture> = Vec::new();
    for value in values {
        let record = FutureRecord::<(), _>::to(topic).payload(&value);
        deliveries.push(producer.send_result(record).map_err(|(error, _)| error)?);
    }
    for delivery in deliveries {
        block_on(delivery)?.map_err(|(error, _)| error)?;
    }
    Ok(())
}

fn consumer(topic: &str, group: &str) -> Outcome<BaseConsumer> {
    let consumer: BaseConsumer = config()?
        .set("group.id", group)
        .set("auto.offset.reset", "earliest")
        .set("session.timeout.ms", "6000")
        .set("heartbeat.interval.ms", "500")
        .set("topic.metadata.refresh.interval.ms", "1000")
        .create()?;
    consumer.subscribe(&[topic])?;
    Ok(consumer)
}

/// Errors are only reported: librdkafka retries by itself.
fn poll(consumer: &BaseConsumer) -> Option<String> {
    let record = consumer
        .poll(POLL)?
        .inspect_err(|error| eprintln!("{error}"));
    Some(String::from_utf8_lossy(record.ok()?.payload()?).into_owned())
}

fn read(consumer: &BaseConsumer, count: usize) -> Outcome<Vec<String>> {
    let (begin, mut values) = (Instant::now(), Vec::new());
    while values.len() < count {
        ensure(begin.elapsed() < TIMEOUT, "records are missing")?;
        values.extend(poll(consumer));
    }
    Ok(values)
}

fn print_records(consumer: &BaseConsumer) -> Outcome {
    loop {
        if let Some(value) = poll(consumer) {
            println!("{value}");
        }
    }
}

fn name(what: &str) -> String {
    format!("rust-{what}-{}", std::process::id())
}

fn ensure(condition: bool, why: &str) -> Outcome {
    condition.then_some(()).ok_or_else(|| why.into())
}

fn all_done<T, E: std::fmt::Debug>(results: Vec<Result<T, E>>) -> Outcome {
    let error = results.into_iter().find_map(Result::err);
    error.map_or(Ok(()), |error| Err(format!("{error:?}").into()))
}
