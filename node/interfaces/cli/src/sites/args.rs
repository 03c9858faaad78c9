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

Sites are identified by their contexts (`seaworthy context set`). The managers of each site must be
able to reach the endpoints in the other site's context. If a context has an API key, the other site
gets a new key with only the `replicate` permission. Run the command again after endpoints or CAs
change, and repeat the witness and automatic failover options each time.";

const FOLLOW_HELP: &str = "\
Example:
  seaworthy site follow --source west --follower north

The follower replicates the source, whether that is the primary or the standby. It serves reads, and
never takes over. Run the command again after endpoints change, or to follow the other site of the
pair. In both cases, the follower keeps its data.";

const SEED_HELP: &str = "\
Example:
  seaworthy backup create --context east --storage /mnt/backups
  seaworthy site seed --context west --storage /mnt/backups

Run this close to the standby: the keys are sent from this machine to the standby, which then
fetches only later changes from the primary. The primary must still have those changes. The command
also needs the primary's context.";

const WITNESS_HELP: &str = "\
Example:
  seaworthy site witness --data-dir /var/lib/seaworthy/witness --listen 0.0.0.0:8300

Run the witness in a third location that the managers of both sites can reach. It writes its token
to the `token` file in the data directory, which `site pair` needs. Never copy the directory or
restore it from a backup; instead, start with an empty one and run `site pair` again.";

const FAILOVER_HELP: &str = "\
Examples:
  seaworthy site failover --to west
  seaworthy site failover --to west --accept-loss

The primary stops accepting writes, the standby catches up and takes over, and the former primary
becomes the standby. If the primary does not respond, the failover is cancelled unless you pass
--accept-loss. In `manual` mode, first make sure that no client can reach the primary.";

#[derive(Clone, Debug, Subcommand)]
pub enum Site {
    /// Make one cluster the standby of another
    #[command(after_help = PAIR_HELP)]
    Pair(Pair),
    /// Make a third cluster a follower of one site of a pair
    #[command(after_help = FOLLOW_HELP)]
    Follow(Follow),
    /// Replace a standby's keys with those of a backup, instead of copying them over the network
    #[command(after_help = SEED_HELP)]
    Seed {
        /// Name of a backup of the primary [default: the latest]
        name: Option<String>,
        #[command(flatten)]
        place: crate::backups::args::StorageArgs,
    },
    /// Show role, epoch and lag; exit code 7 if there is a problem
    Status,
    /// Promote the standby to primary
    #[command(after_help = FAILOVER_HELP)]
    Failover(Failover),
    /// Test a failover on a copy of the standby, and measure RTO and RPO
    Drill(Box<crate::sites::args::Drill>),
    /// Export the lost changes of a former primary, and make it the standby
    Rejoin {
        /// File to create with the changes that the new primary is missing, as JSON lines
        #[arg(long, value_name = "FILE", required_unless_present = "discard")]
        export: Option<String>,
        /// Discard these changes without exporting them
        #[arg(long, conflicts_with = "export")]
        discard: bool,
    },
    /// Run a witness, which renews the primary's lease when the standby cannot
    #[command(after_help = WITNESS_HELP)]
    Witness {
        /// Directory for the witness's token and state; created if missing
        #[arg(long, value_name = "DIR")]
        data_dir: String,
        /// Listen address for the managers of both sites
        #[arg(long, value_name = "HOST:PORT")]
        listen: String,
        /// Listen address for `GET /metrics` [default: none]
        #[arg(long, value_name = "HOST:PORT")]
        metrics_listen: Option<String>,
    },
    /// Remove the pairing from this site
    #[command(visible_aliases = ["rm", "delete"])]
    Remove {
        /// Confirm that this cluster will accept writes and run tasks, regardless of the other site
        #[arg(long, required = true)]
        yes: bool,
    },
}

#[derive(Clone, Debug, Args)]
pub struct Pair {
    /// Context of the primary, the cluster that has the data
    #[arg(long, value_name = "CONTEXT")]
    pub primary: String,
    /// Context of the standby, the cluster that replicates it
    #[arg(long, value_name = "CONTEXT")]
    pub standby: String,
    /// How an isolated primary is fenced [default: manual, or lease with a witness]
    #[arg(long, value_enum)]
    pub mode: Option<Mode>,
    /// Lease duration in `lease` mode [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = nonzero_duration)]
    pub lease: Option<Duration>,
    /// Address of a witness (`seaworthy site witness`)
    #[arg(long, value_name = "HOST:PORT", requires = "witness_token_file")]
    pub witness: Option<String>,
    /// The `token` file from the witness's data directory
    #[arg(long, value_name = "FILE", requires = "witness")]
    pub witness_token_file: Option<String>,
    /// Remove the witness from the pair
    #[arg(long, conflicts_with = "witness")]
    pub no_witness: bool,
    /// Fail over automatically when both the standby and the witness lose contact with the primary
    #[arg(long, requires = "witness")]
    pub auto_failover: bool,
    /// Do not fail over automatically if more than this period of writes could be lost [default: 3
    /// leases + 10s]
    #[arg(long, value_name = "TIME", value_parser = nonzero_duration, requires = "auto_failover")]
    pub max_loss: Option<Duration>,
    /// Topics to replicate to the standby: names, or prefixes followed by `*` [default: unchanged]
    #[arg(long, value_name = "PATTERN,...", value_delimiter = ',')]
    pub topics: Vec<String>,
    /// Stop replicating topics; both sites keep their records
    #[arg(long, conflicts_with = "topics")]
    pub no_topics: bool,
    /// Overwrite the standby's existing keys, services, secrets and replicated topics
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
    /// Overwrite the third cluster's existing keys, services and secrets
    #[arg(long)]
    pub discard: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// An operator stops the old primary; the primary does not depend on the standby
    Manual,
    /// The primary stops accepting writes when its lease expires, which happens if it can reach
    /// neither the standby nor the witness
    Lease,
}

#[derive(Clone, Debug, Args)]
pub struct Failover {
    /// Context of the standby
    #[arg(long, value_name = "CONTEXT")]
    pub to: String,
    /// How long to wait for the standby to catch up with the primary
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = nonzero_duration)]
    pub wait: Duration,
    /// Fail over after that time even if the standby is missing changes
    #[arg(long)]
    pub accept_loss: bool,
    /// Start services that have volumes, even though volume data is not replicated between sites
    #[arg(long)]
    pub accept_local_volumes: bool,
    /// Fail over without consulting the witness; first make sure that no client can reach the
    /// primary
    #[arg(long, requires = "accept_loss")]
    pub without_witness: bool,
}

const DRILL_HELP: &str = "\
Examples:
  seaworthy site drill --context west --recovery-key-file key.txt
  seaworthy site drill --context west --without-secrets --check ./check-orders
  seaworthy site drill report --month 2026-12

The copy runs on this machine, cannot open connections, and is removed afterwards. Neither site is
changed. Each check gets the copy's SEAWORTHY_ENDPOINTS and SEAWORTHY_API_KEY, and passes if it
exits with code 0. The drill exits with code 7 if a check fails or an objective is missed. Checks
are not sandboxed: they run as the current user, with access to that user's files and network.";

#[derive(Clone, Debug, Args)]
#[command(after_help = DRILL_HELP, args_conflicts_with_subcommands = true)]
pub struct Drill {
    #[command(subcommand)]
    pub verb: Option<DrillVerb>,
    /// Program that checks the copy; repeatable
    #[arg(long = "check", value_name = "PROGRAM")]
    pub checks: Vec<String>,
    /// Time after which a check is killed and fails
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = nonzero_duration)]
    pub check_timeout: Duration,
    /// Recovery time objective (RTO)
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = nonzero_duration)]
    pub max_rto: Duration,
    /// Recovery point objective (RPO)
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
    /// Summarize drills by month
    Report {
        /// List the drills of this month (UTC); exit code 7 if there are none, or if the last one
        /// failed
        #[arg(long, value_name = "YYYY-MM", value_parser = month)]
        month: Option<String>,
        #[command(flatten)]
        file: ReportFile,
    },
}

#[derive(Clone, Debug, Args)]
pub struct ReportFile {
    /// Report file, with one JSON line per drill
    #[arg(long, value_name = "FILE", default_value = "site-drills.jsonl")]
    pub report: String,
}

fn month(text: &str) -> Result<String, &'static str> {
    match humantime::parse_rfc3339(&format!("{text}-01T00:00:00Z")) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err("expected a month such as 2026-12"),
    }
}
