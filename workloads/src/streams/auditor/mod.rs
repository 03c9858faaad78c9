//! A client that draws audits: short sequences of requests, of Kafka's protocol and the HTTP API.
//!
//! `logs` asks about the partitions of other clients. `offsets`, `consumers` and `topics` change
//! objects that only this client uses, so their models are exact. `refusals` has invalid and
//! forbidden requests.
//!
//! An audit ends at its first transient error. After a write of unknown outcome, the object is
//! never used again: that request may still arrive at any time.

mod consumers;
mod logs;
mod offsets;
mod refusals;
mod topics;

use super::client::{Client, error, is_transient};
use super::history::{REPLACED, StreamRecorder, TopicPartition};
use super::producer::Producer;
use super::requests::Request;
use crate::reporter::Protocol;
use crate::salt::Salted;
use crate::swarm::Swarm;
use api_types::{Call, Operation};
use base::error::Code;
use futures::FutureExt;
use kafka::wire::Wire;
use rand::RngExt;
use rand::seq::IndexedRandom;
use rt::{Env, TaskGroup};
use scenarios::Checker;
use std::fmt::Debug;
use std::time::Duration;
use stream::ErrorCode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audit {
    Fetch,
    ListOffsets,
    DeleteRecords,
    HttpProduce,
    HttpRead,
    Offsets,
    Consumers,
    Topic,
    Grow,
    Brokers,
    Invalid,
    Permissions,
    Quota,
}

impl Audit {
    pub fn draw(rng: &mut impl RngExt) -> Swarm<Audit> {
        use Audit::*;
        let optional = [
            (ListOffsets, 16),
            (HttpProduce, 8),
            (HttpRead, 12),
            (Offsets, 16),
            (Consumers, 2),
            (Topic, 2),
            (Grow, 1),
            (Brokers, 2),
            (Invalid, 3),
            (Permissions, 2),
            (Quota, 1),
        ];
        Swarm::draw(&[(Fetch, 12), (DeleteRecords, 4)], &optional, rng)
    }
}

pub struct Auditor {
    client: Client,
    /// Draws the records for the HTTP API.
    producer: Producer,
    recorder: StreamRecorder,
    rng: Salted,
    env: Env,
    tasks: TaskGroup,
    http: Option<client::Client>,
    /// The one that reports what the current audit finds.
    checker: Checker,
    names: u32,
}

impl Auditor {
    pub fn new(env: Env, client: Client, rng: Salted, producer: Producer) -> Self {
        Auditor {
            client,
            recorder: producer.recorder.clone(),
            producer,
            rng,
            env,
            tasks: TaskGroup::default(),
            http: None,
            checker: Checker::BrokerAnswers,
            names: 0,
        }
    }

    pub async fn run(&mut self, audits: Swarm<Audit>, pause: Duration, is_done: impl Fn() -> bool) {
        while !is_done() {
            self.client.vary(&mut *self.rng);
            self.checker = Checker::BrokerAnswers;
            let audit = match audits.pick(&mut *self.rng) {
                Audit::Fetch => self.fetch().boxed(),
                Audit::ListOffsets => self.list_offsets().boxed(),
                Audit::DeleteRecords => self.delete_records().boxed(),
                Audit::HttpProduce => self.produce_over_http().boxed(),
                Audit::HttpRead => self.read_over_http().boxed(),
                Audit::Offsets => self.change_offsets().boxed(),
                Audit::Consumers => self.balance_consumers().boxed(),
                Audit::Topic => self.manage_topic().boxed(),
                Audit::Grow => self.grow().boxed(),
                Audit::Brokers => self.manage_brokers().boxed(),
                Audit::Invalid => self.send_invalid().boxed(),
                Audit::Permissions => self.use_limited_key().boxed(),
                Audit::Quota => self.exceed_quota().boxed(),
            };
            if audit.await.is_none() {
                self.client.refresh(&[]).await.ok();
            }
            self.env.clock.sleep(pause.mul_f64(self.rng.random())).await;
        }
        self.tasks.stop().await;
    }

    /// Sends a request that must succeed.
    async fn ask<R: Request>(&mut self, address: &str, request: &R) -> Option<R::Response> {
        self.expect(address, request, None).await
    }

    /// Sends a request whose first error must be `code`.
    async fn expect<R: Request>(
        &mut self,
        address: &str,
        request: &R,
        code: impl Into<Option<ErrorCode>>,
    ) -> Option<R::Response> {
        let code = code.into();
        let response = self.client.call(address, request).await.ok()?;
        self.same_code(request, response.error_code(), code)?;
        Some(response)
    }

    fn same_code(&self, request: &dyn Debug, got: i16, expected: Option<ErrorCode>) -> Option<()> {
        match error(got) {
            got if got == expected => Some(()),
            Some(got) if is_transient(got) => None,
            got => self.same(&format!("{request:?}"), got, expected),
        }
    }

    fn same<T: PartialEq + Debug>(&self, what: &str, got: T, expected: T) -> Option<()> {
        self.recorder.same(self.checker, what, got, expected)
    }

    /// Sends a valid request once, to the HTTP port of the broker at `address`.
    async fn http<O: Operation>(
        &mut self,
        address: &str,
        call: Call<O>,
    ) -> Option<client::ResponseOf<O>> {
        let http = self.http.get_or_insert_with(|| {
            let mut options = (self.client.locator)().options;
            options.timeout = self.client.timeout;
            client::Client::with_options(&self.env, &self.tasks, Vec::new(), options)
        });
        let endpoint = format!("{}:8001", address.rsplit_once(':')?.0);
        let (result, route) = (http.call_at(&endpoint, call).await, O::ID.route());
        let (reporter, error) = (self.client.reporter.as_ref()?, result.as_ref().err());
        reporter.exercised(Protocol::Http, route.name, result.is_ok());
        reporter.log(&self.client.name, &|| {
            format!("{} at {endpoint}: error {error:?}", route.name)
        });
        match error.map(|error| error.code) {
            None if route.class.is_write() => reporter.acknowledged(address),
            Some(Code::InvalidArgument | Code::TooLarge) => {
                self.recorder.wrong(format!("{}: {error:?}", route.name))
            }
            // The next one gets the current credentials.
            Some(Code::Unreachable | Code::Forbidden) => self.http = None,
            _ => {}
        }
        result.ok()
    }

    /// Some partitions of topics that are never removed; none before the first topic exists.
    fn draw_places(&mut self, most: usize) -> Option<Vec<TopicPartition>> {
        let mut places = self.recorder.all_places();
        places.retain(|place| place.topic != REPLACED);
        let count = self.rng.random_range(1..=most);
        places.first()?;
        Some(places.sample(&mut *self.rng, count).cloned().collect())
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())].clone()
    }

    fn new_name(&mut self) -> String {
        self.names += 1;
        format!("{}-{}x", self.client.name, self.names)
    }
}
