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
        /// Topic settings that override the defaults
        #[arg(value_name = "SETTING=VALUE")]
        settings: Vec<String>,
    },
    /// List topics
    #[command(visible_alias = "list")]
    Ls {
        /// Only names with this prefix, such as _stack.shop. for the API key of the stack shop
        prefix: Option<String>,
    },
    /// Show a topic: its settings, and the leader, replicas and offsets of each partition
    #[command(visible_alias = "describe")]
    Inspect {
        /// Name of the topic
        name: String,
    },
    /// Change a topic's settings or replication factor, or add partitions
    #[command(after_help = "\
Examples:
  seaworthy topic set orders retention.ms=3600000
  seaworthy topic set orders retention.ms-          back to the default
  seaworthy topic set orders --partitions 12")]
    #[command(group = ArgGroup::new("change").args(["partitions", "replicas", "settings"]).required(true).multiple(true))]
    Set {
        /// Name of the topic
        name: String,
        /// New number of partitions, which can only increase. New records may then go to a
        /// different partition than earlier records with the same key
        #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        partitions: Option<u32>,
        /// New replication factor; new replicas are copied in the background
        #[arg(long, short, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        replicas: Option<u32>,
        /// Settings to change (SETTING=VALUE) or reset to their defaults (SETTING-)
        #[arg(value_name = "SETTING=VALUE|SETTING-")]
        settings: Vec<String>,
    },
    /// Rebuild partitions from their last surviving replica, after the other managers were removed
    Rebuild {
        /// Name of the topic
        name: String,
        /// Accept the loss of acknowledged records that the last replica is missing
        #[arg(long)]
        lose_records: bool,
    },
    /// Delete topics and all their records
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Names of the topics
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Produce records from an argument or from the lines of standard input
    #[command(after_help = "\
Examples:
  seaworthy topic produce orders 'two apples' --key customer-7
  tail -f access.log | seaworthy topic produce logs
  seaworthy topic produce orders --key-separator : < orders.txt

Records with the same key go to the same partition, as with Kafka's Java client. Each record is
durable on a majority of its managers when the command reports it.")]
    Produce(Produce),
    /// Consume records up to the end of the topic, or continuously with --follow
    #[command(after_help = "\
Examples:
  seaworthy topic consume orders
  seaworthy topic consume orders --follow --offset end
  seaworthy topic consume orders --since 10m --long
  seaworthy topic consume orders --partition 2 --offset 1200 --limit 10
  seaworthy topic consume orders --offset=-5 --format '%p/%o %k=%s\\n'

Formats: %s value, %k key, %h headers, %T time in ms, %t topic, %p partition, %o offset, %% percent
sign, \\n newline, \\t tab. The command does not join a consumer group or commit offsets.")]
    Consume(Consume),
}

#[derive(Clone, Debug, Args)]
pub struct Produce {
    /// Name of the topic
    pub topic: String,
    /// Record value [default: one record for each line of standard input]
    #[arg(allow_hyphen_values = true)]
    pub value: Option<String>,
    /// Record key
    #[arg(long, short, value_name = "KEY")]
    pub key: Option<String>,
    /// Split each line into key and value at this separator
    #[arg(long, short = 'K', value_name = "TEXT", conflicts_with_all = ["key", "value"])]
    pub key_separator: Option<String>,
    /// Record header; repeatable
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE")]
    pub headers: Vec<String>,
    /// Partition [default: chosen by the key]
    #[arg(long, short, value_name = "N")]
    pub partition: Option<u32>,
}

#[derive(Clone, Debug, Args)]
pub struct Consume {
    /// Name of the topic
    pub topic: String,
    /// Read only this partition; repeatable [default: all]
    #[arg(long = "partition", short, value_name = "N")]
    pub partitions: Vec<u32>,
    /// Offset to start from in each partition: a number, start, end, or -N for the last N offsets
    /// [default: start]
    #[arg(long, short, value_name = "OFFSET", allow_hyphen_values = true)]
    pub offset: Option<String>,
    /// Show records newer than this duration, such as 10m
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
    Ls {
        /// Only names with this prefix, such as _stack.shop. for the API key of the stack shop
        prefix: Option<String>,
    },
    /// Show a consumer group's members, and its offset and lag for each partition
    #[command(visible_alias = "describe")]
    #[command(after_help = "\
OFFSET is the next record that the group will read, END the offset of the next new record. LAG is
the number of records between them.")]
    Inspect {
        /// Name of the consumer group
        name: String,
    },
    /// Reset the offsets of a consumer group that has no members
    #[command(after_help = "\
Examples:
  seaworthy group reset-offsets billing --to start --dry-run
  seaworthy group reset-offsets billing --since 2h
  seaworthy group reset-offsets billing --topic orders --partition 2 --to 1200

Stop the group's consumers first, or they would commit their own offsets again.")]
    ResetOffsets(ResetOffsets),
    /// Delete consumer groups that have no members, and their offsets
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Names of the consumer groups
        #[arg(required = true)]
        names: Vec<String>,
    },
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("position").args(["to", "since"]).required(true))]
pub struct ResetOffsets {
    /// Name of the consumer group
    pub name: String,
    /// New offset: start, end, or a number
    #[arg(long, value_name = "OFFSET")]
    pub to: Option<String>,
    /// Reset to the offsets of this long ago, such as 2h
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub since: Option<Duration>,
    /// Reset only this topic [default: all topics for which the group has offsets]
    #[arg(long, value_name = "NAME")]
    pub topic: Option<String>,
    /// Reset only this partition of the topic; repeatable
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

Rates apply per manager. Clients that exceed them are throttled.")]
    #[command(group = ArgGroup::new("rates").multiple(true).required(true))]
    Set {
        #[command(flatten)]
        subject: QuotaSubject,
        /// Produce rate in bytes per second, such as 10MiB
        #[arg(long, value_name = "SIZE", value_parser = byte_rate, group = "rates")]
        produce: Option<NonZeroU64>,
        /// Fetch rate in bytes per second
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
    /// API key user that the quota applies to [default: each user]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Apply only to clients with this client.id [default: all of the user's clients combined]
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
    /// Move all replicas off a broker, and assign it no new ones; it remains a manager
    #[command(after_help = "Example:\n  seaworthy broker drain n2 --wait")]
    Drain {
        /// Name or ID of the manager
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Allow a drained broker to receive replicas again
    #[command(visible_alias = "uncordon")]
    Activate {
        /// Name or ID of the manager
        name: String,
    },
    /// Rebalance replicas and leaders across zones and brokers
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
    /// Maximum number of partitions to move at a time; also applies to a rebalance in progress
    /// [default: 4]
    #[arg(long, value_name = "N", conflicts_with_all = ["dry_run", "status", "cancel"])]
    pub max_moves: Option<NonZeroU32>,
    /// Only show what would move
    #[arg(long, conflicts_with_all = ["status", "cancel", "wait"])]
    pub dry_run: bool,
    /// Show the rebalance in progress
    #[arg(long, conflicts_with = "cancel")]
    pub status: bool,
    /// Cancel the rebalance in progress; completed moves are not reverted
    #[arg(long, conflicts_with = "wait")]
    pub cancel: bool,
    #[command(flatten)]
    pub wait: Wait,
}
