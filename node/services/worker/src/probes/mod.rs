//! Probes the machines that the leader names, and gives the proxy a port for their probes.
//!
//! This module decides nothing: the results go to the leader with each heartbeat. A probe of the
//! path of tasks comes first. Its response says which published ports the target has, and at which
//! address clients reach them.
//!
//! Reading order: this file; `probe`, which repeats one probe; `attempts`, when that has failed.
//! `host_paths` adds facts about this machine.

mod attempts;
mod host_paths;
mod probe;

use crate::config::WorkerConfig;
use crate::disk::Disk;
use crate::floating_ip::Nat;
use crate::traffic::proxy_handle::ProxyHandle;
use crate::traffic::{Catalog, Local};
use base::sync::lock;
use base::types::WorkerId;
use host_paths::HostPaths;
use probe::{Outcome, Probe, Prober};
use proxy::machine_probe::{MachineIdentity, ProbeEndpoint};
use rt::net::IpFilter;
use rt::{Env, TaskGroup};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use worker_protocol::floating_ip::{FloatingIp, FloatingIpPhase};
use worker_protocol::probe::{
    PORTS_MAX, ProbePath, ProbeReport, ProbeStatus, ProbeTarget, TARGETS_MAX,
};

/// Time between two checks whether the disk accepts writes.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Heartbeats after which a probe port that the proxy does not listen on counts as taken.
const BIND_WAITS_MAX: u32 = 2;

/// What the rest of the worker knows.
pub(crate) struct Sources {
    pub(crate) proxy: Arc<dyn ProxyHandle>,
    pub(crate) catalog: watch::Receiver<Catalog>,
    pub(crate) local: watch::Receiver<Local>,
    /// This machine's own address on the network of the floating IPs.
    pub(crate) public_address: watch::Receiver<Option<IpAddr>>,
    /// The addresses that other workers may have.
    pub(crate) is_allowed: IpFilter,
}

pub(crate) struct Probes {
    prober: Prober,
    tasks: TaskGroup,
    sources: Sources,
    /// The host on which this worker listens.
    host: String,
    nat: Nat,
    /// The candidates for the probe port, in order.
    ports: Vec<u16>,
    /// For the table of the proxy.
    pub(crate) endpoint: watch::Sender<Option<ProbeEndpoint>>,
    has_failed_disk: AtomicBool,
    pub(crate) host_paths: Arc<HostPaths>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    running: BTreeMap<Probe, RunningProbe>,
    /// Index of the probe port in `ports`.
    port_index: usize,
    /// Heartbeats for which the proxy has not listened on it.
    bind_waits: u32,
}

struct RunningProbe {
    outcome: Arc<Mutex<Outcome>>,
    _stop: DropGuard,
}

impl Probes {
    pub(crate) fn new(
        env: &Env,
        tasks: &TaskGroup,
        config: &WorkerConfig,
        sources: Sources,
    ) -> Self {
        // Firewalls are open for the task ports. The storage process takes one from their end.
        let mut ports = Vec::from_iter(config.task_ports.clone().rev());
        let tenth = ports.len() / 10;
        ports.rotate_left(tenth);
        ports.retain(|port| !config.reserved_ports.contains(port));

        let (host, _) = config.listen.rsplit_once(':').unwrap_or_default();
        Probes {
            prober: Prober {
                clock: env.clock.clone(),
                net: env.net.clone(),
                is_allowed: sources.is_allowed,
            },
            tasks: tasks.clone(),
            sources,
            host: host.to_owned(),
            nat: Nat::of(config),
            ports,
            endpoint: watch::Sender::default(),
            has_failed_disk: AtomicBool::default(),
            host_paths: Arc::default(),
            state: Mutex::default(),
        }
    }

    /// For the next heartbeat.
    pub(crate) fn status(&self) -> ProbeStatus {
        let mut reports = Vec::new();
        for (probe, running) in &lock(&self.state).running {
            if let Some(result) = &*lock(&running.outcome) {
                reports.push(ProbeReport {
                    worker: probe.worker,
                    path: probe.path,
                    address: probe.address.clone(),
                    fault: result.as_ref().err().copied(),
                });
            }
        }

        ProbeStatus {
            port: self.open_port(),
            has_failed_disk: self.has_failed_disk.load(Ordering::Relaxed),
            reports,
            host_paths: self.host_paths.next_report(),
        }
    }

    /// Takes the `targets` from the response to a heartbeat. None: the cluster needs no probes.
    pub(crate) fn follow(&self, targets: Option<&[ProbeTarget]>) {
        let mut state = lock(&self.state);
        let endpoint = targets.and_then(|_| self.choose_endpoint(&mut state));
        if *self.endpoint.borrow() != endpoint {
            self.endpoint.send_replace(endpoint);
        }

        let mut wanted = Vec::new();
        for target in targets.unwrap_or_default().iter().take(TARGETS_MAX) {
            wanted.extend(self.probes_of(target, &state));
        }
        state.running.retain(|probe, _| wanted.contains(probe));
        for probe in wanted {
            let entry = state.running.entry(probe);
            entry.or_insert_with_key(|probe| self.start(probe.clone()));
        }
    }

    /// Notices a failed disk although the worker has nothing to save. One error is not enough.
    pub(crate) async fn watch_disk(self: Arc<Self>, disk: Disk) {
        let clock = &self.prober.clock;
        let mut had_error = false;
        loop {
            let interval = clock.time_scale().of(DISK_CHECK_INTERVAL);
            clock.sleep(interval).await;

            let has_error = disk.has_failed().await;
            let has_failed = has_error && had_error;
            self.has_failed_disk.store(has_failed, Ordering::Relaxed);
            had_error = has_error;
        }
    }

    fn open_port(&self) -> Option<u16> {
        let endpoint = self.endpoint.borrow().clone()?;
        let is_open = self.sources.proxy.listens_on(&endpoint.host, endpoint.port);
        is_open.then_some(endpoint.port)
    }

    /// Keeps the port until a service or another program needs it.
    fn choose_endpoint(&self, state: &mut State) -> Option<ProbeEndpoint> {
        state.bind_waits = self.open_port().map_or(state.bind_waits + 1, |_| 0);
        if state.bind_waits > BIND_WAITS_MAX {
            state.port_index += 1;
            state.bind_waits = 1;
        }

        let catalog = self.sources.catalog.borrow();
        let local = self.sources.local.borrow();
        let is_used =
            |port| local.uses_port(port) || catalog.published_ports().any(|other| other == port);
        let mut candidates = self.ports.iter().enumerate().cycle();
        let candidates = candidates.by_ref().skip(state.port_index);
        let (index, &port) = candidates
            .take(self.ports.len())
            .find(|(_, port)| !is_used(**port))?;
        state.port_index = index;

        let public_address = *self.sources.public_address.borrow();
        let (cluster, worker) = catalog.identity();
        Some(ProbeEndpoint {
            identity: MachineIdentity { cluster, worker },
            host: self.host.clone(),
            port,
            public_address: public_address.map(|own| self.nat.outside(own)),
        })
    }

    fn probes_of(&self, target: &ProbeTarget, state: &State) -> Vec<Probe> {
        let catalog = self.sources.catalog.borrow();
        let probe = |path, address, is_full_size| Probe {
            cluster: catalog.identity().0,
            worker: target.worker,
            path,
            address,
            is_full_size,
        };
        let mut probes = vec![probe(ProbePath::Cluster, target.address.clone(), true)];
        let Some(Ok(greeting)) = state.outcome_of(&probes[0]) else {
            return probes;
        };
        if catalog.floating_ips.is_empty() {
            return probes; // The user may expose only some of the machines.
        }

        let at = |ip, port| SocketAddr::new(ip, port).to_string();
        let ports = &greeting.ports[..greeting.ports.len().min(PORTS_MAX)];
        let mut open_port = None;
        if let Some(ip) = greeting
            .public_address
            .filter(|ip| (self.prober.is_allowed)(*ip))
        {
            for &port in ports {
                let public = probe(ProbePath::Public, at(ip, port), port == ports[0]);
                if matches!(state.outcome_of(&public), Some(Ok(_))) {
                    open_port.get_or_insert(port);
                }
                probes.push(public);
            }
        }

        // A firewall may close some of the ports on purpose.
        if let Some(port) = open_port.or(ports.first().copied()) {
            for ip in addresses_of(&catalog, target.worker) {
                let address = match &ip.dns_name {
                    Some(name) => format!("{name}:{port}"),
                    None => at(ip.address, port),
                };
                probes.push(probe(ProbePath::Floating(ip.generation), address, false));
            }
        }
        probes
    }

    fn start(&self, probe: Probe) -> RunningProbe {
        let stop = CancellationToken::new();
        let running = RunningProbe {
            outcome: Arc::default(),
            _stop: stop.clone().drop_guard(),
        };

        let prober = self.prober.clone();
        let outcome = Arc::clone(&running.outcome);
        self.tasks.spawn(async move {
            stop.run_until_cancelled(prober.repeat(&probe, &outcome))
                .await;
        });
        running
    }
}

impl State {
    fn outcome_of(&self, probe: &Probe) -> Outcome {
        lock(&self.running.get(probe)?.outcome).clone()
    }
}

/// The floating IPs that `worker` has taken.
fn addresses_of(catalog: &Catalog, worker: WorkerId) -> impl Iterator<Item = &FloatingIp> {
    let all = catalog.floating_ips.iter();
    all.filter(move |ip| ip.holder == Some(worker) && ip.phase == FloatingIpPhase::Active)
}
