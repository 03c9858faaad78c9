//! Planted bugs of sites.

use super::{Bug, Checker, Injection, PlantedBug};
use crate::sites::bugs::SiteBug;

impl PlantedBug {
    /// The bug, if it is an active one of sites.
    pub(crate) fn of_sites(self) -> Option<SiteBug> {
        match self.bug.injection {
            Injection::Site(bug) if self.is_active => Some(bug),
            _ => None,
        }
    }
}

pub(super) static SITE_BUGS: [Bug; 15] = [
    Bug {
        name: "site-endless-lease",
        description: "the primary's lease does not end",
        injected_how: "sites: the leader's lease is renewed without the standby",
        injection: Injection::Site(SiteBug::EndlessLease),
        scenarios: &["site-cut-off"],
        checkers: &[Checker::OnePrimary],
        crash_mode: None,
    },
    Bug {
        name: "site-no-wait-for-lease",
        description: "a forced failover does not wait for the end of the lease",
        injected_how: "sites: the promotion is ended at once",
        injection: Injection::Site(SiteBug::NoWaitForLease),
        scenarios: &["site-cut-off"],
        checkers: &[Checker::OnePrimary],
        crash_mode: None,
    },
    Bug {
        name: "site-no-wait-for-yield",
        description: "a planned failover does not wait for the last writes",
        injected_how: "sites: the promotion is ended at once, as complete",
        injection: Injection::Site(SiteBug::NoWaitForYield),
        scenarios: &["site-switch"],
        checkers: &[Checker::SiteLoss, Checker::OnePrimary],
        crash_mode: None,
    },
    Bug {
        name: "site-early-progress",
        description: "an attempt to read the primary counts as progress",
        injected_how: "sites: progress is committed during the failover",
        injection: Injection::Site(SiteBug::EarlyProgress),
        scenarios: &["site-cut-off"],
        checkers: &[Checker::SiteLoss],
        crash_mode: None,
    },
    Bug {
        name: "site-skipped-revision",
        description: "the standby resumes after revisions that it lacks",
        injected_how: "sites: batches are applied without their events",
        injection: Injection::Site(SiteBug::SkippedRevision),
        scenarios: &["site-switch"],
        checkers: &[Checker::SiteLoss, Checker::SitesEqual],
        crash_mode: None,
    },
    Bug {
        name: "site-torn-revision",
        description: "the standby applies a part of a transaction",
        injected_how: "sites: batches end after their first event",
        injection: Injection::Site(SiteBug::TornRevision),
        scenarios: &["site-cut-off"],
        checkers: &[Checker::SiteTransactions],
        crash_mode: None,
    },
    Bug {
        name: "site-no-fencing",
        description: "a former primary ignores the higher epoch",
        injected_how: "sites: it gets a version of its peer that no later one exceeds",
        injection: Injection::Site(SiteBug::NoFencing),
        scenarios: &["site-lost"],
        checkers: &[Checker::SitesEqual],
        crash_mode: None,
    },
    Bug {
        name: "site-export-without-deletions",
        description: "the export has only keys that exist",
        injected_how: "sites: deletions are removed from the file",
        injection: Injection::Site(SiteBug::ExportWithoutDeletions),
        scenarios: &["site-cut-off"],
        checkers: &[Checker::SiteExport],
        crash_mode: None,
    },
    Bug {
        name: "site-kept-service",
        description: "the standby keeps a service that the primary has removed",
        injected_how: "sites: a service is added to the standby",
        injection: Injection::Site(SiteBug::KeptService),
        scenarios: &["site-far-behind"],
        checkers: &[Checker::SitesEqual],
        crash_mode: None,
    },
    Bug {
        name: "site-wrong-secret",
        description: "the standby compares only the versions of secrets",
        injected_how: "sites: a value is replaced on the standby",
        injection: Injection::Site(SiteBug::WrongSecret),
        scenarios: &["site-lost"],
        checkers: &[Checker::SitesEqual],
        crash_mode: None,
    },
    Bug {
        name: "site-witness-forgets",
        description: "after a restart, the witness has forgotten a failover",
        injected_how: "sites: the witness starts with its state of a few seconds ago",
        injection: Injection::Site(SiteBug::WitnessForgets),
        scenarios: &["site-not-automatic"],
        checkers: &[Checker::OnePrimary],
        crash_mode: None,
    },
    Bug {
        name: "site-witness-not-asked",
        description: "a forced failover does not stop the witness",
        injected_how: "sites: the operator adds --without-witness although the primary runs",
        injection: Injection::Site(SiteBug::WitnessNotAsked),
        scenarios: &["site-not-automatic"],
        checkers: &[Checker::OnePrimary],
        crash_mode: None,
    },
    Bug {
        name: "site-no-wait-for-witness",
        description: "a forced failover does not wait for the end of the witness's lease",
        injected_how: "sites: the promotion is ended at once",
        injection: Injection::Site(SiteBug::NoWaitForLease),
        scenarios: &["site-not-automatic"],
        checkers: &[Checker::OnePrimary],
        crash_mode: None,
    },
    Bug {
        name: "site-hasty-failover",
        description: "the standby takes over although the witness hears from the primary",
        injected_how: "sites: a failover starts when the lag exceeds a lease",
        injection: Injection::Site(SiteBug::FailoverWithoutWitness),
        scenarios: &["site-witness"],
        checkers: &[Checker::SiteFailover],
        crash_mode: None,
    },
    Bug {
        name: "site-failover-above-limit",
        description: "an automatic failover ignores the limit for the loss",
        injected_how: "sites: a failover starts when the standby reports that it must not",
        injection: Injection::Site(SiteBug::FailoverAboveLimit),
        scenarios: &["site-not-automatic"],
        checkers: &[Checker::SiteFailover],
        crash_mode: None,
    },
];
