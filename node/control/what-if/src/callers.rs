//! Which services call which: as proxies have seen it, and as specifications suggest.
//!
//! Proxies see only declared ports, and a Compose file seldom declares that of its database. So
//! addresses in variables and commands count too. No verdict depends on this guess.

use crate::Input;
use base::types::ServiceId;
use scheduler::ClusterView;
use service::Spec;
use service::upstreams::slot_and_service;
use std::collections::{BTreeMap, BTreeSet};

/// Most callers that are listed for a service.
const CALLERS_MAX: usize = 20;

pub(crate) struct Callers<'a> {
    view: &'a ClusterView,
    direct: BTreeMap<ServiceId, BTreeSet<ServiceId>>,
}

impl<'a> Callers<'a> {
    pub(crate) fn new(input: &'a Input) -> Self {
        let view = &input.state.fleet.view;
        let declared = view.services.values().flat_map(|caller| {
            let spec = &caller.current.spec;
            hosts(spec).filter_map(move |host| Some((caller.id, resolve(view, spec, host)?)))
        });
        let mut direct: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (caller, called) in declared.chain(input.calls.iter().copied()) {
            let callers = direct.entry(called).or_default();
            if callers.len() <= CALLERS_MAX {
                callers.insert(caller);
            }
        }
        Callers { view, direct }
    }

    /// The names of those that call `service`, then of their callers, and so on.
    pub(crate) fn of(&self, service: ServiceId) -> Vec<String> {
        let (mut found, mut next) = (vec![service], 0);
        while let Some(&called) = found.get(next) {
            for caller in self.direct.get(&called).into_iter().flatten() {
                if found.len() <= CALLERS_MAX && !found.contains(caller) {
                    found.push(*caller);
                }
            }
            next += 1;
        }
        let services = found[1..]
            .iter()
            .filter_map(|id| self.view.services.get(id));
        services
            .map(|service| service.current.spec.name.clone())
            .collect()
    }
}

fn resolve(view: &ClusterView, caller: &Spec, host: &str) -> Option<ServiceId> {
    let name = slot_and_service(host)?.1.replace('_', "-");
    let in_stack = caller
        .stack
        .as_ref()
        .and_then(|stack| view.services.named(&format!("{stack}-{name}")));
    Some(in_stack.or_else(|| view.services.named(&name))?.id)
}

/// The hosts in `db:5432`, `postgres://user@db/shop` and `DB_HOST=db`.
fn hosts(spec: &Spec) -> impl Iterator<Item = &str> {
    let texts = spec
        .upstreams
        .iter()
        .chain(spec.env.values())
        .chain(&spec.command);
    let words = texts.flat_map(|text| text.split([' ', ',', ';', '=', '"', '\'']));
    let addresses = words.filter_map(|word| match word.split_once("://") {
        Some((_, rest)) => rest
            .split(['/', '?'])
            .next()?
            .rsplit('@')
            .next()?
            .split(':')
            .next(),
        None => word
            .split_once(':')
            .filter(|(_, port)| port.parse::<u16>().is_ok())
            .map(|(host, _)| host),
    });
    let named = spec
        .env
        .iter()
        .filter(|(key, _)| key.to_ascii_uppercase().contains("HOST"));
    addresses.chain(named.map(|(_, value)| value.as_str()))
}
