//! The calls of one client. An answer without the expected keys is an error.

use crate::channel::{Channel, Error, Method, OpenCall};
use crate::wire::*;
use crate::{Op, Options};
use anyhow::Context;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

const PAGE_KEYS: u64 = 200;
/// Values begin at one of this many places in [`Data::noise`].
const VALUES: usize = 1 << 20;

/// Keys and values, the same for all clients.
pub(crate) struct Data {
    options: Options,
    /// Random bytes, so that no server gains from compression.
    noise: Bytes,
}

#[derive(Clone)]
pub(crate) struct Client {
    /// Shared with other clients.
    channel: Channel,
    put: Method,
    range: Method,
    txn: Method,
    data: Arc<Data>,
}

impl Client {
    pub(crate) async fn connect(endpoint: &str, data: Arc<Data>) -> anyhow::Result<Self> {
        let channel = Channel::connect(endpoint)
            .await
            .with_context(|| format!("connect to etcd at {endpoint}"))?;
        Ok(Client {
            put: channel.method("/etcdserverpb.KV/Put")?,
            range: channel.method("/etcdserverpb.KV/Range")?,
            txn: channel.method("/etcdserverpb.KV/Txn")?,
            channel,
            data,
        })
    }

    /// Makes the call of the options. `key` is the number of a random key.
    pub(crate) async fn call(&mut self, key: u64) -> Result<(), Error> {
        let Options { op, batch, .. } = self.data.options;
        match op {
            Op::Put | Op::Get if batch > 1 => self.batch(op, key..key + batch).await,
            Op::Put | Op::Fill => self.put(key).await,
            Op::Get => self.get(key).await,
            Op::Count => self.range(0, 0).await,
            Op::First => self.range(0, 1).await,
            Op::Page => self.range(key, PAGE_KEYS).await,
        }
    }

    /// Puts or gets these keys in one transaction.
    pub(crate) async fn batch(&mut self, op: Op, keys: Range<u64>) -> Result<(), Error> {
        let steps = keys.map(|key| RequestOp {
            range: (op == Op::Get).then(|| self.data.get(key)),
            put: (op == Op::Put).then(|| self.data.put(key)),
        });
        let request = TxnRequest {
            success: steps.collect(),
        };
        let answer: TxnResponse = self.channel.call(&self.txn, &request).await?;
        require(answer.responses.len() == request.success.len())?;
        let mut steps = answer.responses.into_iter();
        require(
            op == Op::Put
                || steps.all(|step| self.data.has_values(&step.range.unwrap_or_default(), 1)),
        )
    }

    /// Watches a prefix of its own on a new stream.
    pub(crate) async fn watch(&self, number: usize) -> anyhow::Result<OpenCall> {
        let create = WatchCreateRequest {
            key: format!("idle/{number}/").into(),
            range_end: format!("idle/{number}0").into(),
        };
        let method = self.channel.method("/etcdserverpb.Watch/Watch")?;
        let (first, call): (WatchResponse, _) =
            self.channel.open(&method, &WatchRequest { create }).await?;
        anyhow::ensure!(first.created && !first.canceled, "it was refused");
        Ok(call)
    }

    async fn put(&mut self, key: u64) -> Result<(), Error> {
        let answer: PutResponse = self.channel.call(&self.put, &self.data.put(key)).await?;
        // An applied write has a revision.
        require(answer.header.is_some_and(|header| header.revision > 0))
    }

    async fn get(&mut self, key: u64) -> Result<(), Error> {
        let answer = self.channel.call(&self.range, &self.data.get(key)).await?;
        require(self.data.has_values(&answer, 1))
    }

    /// Reads `limit` keys from `first` on, and counts the rest. Others may have added keys.
    async fn range(&mut self, first: u64, limit: u64) -> Result<(), Error> {
        let options = &self.data.options;
        let request = RangeRequest {
            key: self.data.key(first),
            range_end: format!("{}0", options.prefix).into(),
            limit,
            revision: options.revision,
            count_only: limit == 0,
        };
        let answer: RangeResponse = self.channel.call(&self.range, &request).await?;
        require(answer.count >= options.keys - first)?;
        require(self.data.has_values(&answer, limit.min(answer.count)))
    }
}

fn require(is_expected: bool) -> Result<(), Error> {
    is_expected.then_some(()).ok_or(Error::Malformed)
}

impl Data {
    pub(crate) fn new(options: &Options) -> Arc<Self> {
        let mut random = Random::of(0);
        let words = (0..=(VALUES + options.value_bytes) / 8).map(|_| random.next());
        Arc::new(Data {
            options: options.clone(),
            noise: words.flat_map(u64::to_le_bytes).collect(),
        })
    }

    fn key(&self, number: u64) -> Bytes {
        format!("{}/{:012}", self.options.prefix, number % self.options.keys).into()
    }

    fn put(&self, key: u64) -> PutRequest {
        let start = Random::of(key).next() as usize % VALUES;
        PutRequest {
            key: self.key(key),
            value: self.noise.slice(start..start + self.options.value_bytes),
        }
    }

    fn get(&self, key: u64) -> RangeRequest {
        RangeRequest {
            key: self.key(key),
            ..RangeRequest::default()
        }
    }

    fn has_values(&self, answer: &RangeResponse, count: u64) -> bool {
        let is_whole = |record: &KeyValue| record.value.len() == self.options.value_bytes;
        answer.kvs.len() as u64 == count && answer.kvs.iter().all(is_whole)
    }
}

/// Selects keys and values: splitmix64, with the same sequence in every run.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn of(client: u64) -> Self {
        Random(client.wrapping_mul(0xD134_2543_DE82_EF95))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}
