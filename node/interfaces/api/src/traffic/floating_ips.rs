//! The routes and health conditions of floating IPs.

use crate::server::request::{ApiRequest, invalid};
use api_types::conditions::{ConditionKind, HealthCondition};
use api_types::floating_ips::{
    FloatingIpInfo, FloatingIpList, FloatingIpRequest, FloatingIpState as State,
};
use api_types::header::WriteHeader;
use api_types::params::FLOATING_IP;
use base::error::{Code, Error};
use fleet::{Command, Fleet};
use scheduler::model::Status;
use std::net::{IpAddr, SocketAddr};
use worker_protocol::floating_ip::{
    AddressStatus, FloatingIp, FloatingIpPhase as Phase, key_of_name,
};

pub(crate) async fn add(call: ApiRequest, body: FloatingIpRequest) -> Result<WriteHeader, Error> {
    let (address, dns_name) = address_and_name(&call)?;
    let hook = body.hook;
    if dns_name.is_some() && hook.is_none() {
        let hint = "use the hook cloudflare or rfc2136, or one of your own";
        return Err(invalid("a DNS name needs a hook that updates its record").hint(hint));
    }
    if let Some(name) = &hook {
        service::check::name("the hook's name", name).map_err(invalid)?;
    }
    let is_same = |own: &str| {
        own.parse::<SocketAddr>()
            .is_ok_and(|own| own.ip() == address)
    };
    for status in call.api.handle.status().members {
        if is_same(&status.member.peer) || is_same(&status.member.http) {
            let message = format!("{address} is the address of {}", status.member.name);
            return Err(Error::new(Code::Conflict, message).hint("choose an unused one"));
        }
    }
    call.commit(Command::FloatingIpAdd {
        address,
        hook,
        dns_name,
    })
    .await
}

pub(crate) async fn list(call: ApiRequest) -> Result<FloatingIpList, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let all = cluster.fleet.floating_ips.values();
    let floating_ips = all.map(|ip| info(&cluster.fleet, ip)).collect();
    Ok(FloatingIpList {
        floating_ips,
        fresh,
    })
}

pub(crate) async fn remove(call: ApiRequest) -> Result<WriteHeader, Error> {
    let (address, dns_name) = address_and_name(&call)?;
    let removed = call.commit(Command::FloatingIpRemove { address }).await;
    removed.map_err(|error| match dns_name {
        // The state machine knows only the key of a name.
        Some(name) if error.code == Code::NotFound => {
            Error::new(Code::NotFound, format!("there is no floating IP {name}"))
                .hint("list them with `floating-ip ls`")
        }
        _ => error,
    })
}

pub(crate) fn conditions(fleet: &Fleet) -> Vec<HealthCondition> {
    let condition = |ip: &FloatingIp| {
        let info = info(fleet, ip);
        let (kind, problem) = match info.state {
            State::Down => (ConditionKind::FloatingIpDown, info.problem?),
            State::Pending if ip.phase == Phase::Failover => (
                ConditionKind::FloatingIpDown,
                format!("{} has not taken it yet", info.holder?),
            ),
            State::Disabled if !fleet.view.is_suspended => {
                (ConditionKind::FloatingIpDegraded, info.problem?)
            }
            State::Up if ip.is_reached == Some(false) => (
                ConditionKind::FloatingIpDegraded,
                "the only other running machine does not reach it: check the public links of both"
                    .to_owned(),
            ),
            State::Up if info.candidates.len() == 1 && !info.unable.is_empty() => (
                ConditionKind::FloatingIpDegraded,
                format!("only {} can hold it", info.candidates[0]),
            ),
            _ => return None,
        };
        let address = ip.host();
        Some(kind.of(&address, format!("floating IP {address}: {problem}")))
    };
    fleet.floating_ips.values().filter_map(condition).collect()
}

/// The address that identifies the floating IP of a request, and its DNS name if it is one.
fn address_and_name(call: &ApiRequest) -> Result<(IpAddr, Option<String>), Error> {
    let text = call.required(&FLOATING_IP).to_ascii_lowercase();
    let name = text.strip_suffix('.').unwrap_or(&text);
    if is_dns_name(name) {
        return Ok((key_of_name(name), Some(name.to_owned())));
    }

    let is_unicast = |address: &IpAddr| match address {
        IpAddr::V4(ip) => matches!(ip.octets()[0], 1..=126 | 128..=223) && !ip.is_link_local(),
        IpAddr::V6(ip) => matches!(ip.octets()[0], 0x20..=0x3f | 0xfc | 0xfd),
    };
    let address = text.parse().ok().filter(is_unicast).ok_or_else(|| {
        invalid("a floating IP must be a routable unicast address, or a full DNS name")
            .hint("use an unused address of the machines' subnet, such as 192.168.1.100")
    })?;
    Ok((address, None))
}

/// The last label begins with a letter, so a mistyped address is not a name.
fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && label
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || it == '-')
    };
    let (_, top_level) = name.rsplit_once('.').unwrap_or_default();

    name.len() <= 253
        && name.split('.').all(is_label)
        && top_level.starts_with(|it: char| it.is_ascii_alphabetic())
}

fn info(fleet: &Fleet, ip: &FloatingIp) -> FloatingIpInfo {
    let (state, problem) = state(fleet, ip);
    let candidates = ip.candidates().filter(|id| fleet.is_fit_to_hold(ip, *id));
    let unable = ip.workers.iter().filter_map(|(id, status)| match status {
        AddressStatus::Unable(why) => Some((fleet.view.worker_name(*id), why.clone())),
        _ => {
            let fitness = &fleet.view.workers.get(id)?.fitness;
            let fault = fitness.public.or(fitness.tasks);
            let fault = fault.filter(|_| !fitness.serves_clients())?;
            Some((fleet.view.worker_name(*id), fault.to_string()))
        }
    });
    let holder = ip.holder.filter(|_| problem.is_none());
    FloatingIpInfo {
        address: ip.host(),
        hook: ip.hook.clone(),
        state,
        holder: holder.map(|id| fleet.view.worker_name(id)),
        candidates: candidates.map(|id| fleet.view.worker_name(id)).collect(),
        unable: unable.collect(),
        problem: problem.map(str::to_owned),
        is_reached: ip
            .is_reached
            .filter(|is_reached| !is_reached || state == State::Up),
    }
}

fn state(fleet: &Fleet, ip: &FloatingIp) -> (State, Option<&'static str>) {
    let holder = ip.holder.filter(|id| fleet.can_hold(ip, *id));
    let mut workers = fleet.view.workers.values();
    let awaits_reports = workers
        .any(|worker| worker.status == Status::Ready && !ip.workers.contains_key(&worker.id));
    // A single prober may be at fault itself.
    let running = fleet.view.workers.values().filter(|it| !it.is_gone());
    let is_unreached = ip.is_reached == Some(false) && running.count() > 2;
    match (ip.phase, holder.and_then(|id| ip.workers.get(&id))) {
        (Phase::Restored, _) => (
            State::Disabled,
            Some("it comes from a backup; add it again once the original cluster is gone"),
        ),
        _ if fleet.view.is_suspended => (State::Disabled, Some("this site is not the primary")),
        (Phase::Refused, _) | (_, Some(AddressStatus::InUse)) => {
            (State::Down, Some("another host uses it"))
        }
        (_, Some(_)) if is_unreached && ip.dns_name.is_some() => (
            State::Down,
            Some(
                "the name does not lead to its holder: wait for its TTL, and check the hook's log",
            ),
        ),
        (_, Some(_)) if is_unreached => (
            State::Down,
            Some("probes do not reach its holder: check its route, and the hook's log"),
        ),
        (Phase::Active, Some(AddressStatus::Holding)) => (State::Up, None),
        (Phase::New, None) if awaits_reports => (State::Pending, None),
        (_, None) => (State::Down, Some("no machine can hold it")),
        (_, Some(_)) => (State::Pending, None),
    }
}
