//! Clients of the topics that two sites share, and what must hold for their records.
//!
//! [`ORDERS`] keeps every record, and groups commit offsets in it. The topic for transactions has a
//! Kafka producer on each site.

use super::{NAMES, Pair};
use crate::cluster::operator::NoJournal;
use crate::env::task::spawn;
use crate::run::ending::eventually;
use api_types::Call;
use api_types::operations::{
    CreateTopic, ListTopics, ProduceRecords, ReadRecords, ResetGroup, ShowGroup, ShowTopic,
};
use api_types::params::{GROUP, PARTITION, RECORD_OFFSET, RecordOffset, TOPIC};
use api_types::streams::{NewRecord, ProduceRequest, RecordInfo};
use base::error::{Code, Error};
use client::{Client, Options};
use cluster_types::site::Failover;
use cluster_types::site_topics::{TopicCopies, TopicCopy};
use rt::TaskGroup;
use scenarios::{Failure, failure};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use workloads::streams::history::{Ending, RecordId, StreamRecorder};
use workloads::streams::transactional::{self, TransactionalProducer};

pub(super) const PATTERNS: &str = "orders*,transactions";
const ORDERS: &str = "orders";
const TIMEOUT: Duration = Duration::from_secs(1);

/// What the clients have done since the last incident.
#[derive(Default)]
pub(super) struct History {
    acknowledged: Vec<Acknowledged>,
    /// Of both sites, and of all incidents.
    transactions: Option<StreamRecorder>,
    /// The transactions that earlier incidents have lost.
    lost: BTreeSet<(RecordId, i32)>,
    /// Whether a site has taken over before its first copy of the transactions was complete.
    has_partial_takeover: bool,
    /// The id of [`ORDERS`] on each site, when both were last equal.
    orders_ids: Option<[u64; 2]>,
}

/// A record in [`ORDERS`], or the commit of its offset by a new group.
#[derive(Clone, Debug)]
struct Acknowledged {
    site: usize,
    partition: u32,
    offset: i64,
    /// The value of the record, or the name of the group.
    text: String,
    is_commit: bool,
    sent_ms: u64,
    acknowledged_ms: u64,
}

/// The followed topics of a site, as a reader of committed records sees them.
#[derive(Clone, Debug, Default, PartialEq)]
struct Contents {
    settings: BTreeMap<String, Vec<(String, String)>>,
    /// By topic and partition: the end, and the records by offset.
    partitions: BTreeMap<(String, u32), (i64, BTreeMap<i64, String>)>,
    /// The offsets of the groups in the history.
    commits: BTreeMap<String, Option<i64>>,
}

pub(super) fn start(pair: &Pair, site: usize) {
    if !pair.settings.topics {
        return;
    }
    spawn(produce(pair.clone(), site));
    spawn(transact(pair.clone(), site));
}

fn client(pair: &Pair, host: &str, site: usize, tasks: &TaskGroup) -> Client {
    let options = Options {
        timeout: TIMEOUT,
        sessions: false,
        ..pair.sites[site].access.client_options()
    };
    pair.sites[site].client(&format!("{host}-{}", NAMES[site]), tasks, options)
}

fn body<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("a request of the API")
}

/// Replicas of each topic: three, or all managers of a smaller site.
fn replicas(pair: &Pair) -> i16 {
    i16::try_from(pair.sites[0].plan.nodes).map_or(3, |nodes| nodes.min(3))
}

async fn produce(pair: Pair, site: usize) {
    let tasks = TaskGroup::default();
    let client = client(&pair, "producer", site, &tasks);
    let create = json!({ "name": ORDERS, "partitions": 2, "replicas": replicas(&pair) });
    let create = body(create);
    while site == 0
        && client
            .call(Call::<ShowTopic>::new().with(&TOPIC, ORDERS))
            .await
            .is_err()
    {
        client
            .call(Call::<CreateTopic>::new().body(&create))
            .await
            .ok();
        pair.pause(50..100).await;
    }
    for number in 0..u64::MAX {
        pair.pause(20..120).await;
        pair.unless_resting(write_order(&pair, site, &client, number))
            .await;
    }
}

async fn write_order(pair: &Pair, site: usize, client: &Client, number: u64) -> Result<(), Error> {
    let (text, partition) = (format!("{}{number}", NAMES[site]), pair.draw(0..2) as u32);
    let request = ProduceRequest {
        partition: Some(partition),
        records: vec![NewRecord::new(None, Some(text.as_bytes()))],
    };
    let sent_ms = pair.wall_ms();
    let call = Call::<ProduceRecords>::new().with(&TOPIC, ORDERS);
    let offset = client.call(call.body(&request)).await?.offset;
    let note = |text, is_commit, sent_ms| {
        let acknowledged = Acknowledged {
            site,
            partition,
            offset,
            text,
            is_commit,
            sent_ms,
            acknowledged_ms: pair.wall_ms(),
        };
        pair.pair_state().topics.acknowledged.push(acknowledged);
    };
    note(text.clone(), false, sent_ms);
    if pair.draw(0..4) == 0 {
        let (to, sent_ms) = (json!({ "offset": offset + 1 }), pair.wall_ms());
        let request = body(json!({ "to": to, "topic": ORDERS, "partitions": [partition] }));
        let call = Call::<ResetGroup>::new().with(&GROUP, text.clone());
        client.call(call.body(&request)).await?;
        note(text, true, sent_ms);
    }
    Ok(())
}

/// The transactional id of a site's producer, and the name of its group.
fn transactor(site: usize) -> String {
    format!("transactor-{}", NAMES[site])
}

async fn transact(pair: Pair, site: usize) {
    let (name, clock) = (transactor(site), pair.recorder.clone());
    let recorder = {
        let shared = &mut pair.pair_state().topics.transactions;
        let new = || StreamRecorder::new(move || clock.now());
        shared.get_or_insert_with(new).clone()
    };
    let names = pair.sites[site].manager_names();
    let locator = crate::streams::locator(&pair.sites[site], names);
    let (env, state) = (pair.world.env(&name, NoJournal), pair.clone());
    let mut producer = TransactionalProducer {
        rng: pair.world.stream(&name),
        client: workloads::streams::client::Client::new(&env, name, locator, TIMEOUT),
        recorder,
        next: RecordId {
            producer: site as u32,
            number: 0,
        },
        coordinators: Default::default(),
        fencing: Default::default(),
        speedup: pair.speedup(),
        is_done: Box::new(move || !state.pair_state().is_writing),
    };
    loop {
        pair.pause(50..100).await;
        pair.unless_resting(producer.run(replicas(&pair))).await;
    }
}

/// An error also while a transaction is open.
async fn read(client: &Client, groups: &[String]) -> Result<Contents, Error> {
    let mut contents = Contents::default();
    for listed in client.call(Call::<ListTopics>::new()).await?.topics {
        let name = listed.name;
        let call = Call::<ShowTopic>::new().with(&TOPIC, name.clone());
        let topic = client.call(call).await?;
        for info in topic.partitions {
            let (end, records) = read_partition(client, &name, info.partition).await?;
            if Some(end) != info.end_offset {
                let message = format!("a transaction does not end in {name}");
                return Err(Error::new(Code::Conflict, message));
            }
            let records = records.into_iter();
            let records = records.filter_map(|record| Some((record.offset, record.value?)));
            let place = (name.clone(), info.partition);
            contents.partitions.insert(place, (end, records.collect()));
        }
        let settings = topic
            .settings
            .into_iter()
            .map(|setting| (setting.name, setting.value));
        contents.settings.insert(name, settings.collect());
    }
    for group in groups {
        let call = Call::<ShowGroup>::new().with(&GROUP, group.clone());
        let offset = match client.call(call).await {
            Err(error) if error.code == Code::NotFound => None,
            found => found?.offsets.iter().find_map(|offset| offset.offset),
        };
        contents.commits.insert(group.clone(), offset);
    }
    Ok(contents)
}

async fn read_partition(
    client: &Client,
    topic: &str,
    partition: u32,
) -> Result<(i64, Vec<RecordInfo>), Error> {
    let (mut records, mut offset) = (Vec::new(), RecordOffset::Start);
    loop {
        let call = Call::<ReadRecords>::new().with(&TOPIC, topic.to_owned());
        let call = call.with(&PARTITION, u64::from(partition));
        let read = client.call(call.with(&RECORD_OFFSET, offset)).await?;
        records.extend(read.records);
        if read.next_offset >= read.end_offset {
            return Ok((read.next_offset, records));
        }
        offset = RecordOffset::At(read.next_offset.cast_unsigned());
    }
}

/// A standby has no offset beyond its records, or a consumer would skip new ones after a failover.
/// Transactors commit the number of their transaction, which can be beyond the end.
fn expected_in_standby(primary: &Contents) -> Contents {
    let mut expected = primary.clone();
    let first = (transactional::TOPIC.to_owned(), 0);
    if let Some((end, _)) = primary.partitions.get(&first) {
        for group in [0, 1].map(transactor) {
            if let Some(Some(offset)) = expected.commits.get_mut(&group) {
                *offset = (*offset).min(*end);
            }
        }
    }
    expected
}

/// While the clients rest, waits until both sites have the same topics, and returns them.
async fn wait_until_equal(pair: &Pair, primary: usize) -> Result<Contents, Failure> {
    let tasks = TaskGroup::default();
    let [first, second] = [primary, 1 - primary].map(|site| client(pair, "checker", site, &tasks));
    let mut groups = pair.pair_state().topics.acknowledged.clone();
    groups.retain(|write| write.is_commit);
    let groups = groups.into_iter().map(|write| write.text);
    let groups: Vec<String> = groups.chain([0, 1].map(transactor)).collect();
    let result = eventually(async || {
        let difference = match tokio::join!(read(&first, &groups), read(&second, &groups)) {
            (Ok(a), Ok(b)) if expected_in_standby(&a) == b => return Ok(a),
            (Ok(a), Ok(b)) if a.settings != b.settings => "the topics differ".to_owned(),
            (Ok(a), Ok(b)) if a.partitions != b.partitions => "the records differ".to_owned(),
            (Ok(a), Ok(b)) => format!("offsets {:?} are copied as {:?}", a.commits, b.commits),
            (Err(error), _) | (_, Err(error)) => error.message,
        };
        pair.pause(400..500).await;
        let site = pair.site(1 - primary).map(|site| site.topics.clone());
        Err(failure!(SitesEqual, "sites_differ: {difference}: {site:?}"))
    })
    .await;
    tasks.stop().await;
    result
}

/// Checks the records of the last incident, while the clients rest. `former` was the primary before
/// it.
pub(super) async fn check(pair: &Pair, former: usize, primary: usize) -> Result<(), Failure> {
    if !pair.settings.topics {
        return Ok(());
    }
    let contents = wait_until_equal(pair, primary).await?;
    let site = pair.wait_for("no leader", || pair.site(primary)).await?;
    let is_forced = |failover: Failover| primary != former && failover.loss.is_some();
    let is_forced = site.state.failover.is_some_and(is_forced);
    let printed = site.topics.takeover.as_ref().filter(|_| is_forced);
    let export = pair.pair_state().export.clone();
    let judge = Judge {
        pair,
        former,
        printed,
        contents,
        export,
    };
    judge.check_orders()?;
    judge.check_transactions()?;
    judge.check_whole()?;
    check_kept_copies(pair).await
}

/// No failover or rejoin makes a site remove [`ORDERS`] to copy it again.
async fn check_kept_copies(pair: &Pair) -> Result<(), Failure> {
    let leaders = || Some([pair.leader(0)?, pair.leader(1)?]);
    let ids = pair.wait_for("no leader", leaders).await?.map(|leader| {
        let cluster = leader.cluster();
        cluster.streams.topics.get(ORDERS).map(|topic| topic.id)
    });
    let [Some(first), Some(second)] = ids else {
        return Ok(());
    };
    let before = pair.pair_state().topics.orders_ids.replace([first, second]);
    if before.is_some_and(|before| before != [first, second]) {
        return Err(failure!(
            SitesEqual,
            "site_copied_again: a site has replaced topic {ORDERS}"
        ));
    }
    Ok(())
}

/// What `site failover` must print about the loss of a topic.
pub(super) fn loss_facts(takeover: Option<&TopicCopies>) -> Vec<String> {
    let topics = takeover.iter().flat_map(|takeover| &takeover.topics);
    let facts = topics.flat_map(|(name, copy)| {
        let offsets: Vec<String> = copy.offsets.iter().map(i64::to_string).collect();
        let since = copy.synced_ms.map(cli::table::time);
        [
            format!(" {name}: records"),
            offsets.join(","),
            since.unwrap_or("any age".to_owned()),
        ]
    });
    facts.collect()
}

struct Judge<'a> {
    pair: &'a Pair,
    former: usize,
    /// None unless a failover was forced.
    printed: Option<&'a TopicCopies>,
    contents: Contents,
    export: Vec<Value>,
}

impl Judge<'_> {
    fn check_orders(&self) -> Result<(), Failure> {
        let all = std::mem::take(&mut self.pair.pair_state().topics.acknowledged);
        let last_old = all.iter().rfind(|write| write.site == self.former);
        if let (Some(old), Some(new)) =
            (last_old, all.iter().find(|write| write.site != self.former))
            && old.sent_ms > new.acknowledged_ms
            && (self.pair.has_lease || self.printed.is_none())
        {
            return Err(failure!(
                OnePrimary,
                "two_primaries: {old:?} was sent after {new:?}"
            ));
        }
        for write in all.iter().filter(|write| !self.is_kept(write)) {
            if !self.is_printed(write) {
                let printed = self.printed;
                return Err(failure!(
                    SiteLoss,
                    "site_loss_hidden: {write:?} is lost; printed: {printed:?}"
                ));
            }
            let is_exported = self.export.iter().any(|line| {
                if write.is_commit {
                    line["group"] == write.text && line["offset"] == write.offset + 1
                } else {
                    line["value"] == write.text && line["offset"] == write.offset
                }
            });
            if !is_exported {
                return Err(failure!(
                    SiteExport,
                    "site_export_incomplete: {write:?} is missing"
                ));
            }
            self.pair
                .recorder
                .sometimes("a forced failover lost a record");
        }
        Ok(())
    }

    fn records(&self, topic: &str, partition: u32) -> Option<&BTreeMap<i64, String>> {
        let found = self.contents.partitions.get(&(topic.to_owned(), partition));
        found.map(|(_, records)| records)
    }

    fn is_kept(&self, write: &Acknowledged) -> bool {
        let records = self.records(ORDERS, write.partition);
        if write.is_commit {
            self.contents.commits.get(&write.text) == Some(&Some(write.offset + 1))
        } else {
            records.and_then(|all| all.get(&write.offset)) == Some(&write.text)
        }
    }

    fn is_printed(&self, write: &Acknowledged) -> bool {
        let is_in = |copy: &TopicCopy| {
            let kept = copy.offsets.get(write.partition as usize);
            Some(write.acknowledged_ms) >= copy.synced_ms
                && (write.is_commit || kept.is_none_or(|kept| write.offset >= *kept))
        };
        let printed = self.printed.filter(|_| write.site == self.former);
        printed.is_some_and(|printed| match printed.topics.get(ORDERS) {
            Some(copy) => is_in(copy),
            None => Some(write.acknowledged_ms) >= printed.listed_ms,
        })
    }

    fn check_transactions(&self) -> Result<(), Failure> {
        let recorder = self.pair.pair_state().topics.transactions.clone();
        let all = recorder.map(|recorder| recorder.edit().transactions.clone());
        for (id, transaction) in all.unwrap_or_default() {
            let text = id.text(0);
            for partition in transaction.partitions {
                let records = self.records(transactional::TOPIC, partition.cast_unsigned());
                let values = records.iter().flat_map(|records| records.values());
                match (
                    values.filter(|value| **value == text).count(),
                    transaction.ending,
                ) {
                    (0, Ending::Committed) => self.check_lost(id, partition)?,
                    (0, _) | (1, Ending::Committed | Ending::Unknown) => {}
                    (count, ending) => {
                        return Err(failure!(
                            SiteTransactions,
                            "site_transaction_torn: {text} is {ending:?}, and was read {count} times"
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Each transaction is in all its partitions and in its group's offset, or in none of them.
    fn check_whole(&self) -> Result<(), Failure> {
        let is_partial = self.printed.is_some_and(|printed| {
            let copy = printed.topics.get(transactional::TOPIC);
            copy.map_or(printed.listed_ms, |copy| copy.synced_ms)
                .is_none()
        });
        self.pair.pair_state().topics.has_partial_takeover |= is_partial;
        if self.pair.pair_state().topics.has_partial_takeover {
            return Ok(());
        }
        let torn = |what: String| Err(failure!(SiteTransactions, "site_transaction_torn: {what}"));
        let recorder = self.pair.pair_state().topics.transactions.clone();
        let all = recorder.map(|recorder| recorder.edit().transactions.clone());
        // Of each producer: its last transaction, and the end of its records in partition 0.
        let mut last = [(None, 0); 2];
        for (id, transaction) in all.unwrap_or_default() {
            let text = id.text(0);
            let find = |partition: &i32| {
                let mut records = self
                    .records(transactional::TOPIC, partition.cast_unsigned())?
                    .iter();
                records.find_map(|(offset, value)| (*value == text).then_some(*offset))
            };
            let count = transaction.partitions.iter().filter_map(find).count();
            if count == transaction.partitions.len() {
                let last = &mut last[id.producer as usize];
                *last = (
                    Some(i64::from(id.number)),
                    find(&0).map_or(last.1, |at| at + 1),
                );
            } else if count > 0 {
                return torn(format!(
                    "{text} is committed in only some of its partitions"
                ));
            }
        }
        for (site, (number, end)) in last.into_iter().enumerate() {
            let group = transactor(site);
            let offset = self.contents.commits[&group];
            // A standby limits the offset to the end of partition 0.
            if offset > number || offset < number.min(Some(end)) {
                return torn(format!(
                    "{group} has offset {offset:?} after transaction {number:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_lost(&self, id: RecordId, partition: i32) -> Result<(), Failure> {
        if !self.pair.pair_state().topics.lost.insert((id, partition)) {
            return Ok(());
        }
        let text = id.text(0);
        if self.printed.is_none() || id.producer as usize != self.former {
            return Err(failure!(
                SiteLoss,
                "site_loss_hidden: transaction {text} is lost"
            ));
        }
        let mut lines = self.export.iter();
        if lines.any(|line| line["value"] == text && line["partition"] == partition) {
            Ok(())
        } else {
            Err(failure!(
                SiteExport,
                "site_export_incomplete: transaction {text} is missing"
            ))
        }
    }
}
