//! The command line of backups.

use crate::args::{nonzero_duration, to_millis};
use base::types::ClusterId;
use clap::{Args, Subcommand};
use operator::backups::topics::TopicChoice;
use std::time::Duration;

const CREATE_HELP: &str = "\
Examples:
  seaworthy backup create --storage /mnt/backups
  seaworthy backup create --storage s3://my-bucket/seaworthy --keep 28 --tag before-upgrade
  seaworthy backup create --storage /mnt/backups --exclude-topic logs

The backup is taken while the cluster works, with all topics, and verified after it was stored. For
S3, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and, for other providers,
AWS_ENDPOINT_URL. For regular backups, see `seaworthy backup schedule`.";

const SCHEDULE_HELP: &str = "\
Examples:
  seaworthy backup schedule set --storage s3://my-bucket/seaworthy
  seaworthy backup schedule set --storage /mnt/backups --every 1h --keep 48 --all-volumes

The managers check the storage, and the first backup starts at once. For S3, set the same AWS_
variables as for `backup create`: the cluster stores them encrypted. A directory must exist, and be
the same on all managers, such as an NFS mount.";

const RESTORE_HELP: &str = "\
Example:
  seaworthy backup restore --storage /mnt/backups --config node.toml --recovery-key-file key.txt

This creates a new cluster with one voter, this machine, in the empty data directory of node.toml.
Start it, then start the other managers in its configuration with empty data directories: they copy
the state and become voters. Managers of the old cluster are refused. Its workers keep their tasks,
and are refused until `seaworthy backup adopt --yes`. This machine needs space for all topics.";

const ARCHIVE_HELP: &str = "\
Examples:
  seaworthy backup archive --storage /mnt/backups
  seaworthy backup restore --storage /mnt/backups --config node.toml --to-time 2026-12-24T18:30:00Z

This runs until it is stopped, for example as a systemd service. It continues where the archived
log ends. It creates a backup if there is none, or if the managers have already removed the next
entries. It also stores the records of topics and the offsets of consumer groups. A restore
applies both after the backup.";

const RESTORE_TOPIC_HELP: &str = "\
Examples:
  seaworthy backup restore-topic orders
  seaworthy backup restore-topic orders --into orders-old --to-time 2026-12-24T18:30:00Z
  seaworthy backup restore-topic orders --partition 3 --replace

Records keep their offsets and times, and consumer groups get their offsets back. Clients wait until
the restore is complete. If it is interrupted, run it again.";

const ADOPT_HELP: &str = "\
After a restore, the workers of the old cluster keep their tasks but are refused. This command asks
them for their tasks and shows which ones continue. With --yes it lets them register. Tasks that
were created after the backup are unknown to this cluster, and stop. Until then, no old worker is
marked down, and the tasks of lost machines are not replaced.";

/// A time in UTC, in milliseconds since the Unix epoch.
fn utc(text: &str) -> Result<u64, String> {
    let parsed = humantime::parse_rfc3339_weak(text);
    let parsed =
        parsed.map_err(|_| "use a time in UTC, such as 2026-12-24T18:30:00Z".to_owned())?;
    let since = parsed.duration_since(std::time::UNIX_EPOCH);
    let since = since.map_err(|_| "use a time after 1970".to_owned())?;
    Ok(to_millis(since))
}

fn cluster_id(text: &str) -> Result<ClusterId, String> {
    let parsed = u64::from_str_radix(text, 16).map(ClusterId);
    parsed.map_err(|_| "use the id of a cluster, up to 16 hex digits".to_owned())
}

#[derive(Clone, Debug, Subcommand)]
pub enum Backup {
    /// Create a backup of the cluster
    #[command(after_help = CREATE_HELP)]
    Create {
        #[command(flatten)]
        place: StorageArgs,
        /// Afterwards remove the oldest backups of this cluster, except this many
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
        /// Take the snapshot on this manager [default: the most up-to-date follower]
        #[arg(long, value_name = "NAME")]
        node: Option<String>,
        /// A word to recognize the backup by
        #[arg(long, value_name = "TAG")]
        tag: Option<String>,
        /// Copy all records and images again, also those that the last backup has
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        contents: ContentFlags,
    },
    /// Let the cluster create backups regularly
    #[command(subcommand)]
    Schedule(Schedule),
    /// Store the log and the topics next to the backups, so that a restore loses only seconds
    #[command(after_help = ARCHIVE_HELP)]
    Archive {
        #[command(flatten)]
        place: StorageArgs,
        /// Upload interval; a restore loses about twice this much
        #[arg(long, value_name = "TIME", default_value = "2s", value_parser = nonzero_duration)]
        interval: Duration,
        /// Store what is new, then end
        #[arg(long)]
        once: bool,
        /// Only tell the cluster that the archive was stopped for good, which ends its warning
        #[arg(long, conflicts_with = "once")]
        forget: bool,
        /// Create backups without the images that were uploaded to the cluster
        #[arg(long)]
        without_images: bool,
        /// Create backups although they cannot contain the values of secrets
        #[arg(long)]
        without_secrets: bool,
        #[command(flatten)]
        topics: TopicFlags,
    },
    /// List backups
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        place: StorageArgs,
    },
    /// Download a backup and the archived log after it, and verify every byte; exit code 7 for
    /// damage or a gap
    Verify {
        /// Name of the backup [default: the newest one]
        name: Option<String>,
        #[command(flatten)]
        place: StorageArgs,
    },
    /// Create a new cluster from a backup
    #[command(after_help = RESTORE_HELP)]
    Restore {
        /// Name of the backup [default: the newest one]
        name: Option<String>,
        #[command(flatten)]
        place: StorageArgs,
        /// Configuration file of the first manager [env: SEAWORTHY_CONFIG]
        #[arg(long, short, value_name = "FILE")]
        config: Option<String>,
        #[command(flatten)]
        key: KeySource,
        /// Accept the workers of the old cluster at once, as `backup adopt` does
        #[arg(long)]
        adopt_workers: bool,
        /// End with this entry of the log [default: the last archived one]
        #[arg(long, value_name = "INDEX")]
        to_entry: Option<u64>,
        /// End with the last entry before this time, such as 2026-12-24T18:30:00Z
        #[arg(long, value_name = "TIME", value_parser = utc)]
        to_time: Option<u64>,
        #[command(flatten)]
        topics: TopicFlags,
    },
    /// Bring one topic or partition back into the running cluster
    #[command(after_help = RESTORE_TOPIC_HELP)]
    RestoreTopic {
        /// Name of the topic in the backup
        topic: String,
        #[command(flatten)]
        place: StorageArgs,
        /// Only this partition
        #[arg(long, value_name = "NUMBER")]
        partition: Option<u32>,
        /// Give the records to this topic instead
        #[arg(long, value_name = "NAME")]
        into: Option<String>,
        /// Also if the partitions exist: delete their records
        #[arg(long)]
        replace: bool,
        /// Begin with this backup [default: the newest one that has the topic]
        #[arg(long, value_name = "NAME")]
        backup: Option<String>,
        /// End before this time, such as 2026-12-24T18:30:00Z [default: where the archive ends]
        #[arg(long, value_name = "TIME", value_parser = utc)]
        to_time: Option<u64>,
    },
    /// Upload the images in a backup to the workers again; exit code 7 if one fails
    RestoreImages {
        /// Name of the backup [default: the newest one]
        name: Option<String>,
        #[command(flatten)]
        place: StorageArgs,
    },
    /// Give lost volumes their files from a backup; exit code 7 if one stays without
    RestoreVolumes {
        /// Name of the backup [default: the newest one]
        name: Option<String>,
        #[command(flatten)]
        place: StorageArgs,
        /// Only this volume; repeat for several
        #[arg(long = "volume", value_name = "NAME")]
        volumes: Vec<String>,
        /// Also if it still has files: delete them, and restart its tasks
        #[arg(long, requires = "volumes")]
        replace: bool,
        /// Give the files to this volume instead
        #[arg(long, value_name = "NAME", requires = "volumes")]
        into: Option<String>,
    },
    /// Restore a backup to a temporary cluster on this machine, check it, and report how long that
    /// took and how much would be lost; exit code 7 if the check fails
    Drill {
        /// Name of the backup [default: the newest one]
        name: Option<String>,
        #[command(flatten)]
        place: StorageArgs,
        #[command(flatten)]
        key: KeySource,
        #[command(flatten)]
        topics: TopicFlags,
    },
    /// Create the recovery key, which opens the secrets in backups, and show it once
    Key {
        /// Replace the existing key; older backups still need it
        #[arg(long)]
        replace: bool,
    },
    /// Accept the workers of the clusters from which this one was restored
    #[command(after_help = ADOPT_HELP)]
    Adopt {
        /// Also accept the workers of this cluster, which was restored from the same backup before
        #[arg(long, value_name = "CLUSTER", value_parser = cluster_id)]
        from: Option<ClusterId>,
        /// Accept them; without this, only show what happens to their tasks
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Schedule {
    /// Set or replace the schedule
    #[command(after_help = SCHEDULE_HELP)]
    Set {
        /// s3://BUCKET/PREFIX, or a shared directory [env: SEAWORTHY_BACKUP_STORAGE]
        #[arg(long, value_name = "DIR|URL")]
        storage: Option<String>,
        /// Interval between backups
        #[arg(long, value_name = "TIME", default_value = "6h", value_parser = nonzero_duration)]
        every: Duration,
        /// Number of backups to keep, including manual ones in the same storage
        #[arg(long, value_name = "COUNT", default_value_t = 28)]
        keep: u32,
        #[command(flatten)]
        contents: ContentFlags,
    },
    /// Show the schedule, and the results of the last backups
    Show,
    /// Run the scheduled backup now, and wait for it; exit code 7 if it fails
    Run,
    /// Remove the schedule and the warnings about failed backups; stored backups stay
    #[command(visible_aliases = ["remove", "delete"])]
    Rm,
}

/// Where backups are.
#[derive(Clone, Debug, Args)]
pub struct StorageArgs {
    /// Directory, or s3://BUCKET/PREFIX [env: SEAWORTHY_BACKUP_STORAGE]
    #[arg(long, value_name = "DIR|URL")]
    pub storage: Option<String>,
    /// Directory for a temporary copy of the backup [env: TMPDIR] [default: /tmp]
    #[arg(long, value_name = "DIR")]
    pub temp_dir: Option<String>,
}

/// What a backup contains.
#[derive(Clone, Debug, Args)]
pub struct ContentFlags {
    /// Create the backup although it cannot contain the values of secrets
    #[arg(long)]
    pub without_secrets: bool,
    #[command(flatten)]
    pub topics: TopicFlags,
    #[command(flatten)]
    pub volumes: VolumeFlags,
}

/// The topics whose records are copied. Others are empty after a restore.
#[derive(Clone, Debug, Args)]
pub struct TopicFlags {
    /// Only the records of this topic; repeat for several [default: all topics]
    #[arg(long = "topic", value_name = "NAME")]
    pub topics: Vec<String>,
    /// Leave out the records of this topic; repeat for several
    #[arg(long = "exclude-topic", value_name = "NAME")]
    pub excluded: Vec<String>,
    /// Leave out the records of all topics, and the offsets of consumer groups
    #[arg(long, conflicts_with_all = ["topics", "excluded"])]
    pub without_topics: bool,
}

/// The volumes whose files are copied.
#[derive(Clone, Debug, Args)]
pub struct VolumeFlags {
    /// Also the files of this volume; repeat for several [default: those of services with x-backup]
    #[arg(long = "volume", value_name = "NAME")]
    pub volumes: Vec<String>,
    /// The files of all volumes
    #[arg(long)]
    pub all_volumes: bool,
    /// Leave out the files of all volumes
    #[arg(long, conflicts_with_all = ["volumes", "all_volumes"])]
    pub without_volumes: bool,
    /// Leave out the images that were uploaded to the cluster
    #[arg(long)]
    pub without_images: bool,
    /// Longest time for which a volume's writers may be frozen [default: 20s]
    #[arg(long, value_name = "TIME", value_parser = nonzero_duration)]
    pub max_pause: Option<Duration>,
}

/// Where the recovery key comes from.
#[derive(Clone, Debug, Args)]
pub struct KeySource {
    /// File with the recovery key; - for standard input [env: SEAWORTHY_RECOVERY_KEY, the key
    /// itself]
    #[arg(long, value_name = "FILE", conflicts_with = "without_secrets")]
    pub recovery_key_file: Option<String>,
    /// Continue without the recovery key: the values of all secrets are lost
    #[arg(long)]
    pub without_secrets: bool,
}

impl From<TopicFlags> for TopicChoice {
    fn from(flags: TopicFlags) -> Self {
        TopicChoice {
            topics: flags.topics,
            excluded: flags.excluded,
            without_topics: flags.without_topics,
        }
    }
}
