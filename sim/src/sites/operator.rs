//! The operator of two sites, with a context for each.

use super::bugs::SiteBug;
use super::{LEASE, NAMES, Pair, topics, witness};
use crate::cluster::operator::{HOST, NoJournal, OutputBuffer};
use crate::trace::Level;
use cli::{Exit, HostCommand};
use cluster_types::site::{Failover, SiteRole};
use rt::TaskGroup;
use scenarios::{Failure, failure};

/// Attempts of a command that an election may interrupt.
const TRIES: u32 = 3;

impl Pair {
    /// Runs `seaworthy <line>`; returns its output, or its error.
    pub(super) async fn command(&self, line: &str) -> Result<String, Failure> {
        let context = |site: usize| {
            format!(
                "[clusters.{}]\nendpoints = {:?}\n",
                NAMES[site],
                self.endpoints(site)
            )
        };
        let third = self.chain.as_ref().map(|chain| chain.context());
        let contexts = ([0, 1].map(context).concat() + &third.unwrap_or_default()).into_bytes();
        let storage = self.storage.open();
        let (env, tasks) = (self.world.env(HOST, NoJournal), TaskGroup::default());
        let (out, err, pair) = (
            OutputBuffer::default(),
            OutputBuffer::default(),
            self.clone(),
        );
        let context = cli::Context::new(
            env,
            tasks.clone(),
            Box::new(out.clone()),
            Box::new(err.clone()),
        )
        .variables([("HOME".to_owned(), "/home".to_owned())].into())
        .reader(Box::new(move |name| {
            if name.ends_with("contexts.toml") {
                Ok(contexts.clone())
            } else if name == "token" {
                witness::token().ok_or(std::io::ErrorKind::NotFound.into())
            } else {
                Err(std::io::ErrorKind::NotFound.into())
            }
        }))
        .with_storage(Box::new(move |_, _, _| Ok(storage.clone())))
        .with_host(Box::new(move |command| {
            if let HostCommand::SavePrivate { path, text } = command {
                if let Some(chain) = pair.chain.as_ref().filter(|_| path == super::chain::EXPORT) {
                    chain.state().export = text.0;
                    return Box::pin(async { Ok(Exit::Ok) });
                }
                pair.pair_state().export = match pair.bug {
                    Some(SiteBug::ExportWithoutDeletions) => text.0.replace("\"delete\"", "null"),
                    Some(SiteBug::ExportWithoutOffsets) => text.0.replace("\"offset\":", "\"at\":"),
                    _ => text.0,
                };
            }
            Box::pin(async { Ok(Exit::Ok) })
        }));
        self.recorder
            .log(HOST, Level::Story, format!("seaworthy {line}"));
        let args = format!("seaworthy {line}");
        let began = self.recorder.now();
        let exit = cli::run(args.split(' ').map(str::to_owned).collect(), &context).await;
        tasks.stop().await;
        // The warnings about TLS are the same in every run.
        let output = if exit == 0 {
            out.text()
        } else {
            out.text() + &err.text()
        };
        self.record_command(line, began, exit, &output);
        match exit {
            0 => Ok(output),
            _ => Err(failure!("`{line}` failed: {}", output.trim())),
        }
    }

    /// Runs a command that must fail, with `reason` in its error.
    pub(super) async fn expect_refusal(&self, line: &str, reason: &str) -> Result<(), Failure> {
        match self.command(line).await {
            Err(error) if error.text.contains(reason) => Ok(()),
            other => Err(failure!("`{line}` must fail with \"{reason}\": {other:?}")),
        }
    }

    /// For the reader of the run: the exit code may be that of a problem.
    pub(super) async fn show_status(&self, site: usize) {
        let line = format!("site status --context {}", NAMES[site]);
        self.command(&line).await.ok();
    }

    /// For the page of the handbook: the status a few seconds after an incident has begun.
    pub(super) async fn look_at_standby(self) {
        let (plan, standby) = (&self.sites[0].plan, 1 - self.pair_state().primary);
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
            self.wait_for("the witness writes no token", witness::token)
                .await?;
            line += &format!(" --witness {} --witness-token-file token", witness::ADDRESS);
        }
        if let Some(seconds) = self.settings.loss_max_s {
            line += &format!(" --auto-failover --max-loss {seconds}s");
        }
        self.command(&line).await.map(drop)
    }

    /// Returns what the command prints.
    pub(super) async fn fail_over(&self, to: usize, flags: &str) -> Result<Failover, Failure> {
        let line = format!("site failover --to {}{flags}", NAMES[to]);
        let printed = self.command(&line).await?;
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
        let line = format!("site rejoin --context {} --export lost.jsonl", NAMES[site]);
        for _ in 0..TRIES {
            let is_done = self.command(&line).await.is_ok();
            if is_done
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
}
