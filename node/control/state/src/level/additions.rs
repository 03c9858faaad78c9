//! The one list of the commands and fields that need more than the lowest feature level.

use crate::ClusterCommand::{self, Fleet, Topics};
use crate::ControlCommand;
use crate::cluster::{BackupChange, SiteChange};
use crate::command::{Command, Op};
use crate::site::{SiteCommand, SiteStep};
use base::feature_level::V0_3;
use cluster_types::storage::ReplicaReport;
use fleet::Command as FleetCommand;
use service::Spec;
use topics::Command::BrokerUpdate;

/// Every command, field and enum variant that the log can contain only above
/// [`base::feature_level::MIN`]. What is only inside such an addition needs no row of its own.
///
/// `cargo test -p ci` fails for one that is missing, and prints its name.
pub const ADDITIONS: &[Addition] = &[
    Addition {
        name: "state Command::next_level",
        level: V0_3,
        usage: Usage::Entry(|command| command.next_level),
    },
    Addition {
        name: "state Command::grants",
        level: V0_3,
        usage: Usage::Entry(|command| !command.grants.is_empty()),
    },
    Addition {
        name: "state Command::limits",
        level: V0_3,
        usage: Usage::Entry(|command| !command.limits.is_empty()),
    },
    Addition {
        name: "state Command::fence",
        level: V0_3,
        usage: Usage::Entry(|command| command.fence != 0),
    },
    Addition {
        name: "state Op::CompactNamespace",
        level: V0_3,
        usage: Usage::Entry(|command| matches!(command.op, Some(Op::CompactNamespace(_)))),
    },
    Addition {
        name: "topics BrokerDetails::stack_bytes",
        level: V0_3,
        usage: Usage::Cluster(
            |command| matches!(command, Topics(BrokerUpdate { details, .. }) if !details.stack_bytes.is_empty()),
        ),
    },
    Addition {
        name: "topics BrokerDetails::full_stacks",
        level: V0_3,
        usage: Usage::Cluster(
            |command| matches!(command, Topics(BrokerUpdate { details, .. }) if !details.full_stacks.is_empty()),
        ),
    },
    Addition {
        name: "topics BrokerDetails::memory_bytes",
        level: V0_3,
        usage: Usage::Cluster(
            |command| matches!(command, Topics(BrokerUpdate { details, .. }) if details.memory_bytes.is_some()),
        ),
    },
    Addition {
        name: "service Spec::builtin_settings",
        level: V0_3,
        usage: Usage::Spec(|spec| !spec.builtin_settings.is_default()),
    },
    Addition {
        name: "fleet Command::ClockOffset",
        level: V0_3,
        usage: Usage::Cluster(|command| matches!(command, Fleet(FleetCommand::ClockOffset { .. }))),
    },
    Addition {
        name: "fleet Command::FloatingIpAdd::dns_name",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            matches!(
                command,
                Fleet(FleetCommand::FloatingIpAdd {
                    dns_name: Some(_),
                    ..
                })
            )
        }),
    },
    Addition {
        name: "fleet Command::VolumePatch",
        level: V0_3,
        usage: Usage::Cluster(|command| matches!(command, Fleet(FleetCommand::VolumePatch { .. }))),
    },
    Addition {
        name: "fleet Command::VolumeCheck",
        level: V0_3,
        usage: Usage::Cluster(|command| matches!(command, Fleet(FleetCommand::VolumeCheck { .. }))),
    },
    Addition {
        name: "fleet Command::VolumeChecked",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            matches!(command, Fleet(FleetCommand::VolumeChecked { .. }))
        }),
    },
    Addition {
        name: "cluster-types ReplicaReport::diverged_from",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            replica_reports(command).any(|replica| replica.diverged_from.is_some())
        }),
    },
    Addition {
        name: "cluster-types ReplicaReport::has_file_system_errors",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            replica_reports(command).any(|replica| replica.has_file_system_errors)
        }),
    },
    Addition {
        name: "fleet Command::VolumeImport::image_bytes",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            matches!(
                command,
                Fleet(FleetCommand::VolumeImport {
                    image_bytes: Some(_),
                    ..
                })
            )
        }),
    },
    Addition {
        name: "fleet Command::ProbeResults",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            matches!(command, Fleet(FleetCommand::ProbeResults { .. }))
        }),
    },
    Addition {
        name: "fleet Command::QuotaSet",
        level: V0_3,
        usage: Usage::Cluster(|command| matches!(command, Fleet(FleetCommand::QuotaSet { .. }))),
    },
    Addition {
        name: "service Spec::stopped",
        level: V0_3,
        usage: Usage::Spec(|spec| spec.stopped),
    },
    Addition {
        name: "service Spec::serve_unhealthy",
        level: V0_3,
        usage: Usage::Spec(|spec| spec.serve_unhealthy),
    },
    Addition {
        name: "service Spec::one_off",
        level: V0_3,
        usage: Usage::Spec(|spec| spec.one_off.is_some()),
    },
    Addition {
        name: "service Spec::schedule with a time zone",
        level: V0_3,
        usage: Usage::Spec(|spec| spec.time_zone().is_some()),
    },
    Addition {
        name: "fleet Command::ServiceRun",
        level: V0_3,
        usage: Usage::Cluster(|command| matches!(command, Fleet(FleetCommand::ServiceRun { .. }))),
    },
    Addition {
        name: "scheduler Change::EndRun",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            let is_end = |change| matches!(change, &scheduler::Change::EndRun { .. });
            matches!(command, Fleet(FleetCommand::Plan { changes, .. }) if changes.iter().any(is_end))
        }),
    },
    Addition {
        name: "fleet Command::ReleaseSubmit",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            matches!(command, Fleet(FleetCommand::ReleaseSubmit { .. }))
        }),
    },
    Addition {
        name: "fleet Command::ReleaseStep",
        level: V0_3,
        usage: Usage::Cluster(|command| matches!(command, Fleet(FleetCommand::ReleaseStep { .. }))),
    },
    Addition {
        name: "fleet Command::StackControl",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            matches!(command, Fleet(FleetCommand::StackControl { .. }))
        }),
    },
    Addition {
        name: "fleet Command::StackRemove",
        level: V0_3,
        usage: Usage::Cluster(|command| matches!(command, Fleet(FleetCommand::StackRemove { .. }))),
    },
    Addition {
        name: "fleet Command::StackRecovery",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            matches!(command, Fleet(FleetCommand::StackRecovery { .. }))
        }),
    },
    Addition {
        name: "fleet Command::VolumeSeed",
        level: V0_3,
        usage: Usage::Cluster(|command| matches!(command, Fleet(FleetCommand::VolumeSeed { .. }))),
    },
    Addition {
        name: "worker-protocol WorkerReports::unsaved",
        level: V0_3,
        usage: Usage::Cluster(|command| match command {
            Fleet(FleetCommand::WorkerReports { batch }) => {
                batch.iter().any(|reports| !reports.unsaved.is_empty())
            }
            _ => false,
        }),
    },
    Addition {
        name: "state BackupChange::AddStorageKey",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            matches!(
                backup_change(command),
                Some(BackupChange::AddStorageKey { .. })
            )
        }),
    },
    Addition {
        name: "state BackupChange::CopyPrimaryKeys",
        level: V0_3,
        usage: Usage::Cluster(|command| {
            matches!(
                backup_change(command),
                Some(BackupChange::CopyPrimaryKeys { .. })
            )
        }),
    },
    Addition {
        name: "cluster-types BackupSchedule::retention",
        level: V0_3,
        usage: Usage::Cluster(|command| match backup_change(command) {
            Some(BackupChange::Set { schedule, .. }) => schedule.retention.is_some(),
            _ => false,
        }),
    },
    Addition {
        name: "cluster-types BackupSchedule::point_interval_ms",
        level: V0_3,
        usage: Usage::Cluster(|command| match backup_change(command) {
            Some(BackupChange::Set { schedule, .. }) => schedule.point_interval_ms.is_some(),
            _ => false,
        }),
    },
    Addition {
        name: "cluster-types BackupReport::not_pruned",
        level: V0_3,
        usage: Usage::Cluster(|command| match backup_change(command) {
            Some(BackupChange::End { report, .. }) => report.not_pruned.is_some(),
            _ => false,
        }),
    },
];

fn backup_change(command: &ClusterCommand) -> Option<&BackupChange> {
    match command {
        ClusterCommand::Control(ControlCommand::Backup { change }) => Some(change),
        _ => None,
    }
}

fn replica_reports(command: &ClusterCommand) -> impl Iterator<Item = &ReplicaReport> {
    let batch = match command {
        Fleet(FleetCommand::WorkerReports { batch }) => &batch[..],
        _ => &[],
    };
    let storage = batch.iter().filter_map(|reports| reports.storage.as_ref());
    storage.flat_map(|report| &report.replicas)
}

/// A command, field or enum variant that an older version cannot apply.
pub struct Addition {
    /// The crate, the type and the member, such as `service Container::dns`.
    pub name: &'static str,
    /// The lowest feature level that allows it.
    pub level: u32,
    pub usage: Usage,
}

/// Tells whether a log entry uses an addition. A field with its default value is not used.
pub enum Usage {
    /// For [`Command`] and its protobuf messages, such as those for keys.
    Entry(fn(&Command) -> bool),
    /// For the commands of services, topics, access and the cluster as a whole.
    Cluster(fn(&ClusterCommand) -> bool),
    Site(fn(&SiteChange) -> bool),
    /// For a service's specification, in any command that carries one.
    Spec(fn(&Spec) -> bool),
}

/// The feature level that `command` needs, if that is higher than `level`.
pub(super) fn needed_above(level: u32, command: &Command, additions: &[Addition]) -> Option<u32> {
    // At the newest level, which is the usual case, no command is decoded for this.
    let mut later = additions.iter().filter(|row| row.level > level).peekable();
    later.peek()?;

    let decoded = Decoded::new(command);
    let used = later.filter(|row| decoded.uses(&row.usage));
    used.map(|row| row.level).max()
}

/// A command with its JSON parsed. Invalid JSON uses nothing: applying it reports the error.
struct Decoded<'a> {
    entry: &'a Command,
    cluster: Option<ClusterCommand>,
    site: Option<SiteChange>,
}

impl<'a> Decoded<'a> {
    fn new(entry: &'a Command) -> Self {
        let cluster = match &entry.op {
            Some(Op::Cluster(op)) => ClusterCommand::from_json(&op.json).ok(),
            _ => None,
        };
        let site = match &entry.op {
            Some(Op::Site(SiteCommand {
                step: Some(SiteStep::Change(json)),
                ..
            })) => serde_json::from_slice(json).ok(),
            _ => None,
        };
        Decoded {
            entry,
            cluster,
            site,
        }
    }

    fn uses(&self, usage: &Usage) -> bool {
        match *usage {
            Usage::Entry(is_used) => is_used(self.entry) || self.bundled().iter().any(is_used),
            Usage::Cluster(is_used) => self.cluster.as_ref().is_some_and(is_used),
            Usage::Site(is_used) => self.site.as_ref().is_some_and(is_used),
            Usage::Spec(is_used) => self.spec().is_some_and(is_used),
        }
    }

    fn bundled(&self) -> &[Command] {
        match &self.entry.op {
            Some(Op::Bundle(bundle)) => &bundle.commands,
            _ => &[],
        }
    }

    fn spec(&self) -> Option<&Spec> {
        use fleet::Command::{ServiceCreate, ServicePut};

        if let Some(SiteChange::PutService(spec)) = &self.site {
            return Some(spec);
        }
        match self.cluster.as_ref()? {
            ClusterCommand::Fleet(ServiceCreate { spec } | ServicePut { spec, .. }) => Some(spec),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Bundle, ClusterOp};
    use base::feature_level::{MAX, MIN};
    use base::records::JsonCommand;

    fn entry(op: Op) -> Command {
        Command {
            op: Some(op),
            ..Command::default()
        }
    }

    fn of_fleet(command: &fleet::Command) -> Command {
        let json = command.to_json();
        entry(Op::Cluster(ClusterOp { json }))
    }

    fn of_site(change: SiteChange) -> Command {
        entry(Op::Site(SiteCommand {
            step: Some(change.into()),
            ..SiteCommand::default()
        }))
    }

    /// Whether `command` has to wait for an upgrade, if `usage` describes the only addition.
    fn waits(usage: Usage, command: &Command) -> bool {
        let additions = [Addition {
            name: "",
            level: MAX,
            usage,
        }];
        assert_eq!(needed_above(MAX, command, &additions), None);
        needed_above(MIN, command, &additions) == Some(MAX)
    }

    #[test]
    fn a_field_of_a_service_is_found_in_every_command_that_carries_it() {
        for restarts in [0, 1] {
            let mut spec = Spec::new("web", &["true"]);
            spec.restarts = restarts;
            let commands = [
                of_fleet(&fleet::Command::ServiceCreate { spec: spec.clone() }),
                of_fleet(&fleet::Command::ServicePut {
                    spec: spec.clone(),
                    condition: Default::default(),
                }),
                of_site(SiteChange::PutService(Box::new(spec))),
            ];

            for command in &commands {
                let usage = Usage::Spec(|spec| spec.restarts > 0);
                assert_eq!(waits(usage, command), restarts > 0, "{command:?}");
            }
        }
    }

    #[test]
    fn only_the_listed_command_needs_the_level() {
        let name = "web".to_owned();
        let commands = [
            of_fleet(&fleet::Command::ServiceRebalance { name: name.clone() }),
            of_fleet(&fleet::Command::ServiceRollBack { name: name.clone() }),
            of_site(SiteChange::RemoveService(name.clone())),
            of_site(SiteChange::RemoveSecret(name)),
        ];

        let is_rebalance = |command: &ClusterCommand| {
            use fleet::Command::ServiceRebalance;
            matches!(command, ClusterCommand::Fleet(ServiceRebalance { .. }))
        };
        let is_removal = |change: &SiteChange| matches!(change, SiteChange::RemoveService(_));
        for (index, command) in commands.iter().enumerate() {
            assert_eq!(waits(Usage::Cluster(is_rebalance), command), index == 0);
            assert_eq!(waits(Usage::Site(is_removal), command), index == 2);
        }
    }

    #[test]
    fn a_bundle_needs_the_level_of_its_commands() {
        let newer = Command {
            next_level: true,
            ..Command::default()
        };
        let commands = vec![Command::default(), newer];
        let bundle = entry(Op::Bundle(Bundle { commands }));
        assert!(waits(Usage::Entry(|command| command.next_level), &bundle));
    }

    #[test]
    fn every_addition_has_a_level_that_an_upgrade_reaches() {
        for row in ADDITIONS {
            assert!((MIN + 1..=MAX).contains(&row.level), "{}", row.name);
        }
    }
}
