//! Which operations of each protocol a sweep has exercised. Pure.

use sim::run::report::Report;
use std::collections::BTreeMap;
use std::fmt;
use workloads::reporter::Protocol;

pub struct Table {
    pub protocol: Protocol,
    pub operations: Vec<&'static str>,
    /// Operations that are never generated, with the reason.
    pub excused: &'static [(&'static str, &'static str)],
}

pub fn tables() -> Vec<Table> {
    vec![
        Table {
            protocol: Protocol::Http,
            operations: workloads::api::http_operations(),
            excused: workloads::api::HTTP_EXCUSED,
        },
        Table {
            protocol: Protocol::Etcd,
            operations: Vec::from_iter(workloads::keys::etcd_methods()),
            excused: workloads::keys::ETCD_EXCUSED,
        },
        Table {
            protocol: Protocol::Kafka,
            operations: Vec::from_iter(workloads::streams::kafka_requests()),
            excused: workloads::streams::KAFKA_EXCUSED,
        },
    ]
}

/// The union of [`Report::exercised`].
#[derive(Default)]
pub(super) struct Operations(BTreeMap<String, bool>);

impl Operations {
    pub(super) fn add(&mut self, report: &Report) {
        for (operation, has_succeeded) in &report.exercised {
            *self.0.entry(operation.clone()).or_default() |= has_succeeded;
        }
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for Table {
            protocol,
            operations,
            excused,
        } in tables()
        {
            for (name, reason) in excused {
                if !operations.iter().any(|known| known == name) || reason.is_empty() {
                    problems.push(format!(
                        "the excuse for {protocol:?} {name} names no operation, or no reason"
                    ));
                }
            }
            for name in operations {
                if self.has_succeeded(protocol, name).is_none()
                    && !excused.iter().any(|excuse| excuse.0 == name)
                {
                    problems.push(format!(
                        "neither exercised nor excused: {protocol:?} {name}"
                    ));
                }
            }
        }
        problems
    }

    /// None if it was not exercised.
    fn has_succeeded(&self, protocol: Protocol, name: &str) -> Option<bool> {
        self.0.get(&format!("{protocol:?} {name}")).copied()
    }
}

impl fmt::Display for Operations {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Table {
            protocol,
            operations,
            excused,
        } in tables()
        {
            let results = operations
                .iter()
                .filter_map(|name| self.has_succeeded(protocol, name));
            let (exercised, all) = (results.clone().count(), operations.len());
            writeln!(
                out,
                "{protocol:?} operations: {exercised} of {all} exercised ({} %), {} succeeded, {} excused",
                100 * exercised / all,
                results.filter(|has_succeeded| *has_succeeded).count(),
                excused.len(),
            )?;
        }
        Ok(())
    }
}
