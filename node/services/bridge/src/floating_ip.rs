//! Floating IPs on Linux.
//!
//! An address is added with a full-length prefix, and as deprecated. So the kernel never chooses it
//! as a source address, and a worker can tell it from one that the operator has configured.

use crate::handover_rules as rules;
use crate::hooks::Hook;
use crate::host::Host;
use crate::neighbours::{Interfaces, Link};
use crate::supervisor::Supervisor;
use base::sync::lock;
use ipnet::IpNet;
use rt::Clock;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Mutex;
use std::time::Duration;
use worker::floating_ip::{Addresses, LIFETIME, Nat, Outcome};
use worker_protocol::floating_ip::{FloatingIp, FloatingIpPhase};

/// An address for documents (RFC 5737), to which only the default route leads.
const ELSEWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1));
const PROBES: usize = 5;
const PROBE_WAIT: Duration = Duration::from_millis(90);

pub(crate) struct KernelAddresses {
    pub(crate) clock: Clock,
    pub(crate) host: Host,
    pub(crate) proxy: Supervisor,
    pub(crate) nat: Nat,
    /// By this process.
    pub(crate) added: Mutex<BTreeSet<IpAddr>>,
    /// Those that this process has paused, and perhaps hidden.
    pub(crate) leaving: Mutex<BTreeSet<IpAddr>>,
}

impl KernelAddresses {
    /// Whether a worker has added `address`, which this machine has.
    async fn is_floating(&self, address: IpAddr) -> Result<bool, String> {
        if lock(&self.added).contains(&address) {
            return Ok(true);
        }
        let line = format!("ip -oneline address show to {address} deprecated");
        let listed = self.host.run(&line, "").await?;
        Ok(listed.contains(&IpNet::from(address).to_string()))
    }

    async fn responder(&self, link: &Link) -> Result<Option<[u8; 6]>, String> {
        let socket = link.open().map_err(cannot_send)?;
        for _ in 0..PROBES {
            link.probe(&socket).map_err(cannot_send)?;
            self.clock.sleep(PROBE_WAIT).await;
            if let Some(mac) = link.responder(&socket) {
                return Ok(Some(mac));
            }
        }
        Ok(None)
    }

    async fn remove_rules(&self, address: IpAddr) {
        lock(&self.leaving).remove(&address);
        for family in rules::FAMILIES {
            let script = format!("delete {}", rules::name(family, address));
            self.host.nft(&script).await.ok(); // It exists only after a planned move.
        }
    }

    /// Whether the operator has configured `address` on this machine.
    async fn is_configured(&self, address: IpAddr) -> Result<bool, String> {
        let is_present = Interfaces::read()?.owner(address).is_some();
        Ok(is_present && !self.is_floating(address).await?)
    }

    /// The address to which a hook points a DNS name.
    fn public_address(&self, ip: &FloatingIp) -> Result<IpAddr, String> {
        let own = self.own_address(ip).ok_or("it has no default route")?;
        Ok(self.nat.outside(own))
    }

    fn hook_arguments(&self, ip: &FloatingIp) -> Result<Vec<String>, String> {
        let mut arguments = vec![ip.host()];
        if ip.dns_name.is_some() {
            arguments.push(self.public_address(ip)?.to_string());
        }
        Ok(arguments)
    }
}

impl Addresses for KernelAddresses {
    fn check<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()> {
        Box::pin(async move {
            if !rustix::process::geteuid().is_root() {
                return Err("its worker does not run as root".to_owned());
            }
            let served = match ip.dns_name {
                Some(_) => self.public_address(ip)?,
                None => ip.address,
            };
            self.proxy.check_serves(served)?;
            match &ip.hook {
                Some(name) => drop(Hook::find(&self.host, name, ip).await?),
                None => drop(link(ip.address)?),
            }
            // With a hook there is no probe, because a cloud responds for every address.
            if ip.hook.is_some() && ip.phase == FloatingIpPhase::New {
                let version = if ip.address.is_ipv4() { 4 } else { 6 };
                let line = format!("ip -{version} route show via {}", ip.address);
                if !self.host.run(&line, "").await?.trim().is_empty() {
                    return Err("the address is that of its router".to_owned());
                }
            }
            // Some providers tell their users to configure a floating IP on all servers.
            let is_secondary = ip.hook.is_some() && self.own_address(ip) != Some(ip.address);
            if !is_secondary && self.is_configured(ip.address).await? {
                return Err("the address is part of its own network configuration".to_owned());
            }
            Ok(())
        })
    }

    fn verify_hook<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()> {
        Box::pin(async move {
            let Some(name) = &ip.hook else { return Ok(()) };
            let arguments = self.hook_arguments(ip)?;
            let hook = Hook::find(&self.host, name, ip).await?;
            hook.verify(&self.host, &arguments).await.map_err(|why| {
                tracing::warn!("the hook {name} would fail: {why}");
                format!("the hook {name} would fail with its settings: see the worker's log")
            })
        })
    }

    fn own_address(&self, ip: &FloatingIp) -> Option<IpAddr> {
        // The holder routes the address itself to its loopback interface, so this asks for the
        // route to its neighbour. That may be a floating IP, too.
        let neighbour = match ip.address {
            _ if ip.dns_name.is_some() => ELSEWHERE,
            IpAddr::V4(address) => IpAddr::V4((address.to_bits() ^ 1).into()),
            IpAddr::V6(address) => IpAddr::V6((address.to_bits() ^ 1).into()),
        };
        let own = match &ip.hook {
            Some(_) => rt::real::source_address(neighbour)?,
            None => link(ip.address).ok()?.own_address,
        };
        (!lock(&self.added).contains(&own)).then_some(own)
    }

    fn probe<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, bool> {
        Box::pin(async move {
            let link = link(ip.address)?;
            Ok(self.responder(&link).await?.is_some())
        })
    }

    fn add<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()> {
        Box::pin(async move {
            if ip.dns_name.is_some() {
                return Ok(());
            }
            let is_back = lock(&self.leaving).contains(&ip.address);
            if is_back {
                self.remove_rules(ip.address).await;
            }
            let device = match ip.hook {
                Some(_) if self.is_configured(ip.address).await? => return Ok(()),
                Some(_) => "lo".to_owned(),
                None => link(ip.address)?.name,
            };
            // Duplicate address detection would fail during a handover.
            let flags = if ip.address.is_ipv6() {
                " nodad noprefixroute"
            } else {
                ""
            };
            let (net, seconds) = (IpNet::from(ip.address), LIFETIME.as_secs());
            let line = format!(
                "ip address replace {net} dev {device} valid_lft {seconds} preferred_lft 0{flags}"
            );
            self.host.run(&line, "").await?;
            lock(&self.added).insert(ip.address);
            Ok(())
        })
    }

    fn announce<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()> {
        Box::pin(async move {
            if let Some(name) = &ip.hook {
                let arguments = self.hook_arguments(ip)?;
                let hook = Hook::find(&self.host, name, ip).await?;
                // Its output may contain credentials, so it stays on this machine.
                return hook.run(&self.host, &arguments).await.map_err(|why| {
                    tracing::warn!("the hook {name} has failed: {why}");
                    format!("the hook {name} has failed: see the worker's log")
                });
            }
            let link = link(ip.address)?;
            // Closing a packet socket blocks for some milliseconds.
            let sending = self.host.on_thread(move || link.announce(&link.open()?));
            sending.await.map_err(cannot_send)
        })
    }

    fn pause<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()> {
        Box::pin(async move {
            // Clients keep the old address of a name for a while, and it keeps working.
            if ip.dns_name.is_some() {
                return Ok(());
            }
            lock(&self.leaving).insert(ip.address);
            self.host.nft(&rules::pause(ip.address)).await
        })
    }

    fn forward<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()> {
        Box::pin(async move {
            let link = link(ip.address)?;
            let previous = self
                .responder(&link)
                .await?
                .ok_or("the previous holder does not respond")?;
            let script = rules::forward(ip.address, &link.name, link.mac(), previous);
            self.host.nft(&script).await
        })
    }

    fn drain<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, bool> {
        Box::pin(async move {
            if let Err(why) = self.host.nft(&rules::hide(ip.address)).await {
                // Two visible holders would break new connections, too.
                tracing::warn!(%why, "cannot drain a floating IP");
                return Ok(false);
            }
            let line = format!(
                "ss -Htn state connected exclude time-wait src [{}]",
                ip.address
            );
            Ok(!self.host.run(&line, "").await?.trim().is_empty())
        })
    }

    fn remove<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()> {
        Box::pin(async move {
            let device = Interfaces::read()?.owner(ip.address).map(str::to_owned);
            if let Some(device) = device
                && self.is_floating(ip.address).await?
            {
                let line = format!("ip address delete {} dev {device}", IpNet::from(ip.address));
                self.host.run(&line, "").await?;
                self.remove_rules(ip.address).await;
            }
            lock(&self.added).remove(&ip.address);
            Ok(())
        })
    }
}

fn link(address: IpAddr) -> Result<Link, String> {
    let found = Interfaces::read()?.link(address);
    found.ok_or_else(|| {
        "the address is not on any of its subnets, or that interface has no link".to_owned()
    })
}

fn cannot_send(error: io::Error) -> String {
    format!("cannot send on its subnet, which needs CAP_NET_RAW: {error}")
}
