//! A drill tries a failover on a copy of the standby. This is what it measures and records; the
//! program starts the copy and runs the checks.

use super::topic_problems;
use api_types::Call;
use api_types::operations::ShowSite;
use api_types::site::{Promotion, SiteInfo, SiteRole};
use backup::fetched::FetchedBackup;
use client::remote::{Error, Remote};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::mpsc;

/// What the host does with the copy.
#[derive(Clone, Debug)]
pub struct CopyDrill {
    pub backup: FetchedBackup,
    /// The operator's programs.
    pub checks: Vec<String>,
    pub check_timeout: Duration,
    /// Gets one message, when the copy is removed.
    pub result: mpsc::Sender<CopyResult>,
}

#[derive(Debug, Default)]
pub struct CopyResult {
    /// From the start of the copy until it accepts writes and has assigned its tasks.
    pub takeover: Duration,
    pub checks: Vec<Check>,
    /// What a real failover needs besides.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub name: String,
    /// None if it has passed.
    pub failure: Option<String>,
}

/// A line of the report.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub time_ms: u64,
    /// Empty if the cluster did not tell.
    pub site: String,
    pub passed: bool,
    /// The sum of the next two.
    pub rto_ms: Option<u64>,
    /// What a forced failover waits for the primary, by the settings of the pair.
    pub wait_ms: Option<u64>,
    pub takeover_ms: Option<u64>,
    /// The lag of the standby when it was copied.
    pub rpo_ms: Option<u64>,
    pub checks: Vec<Check>,
    pub notes: Vec<String>,
}

impl Check {
    pub fn new(name: &str, result: Result<(), String>) -> Self {
        Check {
            name: name.to_owned(),
            failure: result.err(),
        }
    }
}

impl Record {
    /// Checks the standby. Comes before the copy, which then has at least what the standby had.
    pub async fn check_standby(&mut self, remote: &Remote) -> Result<SiteInfo, Error> {
        let site = read_standby(remote).await?;
        (self.site, self.rpo_ms) = (site.name.clone(), lag_ms(&site));
        let problem = site.problem.clone().or(site.witness_problem.clone());
        let problem = problem.or(topic_problems(&site).pop());
        self.checks
            .push(Check::new("standby", problem.map_or(Ok(()), Err)));
        Ok(site)
    }

    pub fn add_copy(&mut self, site: &SiteInfo, result: CopyResult) {
        let lease_ms = site.lease_ms.unwrap_or(0);
        let wait_ms = Promotion::default().wait_ms.max(lease_ms + lease_ms / 4);
        let takeover_ms = result.takeover.as_millis() as u64;
        (self.wait_ms, self.takeover_ms) = (Some(wait_ms), Some(takeover_ms));
        self.rto_ms = Some(wait_ms + takeover_ms);
        self.checks.extend(result.checks);
        self.notes = result.notes;
        self.notes.extend(drill_note(site));
    }

    /// Compares the times with their targets, and decides whether the drill has passed.
    pub fn judge(&mut self, rto_max_ms: u64, rpo_max_ms: u64) {
        for (name, measured, target) in [
            ("RTO", self.rto_ms, rto_max_ms),
            ("RPO", self.rpo_ms, rpo_max_ms),
        ] {
            let Some(measured) = measured else { continue };
            let missed = || format!("the target is {:.1} s", target as f64 / 1e3);
            self.checks.push(Check {
                name: name.to_owned(),
                failure: (measured > target).then(missed),
            });
        }
        self.passed = self.checks.iter().all(|check| check.failure.is_none());
    }
}

async fn read_standby(remote: &Remote) -> Result<SiteInfo, Error> {
    let (answer, _) = remote.call(Call::<ShowSite>::new()).await?;
    let message = match answer.site {
        None => "this cluster is not paired with another site".to_owned(),
        Some(site) if site.state.role != SiteRole::Standby => {
            format!("site {} is {}, not a standby", site.name, site.state.role)
        }
        Some(site) if site.synced_ms.is_none() => {
            format!("site {} has no complete copy of the primary yet", site.name)
        }
        Some(site) => return Ok(site),
    };
    let hint = "select the standby with --context; see `seaworthy site status`";
    Err(Error::local(message, hint))
}

/// The age of the copy with its topics, milliseconds.
fn lag_ms(site: &SiteInfo) -> Option<u64> {
    let of_topics = site.topics.as_ref().and_then(|topics| {
        let synced_ms = topics.copies.as_ref()?.synced_ms()?;
        Some(topics.time_ms.saturating_sub(synced_ms))
    });
    site.lag_ms.max(of_topics)
}

/// What a drill does not prove of the followed topics.
fn drill_note(site: &SiteInfo) -> Option<String> {
    let patterns = site.topics.as_ref()?.patterns.join(",");
    Some(format!(
        "the followed topics ({patterns}) are not checked against the primary: the copy only has to serve them"
    ))
}
