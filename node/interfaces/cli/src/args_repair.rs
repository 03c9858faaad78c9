//! The command line of `cluster verify`, `cluster repair` and `site drill`.

use super::args::nonzero_duration;
use super::args_backup::{KeySource, TopicChoice};
use clap::{Args, Subcommand};
use std::time::Duration;

pub(super) const PARTITIONS_HELP: &str = "\
Each manager that this command reaches calls all others on their peer addresses. This needs no
leader, and also works on the side of a minority. For partitions of topics, see `topic inspect`.";

const VERIFY_HELP: &str = "\
Examples:
  seaworthy cluster verify
  seaworthy cluster verify --topic orders
  seaworthy cluster verify --quick

Writes go on meanwhile. Without --quick, each manager reads all its keys and records once. One that
finds its store damaged ends, and must be started again; no further store is read then. The exit
code is 7 if copies differ, and also if one could not be compared.";

pub(super) const REPAIR_HELP: &str = "\
Examples:
  seaworthy cluster repair
  seaworthy cluster repair on --spare n4 --down-after 10m --pause 1h
  seaworthy cluster repair off

A spare is a learner: start a manager with a token, then run `seaworthy cluster members demote` for
it. One voter is replaced at a time, and `seaworthy events` has the reason before anything changes.";

const DRILL_HELP: &str = "\
Examples:
  seaworthy site drill --context west --recovery-key-file key.txt
  seaworthy site drill --context west --without-secrets --check ./check-orders
  seaworthy site drill report --month 2026-12

The copy runs on this machine, cannot open connections, and is removed afterwards. Neither site
changes. A check gets SEAWORTHY_ENDPOINTS and SEAWORTHY_API_KEY of the copy, and passes with exit
code 0. The exit code of the drill is 7 if a check fails or a target is missed. Checks are not
isolated: they run as this user, with its files and network.";

#[derive(Clone, Debug, Args)]
#[command(after_help = VERIFY_HELP)]
pub struct Verify {
    /// Of the topics, compare only this one; repeat for several [default: all]
    #[arg(long = "topic", value_name = "NAME")]
    pub topics: Vec<String>,
    /// Compare only the hashes that managers have in memory, and read nothing from disks
    #[arg(long)]
    pub quick: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Repair {
    /// Turn it on, or replace all its settings
    On {
        /// Id or name of a learner that may become a voter; repeat for several
        #[arg(long = "spare", value_name = "MEMBER", required = true)]
        spares: Vec<String>,
        /// Replace a voter when no manager has reached it for this time; at least 10s
        #[arg(long, value_name = "TIME", default_value = "10m", value_parser = nonzero_duration)]
        down_after: Duration,
        /// Shortest time from the end of a repair to the start of the next one
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = nonzero_duration)]
        pause: Duration,
    },
    /// Turn it off; a repair in progress ends without a removal
    Off,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = DRILL_HELP, args_conflicts_with_subcommands = true)]
pub struct Drill {
    #[command(subcommand)]
    pub verb: Option<DrillVerb>,
    /// Program that checks the copy; repeat for several
    #[arg(long = "check", value_name = "PROGRAM")]
    pub checks: Vec<String>,
    /// A check is killed, and fails, after this time
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = nonzero_duration)]
    pub check_timeout: Duration,
    /// Target for the recovery time
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = nonzero_duration)]
    pub max_rto: Duration,
    /// Target for the loss
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = nonzero_duration)]
    pub max_rpo: Duration,
    /// Directory for the copy; needs three times the size of the data [env: TMPDIR] [default: /tmp]
    #[arg(long, value_name = "DIR")]
    pub temp_dir: Option<String>,
    #[command(flatten)]
    pub file: ReportFile,
    #[command(flatten)]
    pub key: KeySource,
    #[command(flatten)]
    pub topics: TopicChoice,
}

#[derive(Clone, Debug, Subcommand)]
pub enum DrillVerb {
    /// Summarize the drills by month
    Report {
        /// List each drill of this month (UTC); exit code 7 if it has none, or the last one failed
        #[arg(long, value_name = "YYYY-MM", value_parser = month)]
        month: Option<String>,
        #[command(flatten)]
        file: ReportFile,
    },
}

#[derive(Clone, Debug, Args)]
pub struct ReportFile {
    /// File with one line of JSON for each drill
    #[arg(long, value_name = "FILE", default_value = "site-drills.jsonl")]
    pub report: String,
}

fn month(text: &str) -> Result<String, &'static str> {
    match humantime::parse_rfc3339(&format!("{text}-01T00:00:00Z")) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("expected a month such as 2026-12"),
    }
}
