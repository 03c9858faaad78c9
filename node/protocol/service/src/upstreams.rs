//! The services that a task without an image calls. It gets an address for each of them in a
//! variable, which needs no name server and no privileges.

use crate::{Spec, check};
use std::collections::BTreeSet;

/// An entry of [`Spec::upstreams`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Upstream<'a> {
    /// `db`, or `2.db` for one slot.
    pub name: &'a str,
    pub port: u16,
}

impl<'a> Upstream<'a> {
    /// Parses `NAME:PORT`.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (name, port) = text.split_once(':')?;
        let (_, service) = slot_and_service(name)?;
        check::name("", &service.replace('_', "-")).ok()?;
        let port = port.parse().ok().filter(|port| *port > 0)?;
        Some(Upstream { name, port })
    }

    /// The environment variable with its address.
    pub fn variable(self) -> String {
        let name = self.name.to_ascii_uppercase().replace(['-', '.'], "_");
        format!("SEAWORTHY_ADDRESS_{name}_{}", self.port)
    }
}

/// Splits the host name `SERVICE` or `SLOT.SERVICE`.
pub fn slot_and_service(name: &str) -> Option<(Option<u64>, &str)> {
    match name.split_once('.') {
        None => Some((None, name)),
        Some((slot, _)) if slot.starts_with(['0', '+']) => None,
        Some((slot, service)) => Some((Some(slot.parse().ok()?), service)),
    }
}

impl Spec {
    pub(crate) fn check_upstreams(&self, faults: &mut Vec<String>) {
        check::not_too_many("upstreams", self.upstreams.len(), faults);
        if self.image.is_some() && !self.upstreams.is_empty() {
            faults.push(
                "`upstreams` is for tasks without an image: remove it, a container reaches services by their names".to_owned(),
            );
        }
        if self.image.is_some() && self.cluster_dns {
            faults.push(
                "`cluster_dns` is for tasks without an image: remove it, a container always resolves the names of services".to_owned(),
            );
        }
        let mut variables = BTreeSet::new();
        for text in &self.upstreams {
            match Upstream::parse(text).map(Upstream::variable) {
                None => faults.push(format!(
                    "`upstreams` has {text:?}: use SERVICE:PORT or SLOT.SERVICE:PORT, such as db:5432"
                )),
                Some(name) if !variables.insert(name.clone()) => faults.push(format!(
                    "`upstreams` has two entries for the variable {name}: remove one"
                )),
                Some(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upstream_names_a_service_or_a_slot_with_a_port() {
        let variable = Upstream::parse("2.my-db:5432").unwrap().variable();
        assert_eq!(variable, "SEAWORTHY_ADDRESS_2_MY_DB_5432");
        for bad in ["db", "db:0", ":1", "db.2:1", "0.db:1", "1.2.db:1"] {
            assert_eq!(Upstream::parse(bad), None, "{bad}");
        }
    }
}
