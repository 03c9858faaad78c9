//! Sends each request once, to any manager, and records what comes back.
//!
//! Callers share kept-alive connections, as behind a load balancer. Most are without TLS, which is
//! cheaper and reaches the same handlers.

use super::generator::Generator;
use super::history::{
    Caller, Credential, Exchange, Flaw, History, Request, Response, items, plain,
};
use crate::reporter::{Protocol, SharedReporter};
use crate::salt::Salted;
use crate::swarm::Scale;
use api_types::operation::Class;
use api_types::operations::Id;
use api_types::params::ParamLocation;
use base::error::Code;
use base::sync::lock;
use futures::future::join_all;
use http_body_util::BodyExt;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rt::connection::{Connection, Outgoing};
use rt::{Env, TaskGroup};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tls::{Expected, Tls};
use tokio::io::AsyncWriteExt;

/// The cluster. It is asked before each request, so its managers and its key may change.
pub trait Target: Send + Sync {
    /// As `name:port`.
    fn endpoints(&self) -> Vec<String>;
    /// None while auth is off.
    fn admin_key(&self) -> Option<String>;
    fn has_steady_clocks(&self) -> bool;
}

pub struct Clients {
    env: Env,
    tasks: TaskGroup,
    pool: client::Pool,
    target: Box<dyn Target>,
    reporter: SharedReporter,
    scale: Scale,
    generator: Mutex<Generator>,
    history: Mutex<History>,
}

impl Clients {
    pub fn new(env: Env, scale: Scale, target: Box<dyn Target>, reporter: SharedReporter) -> Self {
        let (key, has_steady_clocks) = (target.admin_key(), target.has_steady_clocks());
        let nodes = target
            .endpoints()
            .iter()
            .filter_map(|endpoint| Some(endpoint.split_once(':')?.0.to_owned()))
            .collect();
        Clients {
            history: Mutex::new(History {
                has_auth: key.is_some(),
                has_steady_clocks,
                ..History::default()
            }),
            generator: Mutex::new(Generator::new(
                Salted::new(&env.rngs, "api"),
                scale,
                nodes,
                key,
                has_steady_clocks,
            )),
            pool: client::Pool::new(env.clock.clone()),
            tasks: TaskGroup::default(),
            env,
            target,
            reporter,
            scale,
        }
    }

    pub async fn run(&self, done: &AtomicBool) {
        let count = 2 + self
            .scale
            .count([1, 4, 14], &mut *lock(&self.generator).values.rng);
        join_all((0..count).map(|number| self.send_repeatedly(number % 4 == 0, done))).await;
        self.pool.clear();
    }

    /// Reads all objects, and then the events that must explain them.
    pub async fn read_final_state(&self) -> Result<(), String> {
        // An abandoned dry run must not have kept a manager's only permit.
        for endpoint in self.target.endpoints() {
            let spec = json!({ "name": "api", "replicas": 0, "command": ["sim", "ok"] });
            self.read(Request::new(Id::PlanService, spec), endpoint)
                .await?;
        }
        let mut keys = Request::new(Id::GetRange, Value::Null);
        keys.params.insert("prefix", "api".to_owned());
        let lists = [
            Id::ListServices,
            Id::ListSecrets,
            Id::ListVolumes,
            Id::ListApiKeys,
            Id::ShowQuotas,
        ];
        for request in lists
            .map(|id| Request::new(id, Value::Null))
            .into_iter()
            .chain([keys])
        {
            let exchange = self.read(request, self.any_endpoint()).await?;
            lock(&self.history).exchanges.push(exchange);
        }
        let (events, audit) = (
            self.read_log(Id::ListEvents).await?,
            self.read_log(Id::ListAudit).await?,
        );
        if let Some(logs) = events.zip(audit) {
            let history = &mut *lock(&self.history);
            (history.events, history.audit) = logs;
            self.reporter
                .sometimes("api: objects were compared with their events");
        }
        Ok(())
    }

    /// Closes the connections.
    pub fn finish(&self) -> History {
        self.pool.clear();
        std::mem::take(&mut lock(&self.history))
    }

    /// None if the cluster has dropped old entries.
    async fn read_log(&self, id: Id) -> Result<Option<Vec<Value>>, String> {
        let mut log: Vec<Value> = Vec::new();
        loop {
            let mut request = Request::new(id, Value::Null);
            request.params.insert(
                "after",
                log.last()
                    .map_or("0".to_owned(), |last| plain(&last["index"])),
            );
            let page = self
                .read(request, self.any_endpoint())
                .await?
                .response
                .unwrap_or_default()
                .json;
            log.extend_from_slice(items(&page["events"]));
            if page["more"] == false || page["gap"] == true {
                return Ok((page["gap"] == false).then_some(log));
            }
        }
    }

    async fn read(&self, request: Request, endpoint: String) -> Result<Exchange, String> {
        let operator = Arc::clone(&lock(&self.generator).callers[0]);
        let exchange = self
            .exchange(
                request,
                operator,
                endpoint,
                client::Options::default().timeout,
            )
            .await;
        exchange
            .success()
            .ok_or_else(|| format!("api_unavailable: {exchange}"))?;
        Ok(exchange)
    }

    async fn send_repeatedly(&self, is_stream: bool, done: &AtomicBool) {
        let (mut next, mut endpoint) = (None, self.any_endpoint());
        while !done.load(Ordering::Relaxed) {
            let (request, caller) = next
                .take()
                .unwrap_or_else(|| lock(&self.generator).draw(is_stream));
            let is_abandoned = lock(&self.generator).values.chance(0.05);
            let wait_max = self.draw_ms(if is_abandoned {
                &[1, 5, 10, 20]
            } else {
                &[200, 400, 800, 1_500]
            });
            let exchange = self.exchange(request, caller, endpoint, wait_max).await;
            endpoint = self.any_endpoint();
            let mut again = exchange.request.clone();
            if let Some(token) = exchange
                .success()
                .and_then(|page| page["continue"].as_str())
            {
                again.params.insert("continue", token.to_owned());
                again.referent = exchange.listed().pop().cloned().unwrap_or_default();
                next = Some((again, Arc::clone(&exchange.caller)));
                self.reporter.sometimes("api: a list had another page");
            } else if let Some(error) = exchange
                .error()
                .filter(|error| error.code == Code::NotLeader)
                && let Some(leader) = error
                    .leader
                    .as_ref()
                    .filter(|_| again.route.class.is_of_partition())
            {
                (next, endpoint) = (
                    Some((again, Arc::clone(&exchange.caller))),
                    leader.http.clone(),
                );
            }
            self.record(exchange);
            self.env
                .clock
                .sleep(self.draw_ms(&[1, 1, 1, 10, 100]))
                .await;
        }
    }

    fn record(&self, exchange: Exchange) {
        let (route, reporter) = (exchange.request.route, &self.reporter);
        reporter.log("api", &|| exchange.to_string());
        if exchange.response.is_some() {
            reporter.exercised(Protocol::Http, route.name, exchange.success().is_some());
        }
        if let Some(body) = exchange.success() {
            if route.class.is_write() {
                reporter.acknowledged(&exchange.endpoint);
            }
            if items(body)
                .iter()
                .any(|event| event["data"]["code"] == "forbidden")
            {
                reporter.sometimes("api: a stream ended with its credential");
            }
            if exchange.caller.certificate.is_some() {
                reporter.sometimes("api: a client certificate was accepted");
            }
        }
        lock(&self.generator).learn(&exchange);
        lock(&self.history).exchanges.push(exchange);
    }

    async fn exchange(
        &self,
        request: Request,
        caller: Arc<Caller>,
        endpoint: String,
        wait_max: Duration,
    ) -> Exchange {
        let (sent, mut response, mut body) = (self.reporter.now(), Response::default(), Vec::new());
        let is_stream = request.route.class == Class::Stream;
        // A connection with a client certificate is only for its holder.
        let holder = caller
            .certificate
            .as_ref()
            .map(|own| own.certificate().serial().to_string());
        let pool_key = format!("{endpoint} {holder:?}");
        let receiving = async {
            let built = self.build(&request, &caller, &endpoint);
            if request.flaw == Some(Flaw::Incomplete) {
                return self.send_incomplete(built, &endpoint).await;
            }
            let mut connection = match self.pool.take(&pool_key) {
                Some(connection) => connection,
                None => self.connect(&caller, &endpoint).await?,
            };
            let mut incoming = connection.start(built.map(Outgoing::from)).await.ok()?;
            response.status = incoming.status().as_u16();
            response.etag = incoming
                .headers()
                .get("etag")
                .and_then(|etag| Some(etag.to_str().ok()?.to_owned()));
            if is_stream && response.status == 200 {
                self.env.clock.sleep(self.draw_ms(&[0, 0, 0, 500])).await;
            }
            while let Some(frame) = incoming.frame().await {
                body.extend_from_slice(frame.ok()?.data_ref()?);
            }
            self.pool.release(&pool_key, connection);
            Some(())
        };
        let is_whole = matches!(
            self.env.clock.timeout(wait_max, receiving).await,
            Ok(Some(()))
        );
        let has_events = is_stream && response.status == 200;
        response.text = String::from_utf8_lossy(&body).into_owned();
        response.json = if has_events {
            parse_events(&response.text)
        } else {
            serde_json::from_slice(&body).unwrap_or_default()
        };
        if response.status >= 300 {
            response.error = serde_json::from_slice(&body).ok();
        }
        Exchange {
            request,
            caller,
            endpoint,
            sent,
            ended: self.reporter.now(),
            response: (is_whole || has_events).then_some(response),
        }
    }

    async fn connect(&self, caller: &Caller, endpoint: &str) -> Option<Connection> {
        let mut stream = self.env.net.connect(endpoint).await.ok()?;
        if let Some(certificate) = &caller.certificate {
            let tls = Tls::new(self.env.clock.clone(), Arc::new(|_: &identity::Peer| false));
            tls.install(certificate).ok()?;
            stream = tls.connect(stream, Expected::AnyManager).await.ok()?.0;
        }
        Connection::over(stream, &self.tasks).await.ok()
    }

    /// Sends all but the last byte, and hangs up. There is no response.
    async fn send_incomplete(&self, request: http::Request<String>, endpoint: &str) -> Option<()> {
        let mut text = format!("{} {} HTTP/1.1\r\n", request.method(), request.uri());
        for (name, value) in request.headers() {
            text += &format!("{name}: {}\r\n", value.to_str().ok()?);
        }
        text += &format!(
            "content-length: {}\r\n\r\n{}",
            request.body().len(),
            request.body()
        );
        let mut stream = self.env.net.connect(endpoint).await.ok()?;
        stream
            .write_all(&text.as_bytes()[..text.len() - 1])
            .await
            .ok()?;
        self.env.clock.sleep(self.draw_ms(&[0, 50])).await;
        None
    }

    fn build(&self, request: &Request, caller: &Caller, endpoint: &str) -> http::Request<String> {
        let route = request.route;
        let mut built = http::Request::builder()
            .method(&route.method)
            .header("host", endpoint);
        let mut target = route.path.replace("{*", "{") + "?";
        for (param, value) in route
            .params()
            .filter_map(|param| Some((param, request.param(param.name)?)))
        {
            let (name, encoded) = (
                param.name,
                utf8_percent_encode(value, NON_ALPHANUMERIC).to_string(),
            );
            match param.place {
                ParamLocation::Path => target = target.replace(&format!("{{{name}}}"), &encoded),
                ParamLocation::Query => target += &format!("{name}={encoded}&"),
                ParamLocation::Header | ParamLocation::ResponseHeader => {
                    built = built.header(name, value)
                }
            }
        }
        let is_operator = caller.credential == Credential::Operator;
        if let Some(bearer) = if is_operator {
            self.target.admin_key()
        } else {
            caller.bearer.clone()
        } {
            built = built.header("authorization", format!("Bearer {bearer}"));
        }
        let mut body = if request.body.is_null() {
            String::new()
        } else {
            plain(&request.body)
        };
        let mut content_type = "application/json";
        match request.flaw {
            Some(Flaw::UnknownParam) => target += "unknown=1",
            Some(Flaw::TruncatedJson) => body.truncate(body.len() - 1),
            Some(Flaw::WrongContentType) => content_type = "text/plain",
            Some(Flaw::UnsupportedCondition) => built = built.header("if-unmodified-since", "0"),
            Some(Flaw::ForeignOrigin) => built = built.header("origin", "http://other.example"),
            _ => {}
        }
        let built = built
            .header("content-type", content_type)
            .uri(target.trim_end_matches(['?', '&']));
        built
            .body(body)
            .expect("the target is encoded, and headers are plain text")
    }

    fn any_endpoint(&self) -> String {
        lock(&self.generator).values.pick(&self.target.endpoints())
    }

    fn draw_ms(&self, choices: &[u64]) -> Duration {
        Duration::from_millis(lock(&self.generator).values.pick(choices))
    }
}

/// The complete server-sent events in `text`.
fn parse_events(text: &str) -> Value {
    let events = text
        .split_inclusive("\n\n")
        .filter(|event| event.ends_with("\n\n"));
    let parse = |event: &str| {
        let fields = event.lines().filter_map(|line| line.split_once(": "));
        Value::from_iter(fields.map(|(name, value)| {
            (
                name,
                serde_json::from_str(value).unwrap_or_else(|_| json!(value)),
            )
        }))
    };
    events.map(parse).collect()
}
