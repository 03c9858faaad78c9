//! One probe, repeated for as long as it is wanted.

use super::attempts::{ATTEMPT_INTERVAL, PROXY_ATTEMPTS, Progress, fault_of};
use base::sync::lock;
use base::types::{ClusterId, WorkerId};
use cluster_types::fitness::MachineFault;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proxy::machine_probe::{self, Greeting, MachineIdentity, SOURCE_PORTS};
use rt::net::IpFilter;
use rt::{Clock, Net};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker_protocol::probe::ProbePath;

/// Time between a probe that has passed and the next one.
const INTERVAL: Duration = Duration::from_secs(2);
/// Attempts that are remembered. Each keeps its source port for that long.
const ATTEMPTS_MAX: usize = PROXY_ATTEMPTS + 1;
const _: () = assert!(ATTEMPTS_MAX < (SOURCE_PORTS.end - SOURCE_PORTS.start) as usize);

/// What to probe.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Probe {
    pub(super) cluster: ClusterId,
    pub(super) worker: WorkerId,
    pub(super) path: ProbePath,
    /// As `host:port`.
    pub(super) address: String,
    /// One probe for each address is enough to test its MTU.
    pub(super) is_full_size: bool,
}

/// The newest result. None: there is none yet, or this machine cannot send the probe.
pub(super) type Outcome = Option<Result<Greeting, MachineFault>>;

#[derive(Clone)]
pub(super) struct Prober {
    pub(super) clock: Clock,
    pub(super) net: Net,
    /// The addresses that other workers may have.
    pub(super) is_allowed: IpFilter,
}

impl Prober {
    /// Keeps `outcome` current.
    pub(super) async fn repeat(&self, probe: &Probe, outcome: &Mutex<Outcome>) {
        let mut source_ports = SOURCE_PORTS.cycle();
        loop {
            let greeting = self.until_passed(probe, outcome, &mut source_ports).await;
            *lock(outcome) = Some(Ok(greeting));
            self.clock.sleep(self.clock.time_scale().of(INTERVAL)).await;
        }
    }

    async fn until_passed(
        &self,
        probe: &Probe,
        outcome: &Mutex<Outcome>,
        source_ports: &mut impl Iterator<Item = u16>,
    ) -> Greeting {
        let interval = self.clock.time_scale().of(ATTEMPT_INTERVAL);
        let lifetime = interval * ATTEMPTS_MAX as u32;
        let mut attempts = FuturesUnordered::new();
        let mut history = VecDeque::new();

        for source_port in source_ports {
            let progress = Arc::new(Mutex::new(Progress::Connecting));
            history.push_back(Arc::clone(&progress));
            if history.len() > ATTEMPTS_MAX {
                history.pop_front();
            }
            let attempt = self.attempt(probe, source_port, progress);
            attempts.push(self.clock.timeout(lifetime, attempt));

            let success = async {
                while let Some(result) = attempts.next().await {
                    if let Ok(Some(greeting)) = result {
                        return greeting;
                    }
                }
                std::future::pending().await
            };
            if let Ok(greeting) = self.clock.timeout(interval, success).await {
                return greeting;
            }

            let fault = fault_of(&Vec::from_iter(history.iter().map(|it| *lock(it))));
            if fault.is_some() || history.len() == ATTEMPTS_MAX {
                *lock(outcome) = fault.map(Err);
            }
        }
        unreachable!("the source ports are repeated")
    }

    /// None if it has failed. `progress` says where.
    async fn attempt(
        &self,
        probe: &Probe,
        source_port: u16,
        progress: Arc<Mutex<Progress>>,
    ) -> Option<Greeting> {
        let connected = match probe.path {
            ProbePath::Cluster => self.net.connect_if(&probe.address, self.is_allowed).await,
            _ => self.net.connect_from(&probe.address, source_port).await,
        };
        *lock(&progress) = connected
            .as_ref()
            .map_or_else(progress_at, |_| Progress::Connected);
        let mut stream = connected.ok()?;

        let identity = MachineIdentity {
            cluster: probe.cluster,
            worker: probe.worker,
        };
        let payload_bytes = if probe.is_full_size {
            machine_probe::full_packet_bytes(&stream)
        } else {
            0
        };
        let greeting = machine_probe::greet(&mut stream, identity, payload_bytes);
        let Some(greeting) = greeting.await.ok()? else {
            *lock(&progress) = Progress::WrongMachine;
            return None;
        };

        *lock(&progress) = Progress::Greeted;
        if machine_probe::echo(&mut stream, payload_bytes)
            .await
            .is_err()
        {
            // Lost packets cause no error.
            *lock(&progress) = Progress::Connected;
            return None;
        }
        rt::net::reset(stream);
        Some(greeting)
    }
}

fn progress_at(error: &io::Error) -> Progress {
    match error.kind() {
        ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => Progress::Refused,
        ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => {
            Progress::Connecting
        }
        _ => Progress::NotSent,
    }
}
