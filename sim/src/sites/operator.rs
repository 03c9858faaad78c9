//! The operator of two sites, with a context for each.

use super::bugs::SiteBug;
use super::{LEASE, NAMES, Pair, topics, witness};
use cluster_types::site::{Failover, SiteRole};
use scenarios::{Failure, failure};

/// Attempts of a command that an election may interrupt.
const TRIES: u32 = 3;
/// The file for the changes that a fenced site has lost.
const EXPORT: &str = "lost.jsonl";

impl Pair {
    /// For the reader of the run: the exit code may be that of a problem.
    pub(super) async fn show_status(&self, site: usize) {
        let line = format!("site status --context {}", NAMES[site]);
        self.command(&line).await;
    }

    /// For the page of the handbook: the status a few seconds after an incident has begun.
    pub(super) async fn look_at_standby(self) {
        let (plan, standby) = (&self.cluster.plan, 1 - self.pair_state().primary);
        if plan.scenario.handbook && plan.seed <= crate::trace::symptom::SHOWN_SEED_MAX {
            madsim::time::sleep(std::time::Duration::from_secs(4)).await;
            self.show_status(standby).await;
        }
    }

    /// Pairs the sites in their current roles, or gives them the current token of the witness.
    pub(super) async fn pair(&self, flags: &str) -> Result<(), Failure> {
        let primary = self.pair_state().primary;
        let (primary, standby) = (NAMES[primary], NAMES[1 - primary]);
        let mut line = format!("site pair --primary {primary} --standby {standby}{flags}");
        if self.settings.topics {
            line += &format!(" --topics {}", topics::PATTERNS);
        }
        if self.has_lease {
            line += &format!(" --mode lease --lease {LEASE:?}");
        }
        if self.witness.is_some() {
            let token = self.wait_for("the witness writes no token", witness::token);
            self.save_file("token", token.await?);
            line += &format!(" --witness {} --witness-token-file token", witness::ADDRESS);
        }
        if let Some(seconds) = self.settings.loss_max_s {
            line += &format!(" --auto-failover --max-loss {seconds}s");
        }
        self.command(&line).await.into_success().map(drop)
    }

    /// Returns what the command prints.
    pub(super) async fn fail_over(&self, to: usize, flags: &str) -> Result<Failover, Failure> {
        let line = format!("site failover --to {}{flags}", NAMES[to]);
        let printed = self.command(&line).await.into_success()?.text;
        let failover = self
            .wait_for("no leader", || self.site(to)?.state.failover)
            .await?;
        let mut facts = match failover.loss {
            None => vec![" none\n".to_owned()],
            Some(loss) => vec![
                format!("revisions after {} ", failover.revision),
                format!("since {} ", cli::table::time(loss.since_ms)),
            ],
        };
        if failover.loss.is_some() {
            let site = self.wait_for("no leader", || self.site(to)).await?;
            facts.extend(topics::loss_facts(site.topics.takeover.as_ref()));
        }
        if facts.iter().all(|fact| printed.contains(fact)) {
            Ok(failover)
        } else {
            Err(failure!(
                SiteLoss,
                "site_loss_hidden: {failover:?} is printed as {printed}"
            ))
        }
    }

    pub(super) async fn rejoin(&self, site: usize) -> Result<(), Failure> {
        let line = format!("site rejoin --context {} --export {EXPORT}", NAMES[site]);
        for _ in 0..TRIES {
            let printed = self.command(&line).await;
            if let Some(text) = printed.json[EXPORT].as_str() {
                self.keep_export(text);
            }
            if printed.exit == 0
                || self
                    .wait_for("no leader", || self.site(site))
                    .await?
                    .state
                    .role
                    == SiteRole::Standby
            {
                self.recorder.sometimes("a fenced site rejoined");
                return Ok(());
            }
        }
        Err(failure!(SitesEqual, "sites_differ: `{line}` fails"))
    }

    fn keep_export(&self, text: &str) {
        let text = match self.bug {
            Some(SiteBug::ExportWithoutDeletions) => text.replace("\"delete\"", "null"),
            _ => text.to_owned(),
        };
        let lines = text
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok());
        self.pair_state().export = lines.collect();
    }
}
