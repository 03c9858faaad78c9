//! Reads and changes the network of the machine, with `ip` and `nft`. Each change can be repeated
//! after a crash.
#![expect(
    clippy::disallowed_methods,
    reason = "programs of the operating system, and its files on an I/O thread; never simulated"
)]

use crate::firewall::Firewalls;
use crate::sockets::Sockets;
use crate::subnet::{HALF_PREFIX_LEN, Subnet, mac, veth};
use crate::supervisor::Supervisor;
use crate::{rules, sockets};
use base::types::TaskId;
use ipnet::Ipv4Net;
use rt::{Clock, Env, IoThread};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};
use tokio::io::AsyncWriteExt;
use worker::network::{NetworkMode, SUBNET_PREFIX_LEN};

const DEFAULT_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 212, 0, 0), 15);
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
/// Where `ip` keeps named namespaces.
const NAMESPACES: &str = "/var/run/netns";
/// Timeout of a command.
const COMMAND_MAX: Duration = Duration::from_secs(20);
const MTU_MAX: u32 = 1_500;

#[derive(Clone)]
pub(crate) struct Host {
    clock: Clock,
    io_thread: IoThread,
    /// Identifies the worker among those of its machine.
    worker: u64,
}

/// An entry of `ip link`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Link {
    ifindex: u32,
    ifname: String,
    ifalias: String,
    master: String,
    mtu: u32,
}

/// An entry of `ip route`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Route {
    dst: String,
    dev: String,
}

impl Route {
    fn destination(&self) -> Option<Ipv4Net> {
        let single = self.dst.parse::<Ipv4Addr>().map(Ipv4Net::from);
        single.ok().or(self.dst.parse().ok())
    }
}

impl Host {
    pub(crate) fn new(env: &Env, data_dir: &Path) -> Self {
        Host {
            clock: env.clock.clone(),
            io_thread: env.io_threads.open("network"),
            worker: xxhash_rust::xxh3::xxh3_64(data_dir.as_os_str().as_encoded_bytes()),
        }
    }

    /// Checks privileges and programs, and changes nothing. The error says what to do.
    pub(crate) async fn check_tools(&self) -> Result<(), String> {
        if !rustix::process::geteuid().is_root() {
            return Err("run the worker as root".to_owned());
        }
        self.links()
            .await
            .map_err(|why| format!("install iproute2 ({why})"))?;
        let listed = self.nft("list tables").await;
        listed.map_err(|why| format!("install nftables, and give the worker CAP_NET_ADMIN ({why})"))
    }

    /// Takes a subnet: the one that this worker had, otherwise a free one.
    pub(crate) async fn claim(
        &self,
        mode: NetworkMode,
        earlier: Option<Subnet>,
        proxy: &Supervisor,
    ) -> Result<Subnet, String> {
        let (range, candidates) = self.candidates(mode, earlier).await?;
        let mut why = "this machine has routes to all of them".to_owned();
        for subnet in candidates {
            match proxy.open_gateway(subnet).await {
                Ok(()) => return Ok(subnet),
                Err(error) => why = format!("cannot listen on {}: {error}", subnet.gateway()),
            }
        }
        Err(no_subnet(range, &why))
    }

    /// Takes a free subnet without a proxy, until the sockets are dropped.
    pub(crate) async fn reserve(&self, mode: NetworkMode) -> Result<(Subnet, Sockets), String> {
        let (range, candidates) = self.candidates(mode, None).await?;
        let mut why = "this machine has routes to all of them".to_owned();
        for subnet in candidates {
            match sockets::bind_gateway(subnet) {
                Ok(lock) => return Ok((subnet, lock)),
                Err(error) => why = format!("cannot listen on {}: {error}", subnet.gateway()),
            }
        }
        Err(no_subnet(range, &why))
    }

    /// The range of addresses, and those of its subnets that this worker may take, the best first.
    async fn candidates(
        &self,
        mode: NetworkMode,
        earlier: Option<Subnet>,
    ) -> Result<(Ipv4Net, Vec<Subnet>), String> {
        self.remove_abandoned().await?;
        let (links, routes) = (self.links().await?, self.routes().await?);
        // Broader routes are like default routes: those of a VPN, or ones that the operator knows.
        let (range, prefix_len_min) = match mode {
            NetworkMode::Bridge(range) => (range, range.prefix_len()),
            _ => (DEFAULT_RANGE, 8),
        };
        let own = links.iter().filter(|link| link.ifalias == self.label());
        let mut own = own.filter_map(|link| Subnet::of_bridge(&link.ifname));
        let is_free = |subnet: &Subnet| {
            let mut used = routes.iter().filter_map(Route::destination);
            !used.any(|net| net.prefix_len() >= prefix_len_min && subnet.overlaps(net))
        };
        let candidates: Vec<Subnet> = match own.next() {
            Some(own) => vec![own],
            None => earlier
                .into_iter()
                .chain(Subnet::all(range, self.worker))
                .filter(is_free)
                .collect(),
        };
        Ok((range, candidates))
    }

    /// Removes the bridges that have neither containers nor a running worker or proxy.
    async fn remove_abandoned(&self) -> Result<(), String> {
        for link in self.links().await? {
            if let Some(subnet) = Subnet::of_bridge(&link.ifname)
                && self.is_empty(subnet).await?
                && let Ok(_lock) = sockets::bind_gateway(subnet)
            {
                self.remove_bridge(subnet).await?;
            }
        }
        Ok(())
    }

    async fn is_empty(&self, subnet: Subnet) -> Result<bool, String> {
        Ok(self
            .links()
            .await?
            .iter()
            .all(|link| link.master != subnet.bridge()))
    }

    /// Creates the bridge if it is missing. Returns the MTU of the way out.
    pub(crate) async fn create_bridge(&self, subnet: Subnet) -> Result<u32, String> {
        let (links, routes) = (self.links().await?, self.routes().await?);
        let (bridge, gateway) = (subnet.bridge(), subnet.gateway());
        if links.iter().all(|link| link.ifname != bridge) {
            self.ip(&format!(
                "link add name {bridge} address {} type bridge",
                mac(gateway)
            ))
            .await?;
        }
        self.ip(&format!(
            "link set dev {bridge} alias {} up\naddress replace {gateway}/{SUBNET_PREFIX_LEN} dev {bridge}",
            self.label()
        )).await?;
        let is_way_out = |link: &&Link| {
            routes
                .iter()
                .any(|route| route.dst == "default" && route.dev == link.ifname)
        };
        Ok(links
            .iter()
            .filter(is_way_out)
            .map(|link| link.mtu)
            .fold(MTU_MAX, u32::min))
    }

    /// The bridge goes last: it is how a later run finds the rules.
    pub(crate) async fn remove_bridge(&self, subnet: Subnet) -> Result<(), String> {
        Firewalls::close(self, subnet).await;
        let table = subnet.table();
        let delete =
            |family| format!("add table {family} {table}\ndelete table {family} {table}\n");
        self.nft(&["ip", "bridge"].map(delete).concat()).await?;
        self.remove_link(&subnet.bridge()).await;
        Ok(())
    }

    /// Switches IP forwarding on. If a worker had to do that, at any time, returns the table that
    /// must stay with it. `known` is the last such table; it is restored if it is missing.
    pub(crate) async fn enable_forwarding(
        &self,
        known: Option<String>,
    ) -> Result<Option<String>, String> {
        if self.is_forwarding().await {
            let listed = self.run("nft list table ip seaworthy", "").await.ok();
            match (&listed, &known) {
                // It names an interface that is gone: it is made again below.
                (None, Some(script)) if self.nft(script).await.is_err() => {}
                _ => return Ok(listed.or(known)),
            }
        }
        let mut links = self.links().await?;
        links.retain(|link| {
            [&link.ifname, &link.master]
                .iter()
                .all(|name| Subnet::of_bridge(name).is_none())
        });
        let script = rules::no_routing(&Vec::from_iter(links.iter().map(|link| link.ifindex)));
        self.nft(&script).await?;
        let written = self.on_thread(|| fs::write(FORWARDING, "1")).await;
        written.map_err(|error| format!("cannot write 1 to {FORWARDING}: {error}"))?;
        Ok(Some(script))
    }

    /// Forwards only the packets that come from the bridge. The setting ends with the bridge.
    pub(crate) async fn forward_from(&self, subnet: Subnet) -> Result<(), String> {
        let bridge = subnet.bridge();
        let file = format!("/proc/sys/net/ipv4/conf/{bridge}/forwarding");
        let written = self.on_thread(move || fs::write(file, "1")).await;
        written.map_err(|error| format!("cannot enable IP forwarding on {bridge}: {error}"))
    }

    /// In doubt it exists, and running it reports the error.
    pub(crate) async fn has_program(&self, name: &'static str) -> bool {
        let find = move || Ok(find_program(name).is_some());
        self.on_thread(find).await.unwrap_or(true)
    }

    /// Whether an earlier run of this worker has left its bridge.
    pub(crate) async fn has_bridge(&self) -> bool {
        self.links()
            .await
            .is_ok_and(|links| links.iter().any(|link| link.ifalias == self.label()))
    }

    /// Whether rules, forwarding and the route of the bridge are still there.
    pub(crate) async fn is_intact(&self, subnet: Subnet) -> bool {
        let listed = self
            .run(
                &format!("nft list chain ip {} postrouting", subnet.table()),
                "",
            )
            .await;
        listed.is_ok_and(|text| text.contains("masquerade"))
            && self.is_forwarding().await
            && self.has_route(subnet).await
    }

    /// The route disappears when the bridge goes down or loses its address.
    async fn has_route(&self, subnet: Subnet) -> bool {
        let line = format!("ip -4 route show dev {}", subnet.bridge());
        let listed = self.run(&line, "").await;
        listed.is_ok_and(|routes| !routes.trim().is_empty())
    }

    async fn is_forwarding(&self) -> bool {
        self.read(FORWARDING.into()).await.trim() == "1"
    }

    /// Creates a namespace that is connected to the bridge, and returns its path.
    pub(crate) async fn create_namespace(
        &self,
        task: TaskId,
        address: Ipv4Addr,
        mtu: u32,
    ) -> Result<PathBuf, String> {
        let (name, subnet) = (self.namespace(task), Subnet::of(address));
        let (bridge, gateway, veth, mac) = (
            subnet.bridge(),
            subnet.gateway(),
            veth(address),
            mac(address),
        );
        self.remove_link(&veth).await;
        self.ip(&format!(
            "netns add {name}
link add name {veth} mtu {mtu} type veth peer name eth0 mtu {mtu} address {mac} netns {name}
link set dev {veth} master {bridge} up"
        ))
        .await?;
        let inside = format!(
            "link set dev lo up
address add {address}/{HALF_PREFIX_LEN} dev eth0
link set dev eth0 up
route add default via {gateway}"
        );
        self.run(&format!("ip -netns {name} -batch -"), &inside)
            .await?;
        let nft = format!("ip netns exec {name} nft -f -");
        if let Err(why) = self.run(&nft, &rules::docker_resolver(address)).await {
            tracing::warn!(%task, why, "a container has no name server at 127.0.0.11");
        }
        Ok(Path::new(NAMESPACES).join(name))
    }

    /// Removes the name of the namespace of one task, or of all. A namespace without a name ends
    /// with its last process.
    pub(crate) async fn unname_namespaces(&self, task: Option<TaskId>) {
        let list = || {
            fs::read_dir(NAMESPACES)?
                .map(|entry| Ok(entry?.file_name()))
                .collect()
        };
        let names: Vec<_> = self.on_thread(list).await.unwrap_or_default();
        for name in names {
            let name = name.to_string_lossy();
            if name.starts_with(&self.label())
                && task.is_none_or(|task| name == self.namespace(task))
                && let Err(why) = self.ip(&format!("netns delete {name}")).await
            {
                tracing::warn!(why, "cannot remove a network namespace");
            }
        }
    }

    /// Waits until a link no longer exists, which may be never.
    pub(crate) async fn wait_until_removed(&self, link: &str) {
        while nix::net::if_::if_nametoindex(link).is_ok() {
            self.clock.sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn remove_link(&self, name: &str) {
        // It is usually gone already. If it stays, creating it again reports that.
        self.ip(&format!("link delete dev {name}")).await.ok();
    }

    /// The text of a file; empty if it cannot be read.
    pub(crate) async fn read(&self, file: PathBuf) -> String {
        self.on_thread(|| fs::read_to_string(file))
            .await
            .unwrap_or_default()
    }

    /// Replaces a file that matters only while containers run, and so needs no sync.
    pub(crate) async fn replace(&self, file: PathBuf, text: String) -> io::Result<()> {
        let new = file.with_extension("tmp");
        self.on_thread(move || fs::write(&new, text).and_then(|()| fs::rename(new, file)))
            .await
    }

    pub(crate) async fn nft(&self, script: &str) -> Result<(), String> {
        self.run("nft -f -", script).await.map(drop)
    }

    fn label(&self) -> String {
        format!("seaworthy-{:016x}", self.worker)
    }

    pub(crate) fn namespace(&self, task: TaskId) -> String {
        format!("{}-{task}", self.label())
    }

    pub(crate) async fn on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.io_thread.run(work).await.map_err(io::Error::other)?
    }

    async fn links(&self) -> Result<Vec<Link>, String> {
        self.json("ip -json link show").await
    }

    async fn routes(&self) -> Result<Vec<Route>, String> {
        self.json("ip -json -4 route show table all").await
    }

    async fn ip(&self, script: &str) -> Result<(), String> {
        self.run("ip -batch -", script).await.map(drop)
    }

    pub(crate) async fn json<T: DeserializeOwned>(&self, line: &str) -> Result<T, String> {
        let parsed = serde_json::from_str(&self.run(line, "").await?);
        parsed.map_err(|error| format!("cannot read the output of `{line}`: {error}"))
    }

    /// Runs a command with `input`, and returns its output.
    pub(crate) async fn run(&self, line: &str, input: &str) -> Result<String, String> {
        self.run_with(line, &[], input).await
    }

    /// As [`Host::run`], with further arguments that may contain spaces.
    pub(crate) async fn run_with(
        &self,
        line: &str,
        extra: &[String],
        input: &str,
    ) -> Result<String, String> {
        let (program, arguments) = line.split_once(' ').unwrap_or((line, ""));
        // To search another `PATH`, std would fork the whole worker instead of using `posix_spawn`.
        let path = find_program(program).unwrap_or_else(|| program.into());
        let mut command = tokio::process::Command::new(path);
        // Its own process group: Ctrl-C is for the worker, which then cleans up.
        command
            .args(arguments.split(' '))
            .args(extra)
            .env_clear()
            .env("PATH", PATH)
            .process_group(0)
            .kill_on_drop(true);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let running = async {
            let mut child = command.spawn()?;
            let mut group = ProcessGroup::of(&child);
            if let Some(mut stdin) = child.stdin.take() {
                // A command that ends early says why.
                stdin.write_all(format!("{input}\n").as_bytes()).await.ok();
            }
            let output = child.wait_with_output().await;
            group.0 = None;
            output
        };
        let output = self.clock.timeout(COMMAND_MAX, running).await;
        let output = output.unwrap_or_else(|elapsed| Err(io::Error::other(elapsed)));
        let output = output.map_err(|error| format!("cannot run {program}: {error}"))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        let stderr: Vec<&str> = stderr.lines().take(2).map(str::trim).collect();
        Err(format!("{program} failed: {}", stderr.join("; ")))
    }
}

/// Kills the children of an abandoned command. Those of a hook could later steal an address.
struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    fn of(leader: &tokio::process::Child) -> Self {
        ProcessGroup(leader.id().and_then(|id| Pid::from_raw(id.cast_signed())))
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            kill_process_group(group, Signal::KILL).ok(); // All of them may have ended.
        }
    }
}

pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    let mut paths = PATH.split(':').map(|dir| Path::new(dir).join(name));
    paths.find(|path| path.exists())
}

fn no_subnet(range: Ipv4Net, why: &str) -> String {
    format!(
        "no /{SUBNET_PREFIX_LEN} subnet of {range} is free ({why}): choose other addresses with `worker start --container-network`"
    )
}
