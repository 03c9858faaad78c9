//! Kafka's requests. In their older versions, zeros are a valid message of empty texts and arrays.
//! So a count at each offset finds every array, without knowledge of the messages.

use crate::{BIG, HEAP, Input, MIB, Node, case, write_and_wait};
use bytes::Bytes;
use kafka::apis::{APIS, Api, FETCH};
use kafka::messages::records::{FetchPartition, FetchRequest, FetchTopic};
use kafka::wire::{Wire, Writer};
use rt::Stream;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;

/// No array begins later than this after the start of its message or item, bytes.
const OFFSET_MAX: usize = 32;
/// The zeros for one item.
const ITEM_BYTES: usize = 32;
/// Items of an array that shows whether there is one.
const PROBE_ITEMS: usize = 2_000;
/// Below each limit, and above all.
const COUNTS: [usize; 3] = [9_900, 99_000, 1_000_000];
/// The limit for most requests.
const REQUEST_BYTES: usize = 2 * MIB - 200;

#[derive(Clone)]
struct Request(Bytes);

impl Request {
    fn new(api: &Api, body: &[u8]) -> Request {
        let length = i32::try_from(body.len() + 10).unwrap().to_be_bytes();
        let (key, version) = (api.key.to_be_bytes(), version(api).to_be_bytes());
        // The correlation id, and an empty client id.
        Request([&length[..], &key, &version, &[0; 6], body].concat().into())
    }

    /// `start`, then an array of `count` items.
    fn flood(api: &Api, start: &[u8], count: usize) -> Request {
        let items = vec![0; REQUEST_BYTES.min((count + 4) * ITEM_BYTES)];
        let count = i32::try_from(count).unwrap().to_be_bytes();
        Request::new(api, &[start, &count, &items].concat())
    }
}

impl Input for Request {
    fn address(running: &server::Running) -> &str {
        running.kafka_address.as_ref().unwrap()
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    async fn send(self, stream: Stream, begun: Arc<Notify>) {
        write_and_wait(stream, self.0, begun).await;
    }
}

/// The newest version that is not flexible, if there is one.
fn version(api: &Api) -> i16 {
    api.max.min(api.flexible_from - 1).max(api.oldest)
}

/// The memory that a request takes until its answer begins.
async fn probe(node: &Node, request: &Request) -> usize {
    let mut stream = node.connect(Request::address(&node.running)).await;
    let before = HEAP.current_usage();
    HEAP.reset_peak_usage();
    drop(stream.write_all(&request.0).await);
    let answer = stream.read_i32();
    drop(
        node.env
            .clock
            .timeout(Duration::from_millis(20), answer)
            .await,
    );
    HEAP.peak_usage().saturating_sub(before)
}

/// The beginnings of messages that continue `start`, and end before the count of an array.
async fn find_arrays(node: &Node, api: &Api, start: &[u8]) -> Vec<Vec<u8>> {
    let mut costs = Vec::new();
    for offset in 0..=OFFSET_MAX {
        let start = [start, &vec![0; offset]].concat();
        let request = Request::flood(api, &start, PROBE_ITEMS);
        costs.push((probe(node, &request).await, start));
    }
    let mut sorted: Vec<usize> = costs.iter().map(|(cost, _)| *cost).collect();
    sorted.sort_unstable();
    let usual = sorted[OFFSET_MAX / 2];
    costs.retain(|(cost, _)| *cost > usual + 4 * PROBE_ITEMS);
    costs.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
    costs.into_iter().take(1).map(|(_, start)| start).collect()
}

fn fetch_everything() -> Request {
    let partitions = vec![FetchPartition {
        partition_max_bytes: i32::MAX,
        ..FetchPartition::default()
    }];
    let topic = BIG.to_owned();
    let fetch = FetchRequest {
        max_bytes: i32::MAX,
        topics: vec![FetchTopic {
            topic_id: Default::default(),
            topic,
            partitions,
        }],
        ..FetchRequest::default()
    };
    let api = Api::find(FETCH).unwrap();
    let mut out = Writer::new(version(api), false);
    fetch.write(&mut out);
    Request::new(api, &out.bytes)
}

async fn check(requires_keys: bool) {
    let node = Node::start(requires_keys).await;
    node.check_many("Fetch of a topic", &fetch_everything())
        .await;
    let longest = Request::new(&APIS[0], &vec![0; 15 * MIB]);
    node.check_many("the longest Produce", &longest).await;
    for api in APIS {
        let mut starts = vec![Vec::new()];
        if !requires_keys {
            starts = find_arrays(&node, api, &[]).await;
            for outer in starts.clone() {
                let one_item = [&outer[..], &1_i32.to_be_bytes()].concat();
                starts.extend(find_arrays(&node, api, &one_item).await);
            }
        }
        // Each array is tried at full size: the largest legal count differs.
        let mut cases = Vec::new();
        for (start, count) in starts
            .iter()
            .flat_map(|start| COUNTS.map(|count| (start, count)))
        {
            let name = format!("{} with {count} items after {start:?}", api.name);
            cases.push(case(name, move |_| Request::flood(api, start, count)));
        }
        node.check(cases).await;
    }
    node.stop(3).await;
}

#[tokio::test]
async fn no_request_of_a_stranger_is_expensive() {
    check(true).await;
}

#[tokio::test]
async fn no_request_exceeds_the_budget() {
    check(false).await;
}
