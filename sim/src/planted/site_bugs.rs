//! Planted bugs of sites.

use super::{Bug, Injection, PlantedBug};
use crate::sites::bugs::SiteBug;
use scenarios::Checker;

impl PlantedBug {
    /// The bug, if it is an active one of sites.
    pub(crate) fn of_sites(self) -> Option<SiteBug> {
        match self.bug.injection {
            Injection::Site(bug) if self.is_active => Some(bug),
            _ => None,
        }
    }
}

pub(super) static SITE_BUGS: [Bug; 8] = [
    Bug {
        name: "site-loses-watched-writes",
        description: "a watch continues on a new primary that lacks the last writes",
        injected_how: "sites: the promotion is ended at once, as complete",
        injection: Injection::Site(SiteBug::NoWaitForYield),
        scenarios: &["short-sites"],
        checkers: &[Checker::OldClients],
        crash_mode: None,
    },
    Bug {
        name: "site-early-progress",
        description: "an attempt to read the primary counts as progress",
        injected_how: "sites: progress is committed during the failover",
        injection: Injection::Site(SiteBug::EarlyProgress),
        scenarios: &["short-sites"],
        checkers: &[Checker::SiteLoss],
        crash_mode: None,
    },
    Bug {
        name: "site-no-return-to-cut",
        description: "a forced failover keeps the commits after the last cut",
        injected_how: "sites: a forced promotion is ended at once",
        injection: Injection::Site(SiteBug::NoReturnToCut),
        scenarios: &["short-site-topics", "site-topics"],
        checkers: &[Checker::SiteTransactions],
        crash_mode: None,
    },
    Bug {
        name: "site-export-without-deletions",
        description: "the export has only keys that exist",
        injected_how: "sites: deletions are removed from the file",
        injection: Injection::Site(SiteBug::ExportWithoutDeletions),
        scenarios: &["short-sites"],
        checkers: &[Checker::SiteExport],
        crash_mode: None,
    },
    Bug {
        name: "site-kept-service",
        description: "the standby keeps a service that the primary has removed",
        injected_how: "sites: a service is added to the standby",
        injection: Injection::Site(SiteBug::KeptService),
        scenarios: &["short-sites"],
        checkers: &[Checker::SitesEqual],
        crash_mode: None,
    },
    Bug {
        name: "site-witness-forgets",
        description: "after a restart, the witness has forgotten a failover",
        injected_how: "sites: the witness starts with its state of a few seconds ago",
        injection: Injection::Site(SiteBug::WitnessForgets),
        scenarios: &["short-witness"],
        checkers: &[Checker::OnePrimary],
        crash_mode: None,
    },
    Bug {
        name: "site-failover-above-limit",
        description: "an automatic failover ignores the limit for the loss",
        injected_how: "sites: a failover starts when the standby reports that it must not",
        injection: Injection::Site(SiteBug::FailoverAboveLimit),
        scenarios: &["short-witness"],
        checkers: &[Checker::SiteFailover],
        crash_mode: None,
    },
    Bug {
        name: "site-skipped-hook",
        description: "a role that begins while a hook runs gets no hook",
        injected_how: "sites: a hook does nothing if the one before it started less than a timeout ago",
        injection: Injection::Site(SiteBug::SkippedHook),
        scenarios: &["short-sites"],
        checkers: &[Checker::SiteHook],
        crash_mode: None,
    },
];
