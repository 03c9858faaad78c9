//! The certificate authority of routes with ACME, and the checks of what the cluster orders.
//!
//! It takes the place of the crate `acme`, and has the true time. It fetches each challenge through
//! the simulated network from the proxy of a random worker, and issues real certificates.

use super::bugs::TrafficBug;
use super::http::Connection;
use super::{Traffic, lock};
use crate::cluster::Cluster;
use crate::env::clock::EPOCH_MS;
use crate::trace::{Level, Recorder};
use identity::ca::CLOCK_SKEW_MARGIN;
use identity::{Identity, PrivateKey, SigningRequest, Subject};
use manager::acme::{CertificateAuthority, Failure, Pending};
use proxy::Table;
use rand::RngExt;
use rt::Net;
use scenarios::failure;
use service::Spec;
use service::routes::acme_secret;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::salt::Salted;

const HOST: &str = "authority";
/// During the faults, two thirds of a certificate's life have passed after this time.
const DUE_AFTER: Duration = Duration::from_secs(25);
/// Certificates have whole seconds, and clocks drift.
const DUE_SLACK: Duration = Duration::from_secs(2);
/// Longest time from the leader's decision until its order arrives.
const DECISION_AGE_MAX: Duration = Duration::from_secs(10);
/// The rate limit: three orders without a certificate take at least this long.
const THREE_ORDERS_MIN: Duration = Duration::from_secs(60);
const STEP: Duration = Duration::from_millis(500);

/// What the CA has seen.
#[derive(Default)]
pub(super) struct Ledger {
    down_until: Duration,
    refuses_until: Duration,
    /// The faults have ended. Certificates then last, so that the cluster comes to rest.
    is_calm: bool,
    /// When the orders since the last certificate of each host began.
    orders: BTreeMap<String, Vec<Duration>>,
    issued: Vec<Issued>,
}

struct Issued {
    host: String,
    pem: String,
    due: Duration,
    is_lasting: bool,
    /// When a proxy first had it.
    served: Option<Duration>,
}

impl Issued {
    fn is_in(&self, table: &Table) -> bool {
        let served = table.certificates.get(&acme_secret(&self.host));
        served.is_some_and(|served| served.pem().contains(&self.pem))
    }
}

impl Ledger {
    pub(super) fn observe(&mut self, table: &Table, now: Duration) {
        for issued in self
            .issued
            .iter_mut()
            .filter(|issued| issued.served.is_none())
        {
            issued.served = issued.is_in(table).then_some(now);
        }
    }

    fn check_order(&mut self, host: &str, recorder: &Recorder) {
        let (now, orders) = (
            recorder.now(),
            self.orders.entry(host.to_owned()).or_default(),
        );
        orders.push(now);
        if matches!(orders[..], [.., first, _, _] if now - first < THREE_ORDERS_MIN) {
            recorder.fail(failure!(
                Orders,
                "no_back_off: {host} was ordered at {orders:?}"
            ));
        }
        let Some(last) = self.issued.iter().rfind(|issued| issued.host == host) else {
            return;
        };
        if last.served.is_some_and(|at| at + DECISION_AGE_MAX < now) && now + DUE_SLACK < last.due {
            recorder.fail(failure!(
                Orders,
                "early_order: {host} is due only at {:?}",
                last.due
            ));
        }
    }
}

/// The CA for a manager. None if no service of the scenario needs one.
pub fn of(cluster: &Cluster) -> Option<Arc<dyn CertificateAuthority>> {
    hosts(cluster).first()?;
    let stream = format!("authority.{}", cluster.traffic.next_id());
    Some(Arc::new(SimCa {
        traffic: cluster.traffic.clone(),
        recorder: cluster.recorder.clone(),
        net: Net::new(cluster.world.network.driver(HOST)),
        rng: Mutex::new(cluster.world.stream(&stream)),
        workers: cluster.plan.workers,
        is_ahead: TrafficBug::of(&cluster.plan) == Some(TrafficBug::WrongTime),
    }))
}

/// The step `authority_down`.
pub async fn fail(cluster: &Cluster, only_orders: bool, span: Duration) {
    {
        let ledger = &mut cluster.traffic.state().authority;
        let (until, what) = if only_orders {
            (&mut ledger.refuses_until, "REFUSES orders")
        } else {
            (&mut ledger.down_until, "is DOWN")
        };
        *until = (cluster.recorder.now() + span).max(*until);
        cluster
            .recorder
            .log(HOST, Level::Story, format!("{what} for {span:.1?}"));
    }
    madsim::time::sleep(span).await;
}

/// Whether each proxy has a certificate from after the faults for each host.
pub fn check_renewed(cluster: &Cluster) -> Result<(), scenarios::Failure> {
    cluster.traffic.state().authority.is_calm = true;
    let has = |worker: &str, host: &str| {
        let state = cluster.traffic.state();
        let mut new = state
            .authority
            .issued
            .iter()
            .filter(|issued| issued.host == host && issued.is_lasting);
        state
            .tables
            .get(worker)
            .is_some_and(|table| new.any(|issued| issued.is_in(table)))
    };
    for host in hosts(cluster) {
        for worker in cluster.worker_names() {
            if !has(&worker, &host) {
                return Err(failure!(
                    RouteCertificates,
                    "not_renewed: {host} on {worker}"
                ));
            }
        }
    }
    Ok(())
}

fn hosts(cluster: &Cluster) -> BTreeSet<String> {
    let tables = cluster
        .plan
        .scenario
        .service
        .iter()
        .filter(|table| table.contains_key("routes"));
    let specs: Vec<Spec> = tables
        .filter_map(|table| table.clone().try_into().ok())
        .collect();
    specs
        .iter()
        .flat_map(Spec::acme_hosts)
        .map(str::to_owned)
        .collect()
}

struct SimCa {
    traffic: Traffic,
    recorder: Recorder,
    net: Net,
    rng: Mutex<Salted>,
    workers: u32,
    is_ahead: bool,
}

impl CertificateAuthority for SimCa {
    fn directory(&self) -> &str {
        HOST
    }

    fn time_ms(&self) -> Pending<'_, u64> {
        Box::pin(async {
            self.request().await?;
            Ok(wall_ms(self.recorder.now()) + if self.is_ahead { 60_000 } else { 0 })
        })
    }

    fn register<'a>(&'a self, account: &'a PrivateKey) -> Pending<'a, String> {
        Box::pin(async {
            self.request()
                .await
                .map(|()| account.fingerprint().to_string())
        })
    }

    fn order<'a>(
        &'a self,
        account: &'a PrivateKey,
        host: &'a str,
        request: &'a [u8],
    ) -> Pending<'a, String> {
        Box::pin(async move {
            self.recorder
                .log(HOST, Level::Story, format!("gets an order for {host}"));
            self.traffic
                .state()
                .authority
                .check_order(host, &self.recorder);
            let mut running = Unfinished(Some(&self.recorder));
            let chain = async {
                self.request().await?;
                self.validate(account, host).await?;
                let chain = self.issue(host, request)?;
                // A certificate can be lost on its way.
                self.request().await.map(|()| chain)
            };
            let chain = chain.await;
            running.0.take();
            chain.inspect_err(|_| self.recorder.sometimes("an order of a certificate failed"))
        })
    }
}

/// Notices an order that ends with its manager.
struct Unfinished<'a>(Option<&'a Recorder>);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if let Some(recorder) = self.0 {
            recorder.sometimes("a leader died in an order");
        }
    }
}

impl SimCa {
    async fn request(&self) -> Result<(), Failure> {
        let delay = lock(&self.rng).random_range(Duration::ZERO..STEP);
        madsim::time::sleep(delay).await;
        if self.recorder.now() < self.traffic.state().authority.down_until {
            return Err(Failure::new("the authority is down"));
        }
        Ok(())
    }

    async fn validate(&self, account: &PrivateKey, host: &str) -> Result<(), Failure> {
        madsim::time::sleep(2 * STEP).await;
        if self.recorder.now() < self.traffic.state().authority.refuses_until {
            return Err(Failure::new("the authority refuses orders"));
        }
        let (token, worker) = (
            self.traffic.next_id(),
            lock(&self.rng).random_range(1..=self.workers),
        );
        let answer = madsim::time::timeout(4 * STEP, async {
            let mut connection = Connection::open(&self.net, &format!("w{worker}:80")).await?;
            connection
                .get(host, &format!("/.well-known/acme-challenge/{token}"))
                .await
        });
        match answer.await {
            Ok(Ok(body)) if body == format!("{token}.{}", account.fingerprint()).as_bytes() => {
                Ok(())
            }
            _ => Err(Failure::new(format!(
                "w{worker} has not answered the challenge"
            ))),
        }
    }

    fn issue(&self, host: &str, request: &[u8]) -> Result<String, Failure> {
        let request = SigningRequest::verify(request).map_err(Failure::new)?;
        assert_eq!(request.hosts, [host.parse().map_err(Failure::new)?]);
        let (ledger, rng) = (&mut self.traffic.state().authority, &mut *lock(&self.rng));
        let due = self.recorder.now()
            + if ledger.is_calm {
                CLOCK_SKEW_MARGIN / 2
            } else {
                DUE_AFTER
            };
        let holder = Identity {
            cluster: base::types::ClusterId(1),
            subject: Subject::User(host.parse().map_err(Failure::new)?),
        };
        // Its whole life is the time by which it is backdated.
        let until_ms = wall_ms(due + CLOCK_SKEW_MARGIN / 3);
        let signer = identity::CertificateAuthority::new(PrivateKey::generate(rng));
        let certificate = signer.issue(&request, &holder, Duration::ZERO, until_ms, rng);
        let pem = identity::credentials::pem("CERTIFICATE", certificate.der());
        ledger.orders.remove(host);
        ledger.issued.push(Issued {
            host: host.to_owned(),
            pem: pem.clone(),
            due,
            is_lasting: ledger.is_calm,
            served: None,
        });
        Ok(pem)
    }
}

fn wall_ms(since_start: Duration) -> u64 {
    EPOCH_MS + since_start.as_millis() as u64
}
