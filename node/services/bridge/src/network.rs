//! The network of one worker: its containers, and the bridge and the rules that follow from them.

use crate::conntrack::{Conntrack, RuleChange};
use crate::conntrack_share::{Tenants, Usage};
use crate::control::Caller;
use crate::firewall::Firewalls;
use crate::handshake::Handshakes;
use crate::host::Host;
use crate::rules::{self, Rules};
use crate::subnet::{CONTAINERS_MAX, Subnet, veth};
use crate::supervisor::{HostPort, Supervisor};
use crate::{dns, host_ports, probe, sockets};
use base::sync::lock;
use base::types::TaskId;
use rt::net::BoxFuture;
use rt::{Clock, Env, TaskGroup};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker::WorkerConfig;
use worker::network::{Attachment, Network, NetworkConfig};
use worker_protocol::assignment::Assignment;

/// Pause between two checks whether the rules still exist: reloading a firewall removes them.
const CHECK_PAUSE: Duration = Duration::from_secs(5);
/// Pause between two checks how full the conntrack table is.
const CONNTRACK_PAUSE: Duration = Duration::from_secs(1);
/// Time for clients to receive what a container wrote before it exited. A client that does not
/// read delays the container's restart by this much.
const LINGER_MAX: Duration = Duration::from_secs(2);

/// Clones share everything.
#[derive(Clone)]
pub(crate) struct Bridge {
    clock: Clock,
    tasks: TaskGroup,
    host: Host,
    pub(crate) proxy: Supervisor,
    config: NetworkConfig,
    publish_host: String,
    pub(crate) task_ports: RangeInclusive<u16>,
    state: Arc<Mutex<State>>,
    /// Held while the bridge or the rules change. None before the first container.
    device: Arc<tokio::sync::Mutex<Option<Device>>>,
}

#[derive(Default)]
struct State {
    containers: BTreeMap<TaskId, Container>,
    /// The attempts of tasks without an image that use the name server.
    commands: BTreeSet<(TaskId, u32)>,
    /// That of the machine.
    resolv_conf: String,
    problem: Option<String>,
    /// What the probe has found.
    blocked: Option<String>,
}

struct Container {
    address: Ipv4Addr,
    /// The port of the machine through which other workers reach it.
    tunnel_port: Option<u16>,
    /// Set while the worker has the host ports of the attempt.
    host_ports: Option<Vec<HostPort>>,
    /// The attempt that has a namespace.
    attached: Option<(u32, Arc<Assignment>)>,
}

/// What exists on the machine.
struct Device {
    subnet: Subnet,
    mtu: u32,
    /// None: unknown.
    applied: Option<Rules>,
    /// See [`Host::enable_forwarding`].
    no_routing: Option<String>,
}

impl Bridge {
    pub(crate) fn new(
        env: &Env,
        host: Host,
        worker: &WorkerConfig,
        config: &NetworkConfig,
        proxy: &Supervisor,
    ) -> Self {
        Bridge {
            clock: env.clock.clone(),
            tasks: env.tasks(),
            host,
            proxy: proxy.clone(),
            config: config.clone(),
            publish_host: worker.publish_host.clone(),
            task_ports: worker.task_ports.clone(),
            state: Arc::default(),
            device: Arc::default(),
        }
    }

    /// Tells the proxy which containers there are.
    fn name_callers(&self) {
        let caller = |container: &Container| {
            let (_, own) = container.attached.as_ref()?;
            let caller = Caller {
                task: own.task,
                service: own.service,
                slot: own.slot,
                stack: own.spec.stack.clone(),
                networks: own.spec.networks(),
                is_internal: own.spec.container.internal,
                dns_servers: own.spec.container.dns.servers.clone(),
            };
            Some((container.address, caller))
        };
        let state = lock(&self.state);
        let callers = state.containers.values().filter_map(caller);
        self.proxy
            .set_callers(callers.collect(), !state.commands.is_empty());
        let ports = state.containers.values().filter_map(|own| own.tunnel_port);
        self.proxy.set_tunnel_ports(ports.collect());
    }

    /// The `resolv.conf` of the machine.
    fn resolv_conf(&self) -> String {
        lock(&self.state).resolv_conf.clone()
    }

    /// Makes the machine match the state, and returns the subnet and the MTU. An error also becomes
    /// the problem of the worker, and is retried in the background. Callers that wait together
    /// share one change.
    async fn sync(&self) -> Result<(Subnet, u32), String> {
        let mut device = self.device.lock().await;
        let result = self.apply(&mut device).await;
        let result =
            result.map_err(|why| format!("cannot set up the network of containers: {why}"));
        let before = std::mem::replace(&mut lock(&self.state).problem, result.clone().err());
        if let Err(why) = &result
            && before.as_ref() != Some(why)
        {
            tracing::error!("{why}");
        }
        result
    }

    async fn apply(&self, device: &mut Option<Device>) -> Result<(Subnet, u32), String> {
        let device = match device {
            Some(device) => device,
            None => device.insert(self.open().await?),
        };
        let (wanted, applied) = (self.rules(device.subnet), device.applied.take());
        // New rules would hide from `repair` that all tables were removed.
        let is_change = applied.as_ref() != Some(&wanted);
        let is_missing =
            applied.is_none() || is_change && !self.host.is_intact(device.subnet).await;
        if is_missing {
            device.mtu = self.host.create_bridge(device.subnet).await?;
            device.no_routing = self
                .host
                .enable_forwarding(device.no_routing.clone())
                .await?;
        }
        if is_change {
            self.host.nft(&wanted.script()).await?;
            if let Err(error) = self.delete_stale_entries(applied.as_ref(), &wanted).await {
                tracing::warn!(%error, "cannot delete the conntrack entries of ended containers");
            }
        }
        // Only now: the worker's own rules must separate the networks first.
        if is_missing {
            Firewalls::open(&self.host, device.subnet, None).await;
            if !wanted.containers.is_empty()
                && let Err(error) = self.reset_broken_connections(device.subnet).await
            {
                tracing::warn!(%error, "cannot check the open connections of containers");
            }
        }
        device.applied = Some(wanted);
        Ok((device.subnet, device.mtu))
    }

    /// `before` is None if the previous rules are unknown.
    async fn delete_stale_entries(&self, before: Option<&Rules>, now: &Rules) -> io::Result<()> {
        let containers = before.into_iter().flat_map(|rules| &rules.containers);
        let released = containers.filter(|address| !now.containers.contains(address));
        let is_new = |port: &&_| before.is_none_or(|rules| !rules.host_ports.contains(port));
        let new_ports = now.host_ports.iter().filter(is_new);
        let change = RuleChange {
            released: released.copied().collect(),
            new_ports: new_ports.map(|(port, _)| *port).collect(),
            subnet: now.subnet,
        };
        if change.released.is_empty() && change.new_ports.is_empty() {
            return Ok(());
        }

        let delete = move || Conntrack::open()?.delete_stale(&change);
        self.host.on_thread(delete).await
    }

    /// While the NAT rules are missing, a response arrives untranslated, and its server gets a
    /// reset. The client learns nothing of that, and would wait for the response forever.
    async fn reset_broken_connections(&self, subnet: Subnet) -> io::Result<()> {
        let handshakes = Handshakes::new(&self.clock, subnet.gateway())?;
        let reset = move || {
            for flow in Conntrack::open()?.open_flows()? {
                let (client, server) = (flow.client.ip(), flow.destination.ip());
                let is_container = subnet.0.contains(client) && *client != subnet.gateway();
                let is_translated = subnet.names().contains(server) || !subnet.0.contains(server);
                if is_container && is_translated {
                    handshakes.provoke_reset(flow.client, flow.destination);
                }
            }
            Ok(())
        };
        self.host.on_thread(reset).await
    }

    /// Takes a subnet. The proxy serves its gateway.
    async fn open(&self) -> Result<Device, String> {
        let earlier = lock(&self.state)
            .containers
            .values()
            .last()
            .map(|container| Subnet::of(container.address));
        let subnet = self
            .host
            .claim(self.config.mode, earlier, &self.proxy)
            .await?;
        tracing::info!(bridge = subnet.bridge(), subnet = %subnet.0, "containers have their own network");
        self.read_resolv_conf().await;
        Ok(Device {
            subnet,
            mtu: 0,
            applied: None,
            no_routing: None,
        })
    }

    fn rules(&self, subnet: Subnet) -> Rules {
        let state = lock(&self.state);
        let mut rules = Rules {
            subnet,
            networks: BTreeMap::new(),
            internal: Vec::new(),
            containers: Vec::new(),
            publish: self.publish_host.parse().ok(),
            host_ports: Vec::new(),
        };
        for container in state.containers.values() {
            let address = container.address;
            let Some((_, assignment)) = &container.attached else {
                continue;
            };
            rules.containers.push(address);
            let spec = &assignment.spec;
            for network in spec.networks() {
                rules.networks.entry(network).or_default().push(address);
            }
            if spec.container.internal {
                rules.internal.push(address);
            }
            if container.host_ports.is_some() {
                let ports = spec.host_ports().into_iter();
                rules.host_ports.extend(ports.map(|port| (port, address)));
            }
        }
        rules
    }

    /// Restores what others have removed, and retries what has failed.
    async fn repair(self) {
        let mut probes = probe::Schedule::default();
        let mut firewalls = Firewalls::default();
        loop {
            self.clock.sleep(CHECK_PAUSE).await;
            match &mut *self.device.lock().await {
                None if self.problem().is_none() => continue,
                Some(device) if !self.host.is_intact(device.subnet).await => {
                    tracing::warn!(
                        "the rules, the forwarding or the bridge for containers are missing: \
                         restoring them"
                    );
                    device.applied = None;
                }
                _ => {}
            }
            self.read_resolv_conf().await;
            if let Ok((subnet, mtu)) = self.sync().await {
                // Other firewalls start and reload at any time.
                let device = self.device.lock().await;
                firewalls = Firewalls::open(&self.host, subnet, Some(&firewalls)).await;
                drop(device);
                self.probe_if_due(subnet, mtu, &firewalls, &mut probes)
                    .await;
            }
        }
    }

    /// See [`crate::conntrack_share`].
    async fn share_conntrack_table(self) {
        let mut throttled = Tenants::new();
        let mut pause = CONNTRACK_PAUSE;
        loop {
            self.clock.sleep(pause).await;
            let tenants = self.tenants();
            let Some(subnet) = tenants.values().flatten().next().copied().map(Subnet::of) else {
                continue;
            };

            // Listing a large table is expensive, so it gets at most a third of the time.
            let began = self.clock.now();
            let usage = Usage::measure(&self.host).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot list the conntrack table");
                None
            });
            pause = (2 * self.clock.now().since(began)).clamp(CONNTRACK_PAUSE, CHECK_PAUSE);

            let greedy = usage.map_or_else(Tenants::new, |usage| usage.over_share(tenants));
            for name in greedy.keys().filter(|name| !throttled.contains_key(*name)) {
                tracing::warn!(
                    "{name} has used its share of the conntrack table, and cannot open \
                     connections: close some, or raise net.netfilter.nf_conntrack_max"
                );
            }
            if !greedy.is_empty() || !throttled.is_empty() {
                let script = rules::throttle(subnet, greedy.values().flatten());
                if let Err(why) = self.host.nft(&script).await {
                    tracing::warn!(why, "cannot limit the connections of containers");
                }
            }
            throttled = greedy;
        }
    }

    fn tenants(&self) -> Tenants {
        let mut tenants = Tenants::new();
        for container in lock(&self.state).containers.values() {
            let Some((_, own)) = &container.attached else {
                continue;
            };
            let name = match &own.spec.stack {
                Some(stack) => format!("stack {stack}"),
                None => format!("service {}", own.spec.name),
            };
            tenants.entry(name).or_default().push(container.address);
        }
        tenants
    }

    async fn probe_if_due(
        &self,
        subnet: Subnet,
        mtu: u32,
        firewalls: &Firewalls,
        probes: &mut probe::Schedule,
    ) {
        // Without tasks, there may be no proxy that accepts the probe's connections.
        if !self.has_attached() {
            *probes = probe::Schedule::default();
            lock(&self.state).blocked = None;
            return;
        }
        if !probes.is_due(firewalls.fingerprint, self.clock.now()) {
            return;
        }
        for why in &firewalls.errors {
            tracing::warn!(why, "cannot update the firewall");
        }
        let found = probe::run(&self.host, subnet, mtu, firewalls).await;
        let found = found
            .unwrap_or_else(|why| Some(format!("cannot test the network of containers: {why}")));
        let is_confirmed = probes.record(found.is_some(), firewalls.fingerprint, self.clock.now());
        let blocked = found.filter(|_| is_confirmed);
        let before = std::mem::replace(&mut lock(&self.state).blocked, blocked.clone());
        if let Some(why) = blocked.filter(|_| before.is_none()) {
            tracing::error!("{why}");
        }
    }

    async fn read_resolv_conf(&self) {
        let text = self.host.read("/etc/resolv.conf".into()).await;
        lock(&self.state).resolv_conf = text;
    }

    /// Takes the host ports of a container that an earlier run of the worker has started.
    async fn resume_host_ports(&self, own: &Assignment) {
        let held = host_ports::hold(self, own).await;
        if let Err(why) = &held {
            tracing::error!(task = %own.task, "{why}");
        }
        if let Some(container) = lock(&self.state).containers.get_mut(&own.task) {
            container.host_ports = held.ok();
        }
    }

    /// Whether running tasks need the bridge.
    fn has_attached(&self) -> bool {
        let state = lock(&self.state);
        !state.commands.is_empty()
            || state
                .containers
                .values()
                .any(|container| container.attached.is_some())
    }
}

impl Network for Bridge {
    fn resume(&self, tasks: Vec<(Arc<Assignment>, Option<u32>)>) -> BoxFuture<'_, ()> {
        let container = |(assignment, attempt): (Arc<Assignment>, Option<u32>)| {
            let container = Container {
                address: assignment.container.as_ref()?.address,
                tunnel_port: assignment.ports.first().copied(),
                host_ports: None,
                attached: attempt.map(|attempt| (attempt, Arc::clone(&assignment))),
            };
            Some((assignment.task, container))
        };
        let (commands, tasks): (Vec<_>, Vec<_>) =
            tasks.into_iter().partition(|(own, _)| own.spec.cluster_dns);
        let running = commands
            .iter()
            .filter_map(|(own, attempt)| Some((own.task, (*attempt)?)));
        *lock(&self.state) = State {
            commands: running.collect(),
            containers: tasks.iter().cloned().filter_map(container).collect(),
            ..State::default()
        };
        self.name_callers();
        Box::pin(async move {
            self.host.unname_namespaces(None).await;
            for (own, attempt) in tasks {
                if attempt.is_some() {
                    self.resume_host_ports(&own).await;
                }
            }
            // In the background: heartbeats and other tasks do not wait for the network.
            let this = self.clone();
            self.tasks.spawn(async move {
                if this.has_attached() || this.host.has_bridge().await {
                    this.sync().await.ok();
                }
                this.repair().await;
            });
            self.tasks.spawn(self.clone().share_conntrack_table());
        })
    }

    fn allocate(&self, task: TaskId) -> BoxFuture<'_, Result<Ipv4Addr, String>> {
        Box::pin(async move {
            let (subnet, _) = self.sync().await?;
            let containers = &mut lock(&self.state).containers;
            let taken: BTreeSet<Ipv4Addr> = containers
                .values()
                .map(|container| container.address)
                .collect();
            // Beginning with the id of the task, so that an address is not used again soon.
            let mut all = (task.0..)
                .take(CONTAINERS_MAX as usize)
                .map(|number| subnet.container(number));
            let address = all
                .find(|address| !taken.contains(address))
                .ok_or_else(|| {
                    format!(
                        "this worker has {CONTAINERS_MAX} containers, the maximum: add a worker"
                    )
                })?;
            let container = Container {
                address,
                tunnel_port: None,
                host_ports: None,
                attached: None,
            };
            containers.insert(task, container);
            Ok(address)
        })
    }

    fn reserve_port(&self, task: TaskId, port: u16) -> bool {
        match lock(&self.state).containers.get_mut(&task) {
            Some(container) if sockets::is_free(port) => container.tunnel_port = Some(port),
            _ => return false,
        }
        self.name_callers();
        true
    }

    fn attach(
        &self,
        assignment: Arc<Assignment>,
        attempt: u32,
    ) -> BoxFuture<'_, Result<Attachment, String>> {
        Box::pin(async move {
            let (task, (subnet, mtu)) = (assignment.task, self.sync().await?);
            let held = host_ports::hold(self, &assignment).await?;
            let address = match lock(&self.state).containers.get_mut(&task) {
                Some(own) if Subnet::of(own.address) == subnet => {
                    own.attached = Some((attempt, assignment));
                    own.host_ports = Some(held);
                    own.address
                }
                _ => {
                    return Err(format!(
                        "the worker has moved to the subnet {}: this task must be replaced",
                        subnet.0
                    ));
                }
            };
            self.name_callers();
            let created = self.host.create_namespace(task, address, mtu).await;
            if created.is_err()
                && let Some(device) = &mut *self.device.lock().await
            {
                device.applied = None; // Somebody may have removed the bridge.
            }
            self.sync().await?;
            // The name server must know the container before its first query.
            self.proxy.flush().await;
            Ok(Attachment {
                gateway: subnet.gateway(),
                namespace: created
                    .map_err(|why| format!("cannot create a network namespace: {why}"))?,
                resolv_conf: dns::resolv_conf(&self.resolv_conf(), subnet.gateway()),
            })
        })
    }

    fn started(&self, task: TaskId) -> BoxFuture<'_, ()> {
        Box::pin(self.host.unname_namespaces(Some(task)))
    }

    fn detach(&self, task: TaskId, attempt: u32) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let is_attempt = |(attached, _): &(u32, Arc<Assignment>)| *attached == attempt;
            let link = match lock(&self.state).containers.get(&task) {
                Some(own) if own.attached.as_ref().is_some_and(is_attempt) => veth(own.address),
                _ => return,
            };
            // Closed sockets keep the namespace, and so its link, until they have sent their data.
            // The exit is reported only afterwards, because that resets forwarded connections.
            self.host.unname_namespaces(Some(task)).await;
            let gone = self.host.wait_until_removed(&link);
            self.clock.timeout(LINGER_MAX, gone).await.ok();
            match lock(&self.state).containers.get_mut(&task) {
                Some(own) if own.attached.as_ref().is_some_and(is_attempt) => {
                    (own.attached, own.host_ports) = (None, None);
                }
                _ => return,
            }
            self.name_callers();
            self.sync().await.ok();
            self.host.remove_link(&link).await;
        })
    }

    fn add_command(
        &self,
        task: TaskId,
        attempt: u32,
        stack: Option<String>,
    ) -> BoxFuture<'_, Result<String, String>> {
        Box::pin(async move {
            let (subnet, _) = self.sync().await?;
            lock(&self.state).commands.insert((task, attempt));
            self.name_callers();
            self.proxy.flush().await;
            let machine = self.resolv_conf();
            Ok(dns::command_resolv_conf(
                &machine,
                subnet.gateway(),
                stack.as_deref(),
            ))
        })
    }

    fn remove_command(&self, task: TaskId, attempt: u32) {
        let was_known = lock(&self.state).commands.remove(&(task, attempt));
        if was_known {
            self.name_callers();
        }
    }

    fn release(&self, task: TaskId) {
        lock(&self.state).containers.remove(&task);
        self.name_callers();
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut device = self.device.lock().await;
            self.tasks.stop().await;
            if let Some(device) = &*device {
                probe::clean_up(&self.host, device.subnet).await;
            }
            self.host.unname_namespaces(None).await;
            if let Some(Device { subnet, .. }) = device.take().filter(|_| !self.has_attached()) {
                if let Err(why) = self.host.remove_bridge(subnet).await {
                    tracing::warn!(why, "cannot remove the network of containers");
                }
                self.proxy.close_gateway().await;
            }
        })
    }

    fn problem(&self) -> Option<String> {
        let state = lock(&self.state);
        state.problem.as_ref().or(state.blocked.as_ref()).cloned()
    }
}
