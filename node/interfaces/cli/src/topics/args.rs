//! The command line of topics and consumer groups.

use crate::args::duration;
use crate::services::args::Wait;
use clap::{ArgGroup, Args, Subcommand};
use std::num::{NonZeroU32, NonZeroU64};
use std::time::Duration;

#[derive(Clone, Debug, Subcommand)]
pub enum Topic {
    /// Create a topic
    #[command(after_help = "\
Examples:
  seaworthy topic create orders --partitions 6
  seaworthy topic create logs retention.ms=86400000 retention.bytes=1000000000
  seaworthy topic create prices cleanup.policy=compact

`seaworthy topic inspect` shows all settings.")]
    Create {
        /// Name of the topic
        name: String,
        /// Number of partitions [default: the managers' `topics.num_partitions`, or 1]
        #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        partitions: Option<u32>,
        /// Replication factor [default: 3; 1 if there are fewer than 3 managers]
        #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        replicas: Option<u32>,
        /// Settings that differ from the defaults
        #[arg(value_name = "SETTING=VALUE")]
        settings: Vec<String>,
    },
    /// List topics
    #[command(visible_alias = "list")]
    Ls,
    /// Show a topic: its settings, and the leader, replicas and offsets of each partition
    #[command(visible_alias = "describe")]
    Inspect {
        /// The topic
        name: String,
    },
    /// Change settings or the number of replicas, or add partitions
    #[command(after_help = "\
Examples:
  seaworthy topic set orders retention.ms=3600000
  seaworthy topic set orders retention.ms-          back to the default
  seaworthy topic set orders --partitions 12")]
    #[command(group = ArgGroup::new("change").args(["partitions", "replicas", "settings"]).required(true).multiple(true))]
    Set {
        /// The topic
        name: String,
        /// New number of partitions; it can only grow. New records of a key may then go to another
        /// partition than the ones before
        #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        partitions: Option<u32>,
        /// New number of replicas of each partition. They are copied in the background
        #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        replicas: Option<u32>,
        /// Settings to change, or to return to their defaults
        #[arg(value_name = "SETTING=VALUE|SETTING-")]
        settings: Vec<String>,
    },
    /// Rebuild partitions from their last replica, after the other managers were removed
    Rebuild {
        /// The topic
        name: String,
        /// Accept the loss of acknowledged records that the last replica lacks
        #[arg(long)]
        lose_records: bool,
    },
    /// Delete topics with all their records
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// The topics
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Write records: a value, or each line of standard input
    #[command(after_help = "\
Examples:
  seaworthy topic produce orders 'two apples' --key customer-7
  tail -f access.log | seaworthy topic produce logs
  seaworthy topic produce orders --key-separator : < orders.txt

Records with the same key go to the same partition, as with Kafka's Java client. Each record is
durable on a majority of its managers when the command reports it.")]
    Produce(Produce),
    /// Read records; stops at the end, unless --follow is set
    #[command(after_help = "\
Examples:
  seaworthy topic consume orders
  seaworthy topic consume orders --follow --offset end
  seaworthy topic consume orders --since 10m --long
  seaworthy topic consume orders --partition 2 --offset 1200 --limit 10
  seaworthy topic consume orders --offset=-5 --format '%p/%o %k=%s\\n'

Formats: %s value, %k key, %h headers, %T time in ms, %t topic, %p partition, %o offset, %% percent
sign, \\n newline, \\t tab. The command joins no consumer group and commits no offsets.")]
    Consume(Consume),
}

#[derive(Clone, Debug, Args)]
pub struct Produce {
    /// The topic
    pub topic: String,
    /// The value [default: each line of standard input is the value of a record]
    #[arg(allow_hyphen_values = true)]
    pub value: Option<String>,
    /// Key of the records
    #[arg(long, short, value_name = "KEY")]
    pub key: Option<String>,
    /// Each line is a key, this text, and a value
    #[arg(long, short = 'K', value_name = "TEXT", conflicts_with_all = ["key", "value"])]
    pub key_separator: Option<String>,
    /// Header of the records; repeat for several
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE")]
    pub headers: Vec<String>,
    /// Partition [default: chosen by the key]
    #[arg(long, short, value_name = "N")]
    pub partition: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub struct Consume {
    /// The topic
    pub topic: String,
    /// Read only this partition; repeat for several [default: all]
    #[arg(long = "partition", short, value_name = "N")]
    pub partitions: Vec<u32>,
    /// First offset of each partition: a number, start, end, or -N for its last N offsets [default:
    /// start]
    #[arg(long, short, value_name = "OFFSET", allow_hyphen_values = true)]
    pub offset: Option<String>,
    /// Show records since this long ago, such as 10m
    #[arg(long, value_name = "TIME", value_parser = duration, conflicts_with = "offset")]
    pub since: Option<Duration>,
    /// Exit after this many records
    #[arg(long, short = 'n', value_name = "N")]
    pub limit: Option<u64>,
    /// Keep printing new records
    #[arg(long, short)]
    pub follow: bool,
    /// Also show time, partition, offset, key and headers
    #[arg(long, short)]
    pub long: bool,
    /// Print each record in this format, as `kcat -f` does
    #[arg(long, value_name = "FORMAT", conflicts_with = "long")]
    pub format: Option<String>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Group {
    /// List consumer groups
    #[command(visible_alias = "list")]
    Ls,
    /// Show a group: its members, and its offset and lag in each partition
    #[command(visible_alias = "describe")]
    #[command(after_help = "\
OFFSET is the next record that the group will read, END the offset of the next new record. LAG is
the number of records between them.")]
    Inspect {
        /// The group
        name: String,
    },
    /// Set the offsets of a group without members
    #[command(after_help = "\
Examples:
  seaworthy group reset-offsets billing --to start --dry-run
  seaworthy group reset-offsets billing --since 2h
  seaworthy group reset-offsets billing --topic orders --partition 2 --to 1200

Stop the members first: they would commit their own offsets again.")]
    ResetOffsets(ResetOffsets),
    /// Delete groups without members, and their offsets
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// The groups
        #[arg(required = true)]
        names: Vec<String>,
    },
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("position").args(["to", "since"]).required(true))]
pub struct ResetOffsets {
    /// The group
    pub name: String,
    /// New offset: start, end, or a number
    #[arg(long, value_name = "OFFSET")]
    pub to: Option<String>,
    /// Continue with the records since this long ago, such as 2h
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub since: Option<Duration>,
    /// Only this topic [default: all topics for which the group has offsets]
    #[arg(long, value_name = "NAME")]
    pub topic: Option<String>,
    /// Only this partition of the topic; repeat for several
    #[arg(long = "partition", short, value_name = "N", requires = "topic")]
    pub partitions: Vec<u32>,
    /// Only show what would change
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Quota {
    /// List quotas
    #[command(visible_alias = "list")]
    Ls,
    /// Set a quota; replaces all rates of an existing one
    #[command(after_help = "\
Examples:
  seaworthy quota set --produce 10MiB --fetch 20MiB
  seaworthy quota set --user shop --produce 50MiB
  seaworthy quota set --user shop --client import --requests 100

The rates apply on each manager. Clients that exceed them are slowed down.")]
    #[command(group = ArgGroup::new("rates").multiple(true).required(true))]
    Set {
        #[command(flatten)]
        subject: QuotaSubject,
        /// Written bytes per second, such as 10MiB
        #[arg(long, value_name = "SIZE", value_parser = byte_rate, group = "rates")]
        produce: Option<NonZeroU64>,
        /// Read bytes per second
        #[arg(long, value_name = "SIZE", value_parser = byte_rate, group = "rates")]
        fetch: Option<NonZeroU64>,
        /// Requests per second
        #[arg(long, value_name = "N", group = "rates")]
        requests: Option<NonZeroU64>,
    },
    /// Remove a quota
    #[command(visible_aliases = ["remove", "delete"])]
    Rm(QuotaSubject),
}

#[derive(Clone, Debug, Args)]
pub struct QuotaSubject {
    /// The user of the API keys [default: each user]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Only clients with this client.id [default: all clients of the user together]
    #[arg(long, value_name = "ID")]
    pub client: Option<String>,
}

fn byte_rate(text: &str) -> Result<NonZeroU64, String> {
    let rate = NonZeroU64::new(::service::units::bytes(text)?);
    rate.ok_or_else(|| "a rate must be at least 1; leave it out for no limit".to_owned())
}

#[derive(Clone, Debug, Subcommand)]
pub enum Broker {
    /// List brokers with their zones, replicas and leaders
    #[command(visible_alias = "list")]
    Ls,
    /// Move all replicas away from a broker, and give it no new ones; it stays a manager
    #[command(after_help = "Example:\n  seaworthy broker drain n2 --wait")]
    Drain {
        /// Name or id of the manager
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Let a drained broker get replicas again
    #[command(visible_alias = "uncordon")]
    Activate {
        /// Name or id of the manager
        name: String,
    },
    /// Even out replicas and leaders over zones and brokers
    #[command(after_help = "\
Examples:
  seaworthy broker rebalance --dry-run
  seaworthy broker rebalance --max-moves 2 --wait
  seaworthy broker rebalance --status
  seaworthy broker rebalance --cancel")]
    Rebalance(Rebalance),
}

#[derive(Clone, Copy, Debug, Args)]
pub struct Rebalance {
    /// Partitions that move at a time; also changes a rebalance in progress [default: 4]
    #[arg(long, value_name = "N", conflicts_with_all = ["dry_run", "status", "cancel"])]
    pub max_moves: Option<NonZeroU32>,
    /// Only show what would move
    #[arg(long, conflicts_with_all = ["status", "cancel", "wait"])]
    pub dry_run: bool,
    /// Show the rebalance in progress
    #[arg(long, conflicts_with = "cancel")]
    pub status: bool,
    /// End the rebalance in progress; replicas that have moved stay where they are
    #[arg(long, conflicts_with = "wait")]
    pub cancel: bool,
    #[command(flatten)]
    pub wait: Wait,
}
