//! The command line of sites.

use crate::args::nonzero_duration;
use crate::backups::args::{KeySource, TopicFlags};
use clap::{Args, Subcommand, ValueEnum};
use std::time::Duration;

const PAIR_HELP: &str = "\
Examples:
  seaworthy site pair --primary east --standby west
  seaworthy site pair --primary east --standby west --topics 'orders,billing.*'
  seaworthy site pair --primary east --standby west --witness third:8300 --witness-token-file token

A site is named by its context (`seaworthy context set`). The managers of each site must reach the
endpoints in the other one's context. If a context has an API key, the other site gets a new key
with only the right `replicate`. Run the command again after endpoints or authorities have changed.
Each time, repeat the options for the witness and for automatic failover.";

const FOLLOW_HELP: &str = "\
Example:
  seaworthy site follow --source west --follower north

The follower copies the source, whichever role that has in its pair. It serves reads, and never
takes over. Run the command again after endpoints have changed, or to follow the other site of the
pair. Both keep the copy.";

const SEED_HELP: &str = "\
Example:
  seaworthy backup create --context east --storage /mnt/backups
  seaworthy site seed --context west --storage /mnt/backups

Run it near the standby: the keys go from this machine to the standby, which then reads only the
later changes from the primary. The primary must still have them. The command also needs the
context of the primary.";

const WITNESS_HELP: &str = "\
Example:
  seaworthy site witness --data-dir /var/lib/seaworthy/witness --listen 0.0.0.0:8300

Run it in a third place that the managers of both sites reach. It writes its token to the file
`token` in the data directory; `site pair` needs that file. Never copy the directory, and never
restore it from a backup: start with an empty one, and run `site pair` again.";

const FAILOVER_HELP: &str = "\
Examples:
  seaworthy site failover --to west
  seaworthy site failover --to west --accept-loss

The primary stops writes, the standby gets the rest and takes over, and the former primary becomes
the standby. If the primary does not respond, the failover is cancelled, unless you accept the loss.
In mode `manual`, first make sure that no client can reach the primary.";

#[derive(Clone, Debug, Subcommand)]
pub enum Site {
    /// Make one cluster the standby of another
    #[command(after_help = PAIR_HELP)]
    Pair(Pair),
    /// Make a third cluster follow one site of a pair
    #[command(after_help = FOLLOW_HELP)]
    Follow(Follow),
    /// Replace the keys of a standby with those of a backup, instead of a copy over the link
    #[command(after_help = SEED_HELP)]
    Seed {
        /// Name of a backup of the primary [default: the newest one]
        name: Option<String>,
        #[command(flatten)]
        place: crate::backups::args::StorageArgs,
    },
    /// Show role, epoch and lag; exit code 7 if there is a problem
    Status,
    /// Make the standby the primary
    #[command(after_help = FAILOVER_HELP)]
    Failover(Failover),
    /// Try a failover on a copy of the standby, and measure RTO and RPO
    Drill(Box<crate::sites::args::Drill>),
    /// Export the lost changes of a former primary, and make it the standby
    Rejoin {
        /// New file for the changes that the new primary lacks, as JSON lines
        #[arg(long, value_name = "FILE", required_unless_present = "discard")]
        export: Option<String>,
        /// Drop these changes without an export
        #[arg(long, conflicts_with = "export")]
        discard: bool,
    },
    /// Run a witness, which renews the lease of the primary if the standby cannot
    #[command(after_help = WITNESS_HELP)]
    Witness {
        /// Directory for its token and state; created if missing
        #[arg(long, value_name = "DIR")]
        data_dir: String,
        /// Address for the managers of both sites
        #[arg(long, value_name = "HOST:PORT")]
        listen: String,
        /// Address for `GET /metrics` [default: none]
        #[arg(long, value_name = "HOST:PORT")]
        metrics_listen: Option<String>,
    },
    /// End the pairing on this site
    #[command(visible_aliases = ["rm", "delete"])]
    Remove {
        /// Confirm that this cluster will accept writes and run tasks, whatever the other one does
        #[arg(long, required = true)]
        yes: bool,
    },
}

#[derive(Clone, Debug, Args)]
pub struct Pair {
    /// Context of the cluster that has the data
    #[arg(long, value_name = "CONTEXT")]
    pub primary: String,
    /// Context of the cluster that follows it
    #[arg(long, value_name = "CONTEXT")]
    pub standby: String,
    /// How a primary that is cut off is stopped [default: manual; lease with a witness]
    #[arg(long, value_enum)]
    pub mode: Option<Mode>,
    /// Length of the lease in mode `lease` [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = nonzero_duration)]
    pub lease: Option<Duration>,
    /// Address of a witness (`seaworthy site witness`)
    #[arg(long, value_name = "HOST:PORT", requires = "witness_token_file")]
    pub witness: Option<String>,
    /// The file `token` from the data directory of the witness
    #[arg(long, value_name = "FILE", requires = "witness")]
    pub witness_token_file: Option<String>,
    /// Remove the witness from the pair
    #[arg(long, conflicts_with = "witness")]
    pub no_witness: bool,
    /// Let the standby take over when neither it nor the witness hears from the primary
    #[arg(long, requires = "witness")]
    pub auto_failover: bool,
    /// No automatic failover if it could lose the writes of a longer time [default: 3 leases + 10s]
    #[arg(long, value_name = "TIME", value_parser = nonzero_duration, requires = "auto_failover")]
    pub max_loss: Option<Duration>,
    /// Topics that the standby follows: names, or their beginnings with a `*` [default: as before]
    #[arg(long, value_name = "PATTERN,...", value_delimiter = ',')]
    pub topics: Vec<String>,
    /// Follow no topics any more. Both sites keep what they have
    #[arg(long, conflicts_with = "topics")]
    pub no_topics: bool,
    /// Replace the keys, services, secrets and followed topics that the standby has
    #[arg(long)]
    pub discard: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Follow {
    /// Context of a site of the pair, usually the standby
    #[arg(long, value_name = "CONTEXT")]
    pub source: String,
    /// Context of the third cluster
    #[arg(long, value_name = "CONTEXT")]
    pub follower: String,
    /// Replace the keys, services and secrets that the third cluster has
    #[arg(long)]
    pub discard: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// An operator stops the old primary. The primary does not depend on the standby
    Manual,
    /// The primary stops writes when its lease ends, so if it reaches neither standby nor witness
    Lease,
}

#[derive(Clone, Debug, Args)]
pub struct Failover {
    /// Context of the standby
    #[arg(long, value_name = "CONTEXT")]
    pub to: String,
    /// How long the standby tries to get all changes of the primary
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = nonzero_duration)]
    pub wait: Duration,
    /// Take over after that time even without them
    #[arg(long)]
    pub accept_loss: bool,
    /// Start services with volumes, although the data of volumes is not copied
    #[arg(long)]
    pub accept_local_volumes: bool,
    /// Take over without asking the witness. First make sure that no client reaches the primary
    #[arg(long, requires = "accept_loss")]
    pub without_witness: bool,
}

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
    pub topics: TopicFlags,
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
