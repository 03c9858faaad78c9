//! While no manager answers, workers ask each other which of their tasks serve. This module sends
//! and answers the questions; [`crate::traffic::peer_health`] decides whom to ask and what follows.

use crate::manager_client::security::Security;
use crate::task::types::millis;
use crate::traffic::peer_health::{Owners, Pacer, PeerHealth, Question, ROUND};
use crate::traffic::{Catalog, Local};
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{ClusterId, TaskId, WorkerId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::header::HOST;
use http_body_util::{BodyExt, Limited};
use identity::Peer;
use rt::connection::{Connection, Outgoing};
use rt::net::IpFilter;
use rt::{Clock, Instant, Net, TaskGroup};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;

pub(crate) const SERVING_PATH: &str = "/v1/serving";
/// Heartbeats without a response after which managers count as away. Only a leader responds to
/// them, so a manager without a quorum does not keep workers from asking each other.
pub(crate) const HEARTBEATS_MISSED: u32 = 3;
/// Timeout of a question.
const QUESTION_MAX: Duration = Duration::from_secs(4);
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// Response of [`SERVING_PATH`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Serving {
    /// Who answers. Without certificates, this is how a new owner of the address is noticed.
    cluster: ClusterId,
    worker: WorkerId,
    /// All its healthy tasks that may have ports.
    tasks: BTreeSet<TaskId>,
    ask_again_ms: u64,
}

/// Answers other workers.
pub(crate) struct Responder {
    pub(crate) catalog: watch::Receiver<Catalog>,
    pub(crate) local: watch::Receiver<Local>,
    pub(crate) pacer: Mutex<Pacer>,
}

impl Responder {
    pub(crate) fn answer(
        &self,
        security: &Security,
        peer: Option<&Peer>,
        now: Instant,
    ) -> Result<Serving, Error> {
        let (cluster, worker) = self.catalog.borrow().identity();
        security.check_worker(peer, cluster)?;
        let Some(tasks) = self.local.borrow().serving() else {
            let why = "the worker does not know its tasks: it is starting, or was removed";
            return Err(Error::new(Code::Overloaded, why).hint("retry in a moment"));
        };
        let again = lock(&self.pacer).ask_again(now);
        Ok(Serving {
            cluster,
            worker,
            tasks,
            ask_again_ms: millis(again),
        })
    }
}

/// Probes other workers.
pub(crate) struct PeerProber {
    pub(crate) clock: Clock,
    pub(crate) net: Net,
    pub(crate) tasks: TaskGroup,
    pub(crate) security: Security,
    /// The addresses that other workers may have.
    pub(crate) is_allowed: IpFilter,
    pub(crate) catalog: watch::Receiver<Catalog>,
    pub(crate) local: watch::Receiver<Local>,
    /// When managers last responded to a heartbeat.
    pub(crate) last_heartbeat: watch::Receiver<Instant>,
    /// Time without such a response after which it asks.
    pub(crate) silence_max: Duration,
    /// See [`PeerHealth::down`].
    pub(crate) down: watch::Sender<BTreeSet<TaskId>>,
}

impl PeerProber {
    pub(crate) async fn run(self) {
        let (mut health, mut open) = (PeerHealth::default(), FuturesUnordered::new());
        let mut round = self.clock.sleep(ROUND);
        loop {
            tokio::select! {
                biased; // An answer that has arrived counts before its question is repeated.
                Some((question, answer)) = open.next() => hear(&mut health, question, answer),
                () = &mut round => {
                    for (question, address) in self.begin_round(&mut health) {
                        open.push(self.ask(question, address));
                    }
                    round = self.clock.sleep(ROUND);
                }
            }
            self.publish(health.down());
        }
    }

    /// The questions of a round, each with the address of its worker.
    fn begin_round(&self, health: &mut PeerHealth) -> Vec<(Question, String)> {
        let now = self.clock.now();
        let has_managers = now.since(*self.last_heartbeat.borrow()) < self.silence_max;
        if has_managers || self.local.borrow().serving().is_none() {
            health.forget();
            return Vec::new();
        }
        let catalog = self.catalog.borrow();
        let (mut owners, mut addresses) = (Owners::new(), BTreeMap::new());
        for endpoint in catalog.remote_tasks() {
            owners
                .entry(endpoint.worker)
                .or_default()
                .insert(endpoint.task);
            addresses.insert(endpoint.worker, &endpoint.worker_address);
        }
        let questions = health.questions(catalog.identity().1, owners, now);
        let with_address = |question: Question| (question, addresses[&question.worker].clone());
        questions.into_iter().map(with_address).collect()
    }

    async fn ask(
        &self,
        question: Question,
        address: String,
    ) -> (Question, Result<Serving, String>) {
        let asking = self.exchange(question.worker, &address);
        let answer = self.clock.timeout(QUESTION_MAX, asking).await;
        (
            question,
            answer.unwrap_or_else(|late| Err(late.to_string())),
        )
    }

    async fn exchange(&self, worker: WorkerId, address: &str) -> Result<Serving, String> {
        let stream = self.net.connect_if(address, self.is_allowed).await;
        let stream = stream.map_err(|error| error.to_string())?;
        let stream = self.security.verify_worker(stream, worker).await?;
        let mut connection = Connection::over(stream, &self.tasks).await?;
        let request = http::Request::get(SERVING_PATH).header(HOST, address);
        let request = request.body(Outgoing::default());
        let response = connection.start(request.map_err(|error| error.to_string())?);
        let response = response.await.map_err(|failure| failure.reason)?;
        if !response.status().is_success() {
            return Err(format!("{SERVING_PATH} returned {}", response.status()));
        }
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect();
        let body = body.await.map_err(|error| error.to_string())?.to_bytes();
        let answer: Serving = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
        let (cluster, _) = self.catalog.borrow().identity();
        if (answer.cluster, answer.worker) != (cluster, worker) {
            return Err(format!("another worker has the address {address}"));
        }
        Ok(answer)
    }

    fn publish(&self, down: BTreeSet<TaskId>) {
        if *self.down.borrow() != down {
            let tasks = Vec::from_iter(down.iter().map(|task| task.0));
            tracing::info!(
                ?tasks,
                "tasks taken out because their workers report them down"
            );
            self.down.send_replace(down);
        }
    }
}

fn hear(health: &mut PeerHealth, question: Question, answer: Result<Serving, String>) {
    match answer {
        Ok(answer) => {
            let again = Duration::from_millis(answer.ask_again_ms);
            health.hear(question, &answer.tasks, again);
        }
        Err(why) => tracing::debug!(worker = %question.worker, why, "a worker does not respond"),
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]
mod tests {
    use super::*;
    use crate::disk::Disk;
    use crate::task::Task;
    use crate::task::types::{Input, NO_LEASE_NEEDED, ProcessHandle, Timing};
    use base::types::ServiceId;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use worker_protocol::{Endpoint, EndpointsAnswer, ServiceEndpoints};

    const CLUSTER: ClusterId = ClusterId(1);
    const OWN: WorkerId = WorkerId(2);
    const OTHER: WorkerId = WorkerId(3);

    /// The worker `OWN`, which has no tasks and knows of task 8 on `OTHER`.
    async fn prober() -> PeerProber {
        let (root, env) = (tempfile::tempdir().unwrap(), rt::real::env("test").unwrap());
        let disk = Disk::new(env.io_threads.open("worker"), root.path().to_owned());
        let task = Endpoint {
            task: TaskId(8),
            slot: 1,
            version: 1,
            worker: OTHER,
            worker_address: "other:8200".to_owned(),
            host: "other".to_owned(),
            tunnel: None,
            ports: vec![(80, 20_000)],
        };
        let answer = EndpointsAnswer {
            index: 1,
            changed: vec![ServiceEndpoints {
                service: ServiceId(1),
                tasks: vec![task],
                ..ServiceEndpoints::default()
            }],
            services: vec![ServiceId(1)],
            ..EndpointsAnswer::default()
        };
        let mut catalog = Catalog::default();
        catalog.begin(CLUSTER, OWN);
        catalog.apply(0, answer);
        PeerProber {
            security: Security::load(&env, disk, None).await,
            tasks: env.tasks(),
            is_allowed: |_| true,
            catalog: fixed(catalog),
            local: fixed(Local::of([].iter(), false)),
            last_heartbeat: fixed(env.clock.now()),
            silence_max: Duration::ZERO,
            down: watch::Sender::default(),
            clock: env.clock.clone(),
            net: env.net.clone(),
        }
    }

    fn fixed<T>(value: T) -> watch::Receiver<T> {
        watch::channel(value).1
    }

    /// A container that is being started, or runs.
    fn task(id: u64, has_started: bool) -> Task {
        let mut spec = service::Spec::new("web", &[]);
        spec.image = Some("web:1".to_owned());
        let mut task = Task::new(crate::tests::assignment(id, spec));
        let timing = Timing::of(&Default::default());
        let until_ms = NO_LEASE_NEEDED;
        task.step(Input::Permit { until_ms }, 0, &timing);
        task.step(Input::Prepared(Ok(Default::default())), 0, &timing);
        if has_started {
            let result = Ok(ProcessHandle("p".to_owned()));
            task.step(Input::Started { attempt: 1, result }, 0, &timing);
        }
        task
    }

    #[tokio::test]
    async fn a_worker_names_its_serving_tasks_unless_it_is_starting_or_removed() {
        let prober = prober().await;
        let answer = |local| {
            let responder = Responder {
                catalog: prober.catalog.clone(),
                local: fixed(local),
                pacer: Mutex::default(),
            };
            let answer = responder.answer(&prober.security, None, prober.clock.now());
            answer.map_err(|error| error.code)
        };
        let tasks = [task(5, true), task(6, false)];
        let own = answer(Local::of(tasks.iter(), false)).unwrap();
        assert_eq!((own.cluster, own.worker), (CLUSTER, OWN));
        assert_eq!((own.tasks, own.ask_again_ms), ([TaskId(5)].into(), 1_000));
        for local in [Local::default(), Local::of(tasks.iter(), true)] {
            assert_eq!(answer(local).unwrap_err(), Code::Overloaded);
        }
    }

    #[tokio::test]
    async fn a_worker_asks_others_only_while_it_runs_and_managers_are_silent() {
        let (mut prober, mut health) = (prober().await, PeerHealth::default());
        let [(question, address)] = &prober.begin_round(&mut health)[..] else {
            panic!("one worker must be asked");
        };
        assert_eq!((question.worker, &**address), (OTHER, "other:8200"));
        let answer = Serving {
            cluster: CLUSTER,
            worker: OTHER,
            tasks: BTreeSet::new(),
            ask_again_ms: 1_000,
        };
        hear(&mut health, *question, Ok(answer));
        prober.publish(health.down());
        assert_eq!(*prober.down.borrow(), [TaskId(8)].into());

        prober.silence_max = Duration::from_hours(1);
        assert_eq!(prober.begin_round(&mut health), []);
        assert!(health.down().is_empty(), "managers know better");
        (prober.silence_max, prober.local) = (Duration::ZERO, fixed(Local::default()));
        assert_eq!(
            prober.begin_round(&mut health),
            [],
            "the worker is starting"
        );
    }

    #[tokio::test]
    async fn an_answer_counts_only_if_it_is_a_success_and_from_the_worker_that_was_asked() {
        let prober = prober().await;
        let mut listener = prober.net.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_address();
        for (status, cluster, worker, refusal) in [
            (200, CLUSTER, OTHER, None),
            (503, CLUSTER, OTHER, Some("returned 503")),
            (200, CLUSTER, WorkerId(9), Some("another worker")),
            (200, ClusterId(9), OTHER, Some("another worker")),
        ] {
            let serving = Serving {
                cluster,
                worker,
                tasks: [TaskId(8)].into(),
                ask_again_ms: 1_000,
            };
            let body = serde_json::to_string(&serving).unwrap();
            let length = body.len();
            let response = format!("HTTP/1.1 {status} X\r\nContent-Length: {length}\r\n\r\n{body}");
            let respond = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                stream.write_all(response.as_bytes()).await.unwrap();
                stream.flush().await.unwrap();
                stream
            };
            let (answer, _open) = tokio::join!(prober.exchange(OTHER, &address), respond);
            match refusal {
                None => assert_eq!(answer.unwrap().tasks, serving.tasks),
                Some(text) => assert!(answer.unwrap_err().contains(text), "{text}"),
            }
        }
    }
}
