//! The command line of backups.

use super::retention::RetentionFlags;
use crate::args::{nonzero_duration, to_millis};
use base::types::ClusterId;
use clap::{Args, Subcommand};
use operator::backups::topics::TopicChoice;
use std::time::Duration;

const CREATE_HELP: &str = "\
Examples:
  seaworthy backup create --storage /mnt/backups
  seaworthy backup create --storage s3://my-bucket/seaworthy --keep-daily 7d --tag before-upgrade
  seaworthy backup create --storage /mnt/backups --exclude-topic logs

The backup is taken while the cluster is running, includes all topics, and is verified after it is
stored. For S3, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and, for other providers,
AWS_ENDPOINT_URL. With any --keep flag, older backups are pruned afterwards. For scheduled backups,
see `seaworthy backup schedule`.";

const SCHEDULE_HELP: &str = "\
Examples:
  seaworthy backup schedule set --storage s3://my-bucket/seaworthy
  seaworthy backup schedule set --storage /mnt/backups --every 1h --keep-daily 90d --all-volumes

The managers check the storage, and the first backup starts immediately. For S3, set the same AWS_
variables as for `backup create`; the cluster stores them encrypted. A directory must already exist
and be shared by all managers, such as an NFS mount. The cluster needs a recovery key. It prunes
after each backup, unless its credentials may not delete; then run `seaworthy backup prune`.";

const PRUNE_HELP: &str = "\
Examples:
  seaworthy backup prune --storage /mnt/backups --keep-daily 30d --dry-run
  seaworthy backup prune --storage s3://my-bucket/seaworthy --keep-daily 90d --recovery-key-file key.txt

With the recovery key it needs no cluster, so it can run on a machine that has the only credentials
that may delete. It is safe while backups are created. It does not use the schedule's policy, so
--keep-daily is required.";

const RESTORE_HELP: &str = "\
Example:
  seaworthy backup restore --storage /mnt/backups --config node.toml --recovery-key-file key.txt

Creates a new cluster in the empty data directory of node.toml, with this machine as its only voter.
Start it, then start the other managers in its configuration with empty data directories; they copy
the state and become voters. Managers of the old cluster are rejected. Its workers keep running
their tasks, but are rejected until you run `seaworthy backup adopt --yes`. This machine needs
enough disk space for all topics.";

const ARCHIVE_HELP: &str = "\
Examples:
  seaworthy backup archive --storage /mnt/backups
  seaworthy backup restore --storage /mnt/backups --config node.toml --to-time 2026-12-24T18:30:00Z

Runs until it is stopped, for example as a systemd service, and resumes from the end of the archived
log. It creates a backup if there is none, or if the managers have already discarded the next log
entries. It also archives topic records and consumer group offsets. A restore replays the archive on
top of the backup.";

const RESTORE_TOPIC_HELP: &str = "\
Examples:
  seaworthy backup restore-topic orders
  seaworthy backup restore-topic orders --into orders-old --to-time 2026-12-24T18:30:00Z
  seaworthy backup restore-topic orders --partition 3 --replace

Records keep their offsets and timestamps, and consumer group offsets are restored. Clients wait
until the restore is complete. If it is interrupted, run it again. For a topic of a stack, use
`seaworthy stack restore STACK --topic TOPIC`.";

const RESTORE_IMAGES_HELP: &str = "\
Use it after `seaworthy backup restore`. `seaworthy stack restore` and `seaworthy init
--from-backup` bring the images along.";

const RESTORE_VOLUMES_HELP: &str = "\
For a volume of a stack, use `seaworthy stack restore STACK --volume VOLUME`, whose restore points
are newer. Use this command also for what no point has: an `x-backup` dump, or a backup of 0.2.";

const RESTIC_HELP: &str = "\
Example:
  eval \"$(seaworthy backup restic-env shop-data --recovery-key-file key.txt)\"
  restic --no-lock restore \"$SNAPSHOT\" --target parts

The output includes the password of the volume's repository. Never let restic change a repository:
`seaworthy backup prune` frees its space.";

const ADOPT_HELP: &str = "\
After a restore, the workers of the old cluster keep running their tasks, but the new cluster
rejects them. This command queries their tasks and shows which ones would keep running. With --yes,
it lets the workers register. Tasks created after the backup are unknown to this cluster, and are
stopped. Until you adopt the workers, none of them is marked down, and the tasks of lost machines
are not replaced.";

/// A time in UTC, in milliseconds since the Unix epoch.
pub(crate) fn utc(text: &str) -> Result<u64, String> {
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
        #[command(flatten)]
        retention: RetentionFlags,
        /// Keep only this many backups. Timers from 0.2 pass it, and must not fail unnoticed
        #[arg(long, hide = true, conflicts_with = "RetentionFlags")]
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
        /// Create an unencrypted backup without secret values, if there is no recovery key
        #[arg(long)]
        without_secrets: bool,
        /// Take the snapshot on this manager [default: the most up-to-date follower]
        #[arg(long, value_name = "NAME")]
        node: Option<String>,
        /// Tag that identifies the backup
        #[arg(long, value_name = "TAG")]
        tag: Option<String>,
        /// Rely on no earlier backup: copy all records and images, and verify all data of volumes
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        contents: ContentFlags,
    },
    /// Manage scheduled backups
    #[command(subcommand)]
    Schedule(Schedule),
    /// Continuously archive the log and topics, so that a restore loses only seconds of data
    #[command(after_help = ARCHIVE_HELP)]
    Archive {
        #[command(flatten)]
        place: StorageArgs,
        /// Upload interval; a restore loses about twice this much time
        #[arg(long, value_name = "TIME", default_value = "2s", value_parser = nonzero_duration)]
        interval: Duration,
        /// Archive new data once, then exit
        #[arg(long)]
        once: bool,
        /// Only tell the cluster that archiving has stopped permanently, which clears its warning
        #[arg(long, conflicts_with = "once")]
        forget: bool,
        /// Exclude uploaded images from backups
        #[arg(long)]
        without_images: bool,
        /// Create unencrypted backups without secret values, if there is no recovery key
        #[arg(long)]
        without_secrets: bool,
        #[command(flatten)]
        topics: TopicFlags,
    },
    /// Remove the backups that a retention policy does not keep
    #[command(after_help = PRUNE_HELP)]
    Prune {
        #[command(flatten)]
        place: StorageArgs,
        #[command(flatten)]
        retention: RetentionFlags,
        /// Only list the backups that would be removed
        #[arg(long)]
        dry_run: bool,
    },
    /// List backups, and show the size of the storage
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        place: StorageArgs,
    },
    /// Verify a backup, its archived log and the newest restore points; exit code 7 on a fault
    Verify {
        /// Name of the backup [default: the latest]
        name: Option<String>,
        #[command(flatten)]
        place: StorageArgs,
    },
    /// Restore a backup as a new cluster
    #[command(after_help = RESTORE_HELP)]
    Restore {
        /// Name of the backup [default: the latest]
        name: Option<String>,
        #[command(flatten)]
        place: StorageArgs,
        /// Configuration file of the first manager [env: SEAWORTHY_CONFIG]
        #[arg(long, short, value_name = "FILE")]
        config: Option<String>,
        /// Discard all secret values; an encrypted backup still needs a recovery key or its cluster
        #[arg(long)]
        without_secrets: bool,
        /// Adopt the workers of the old cluster immediately, as `backup adopt` does
        #[arg(long)]
        adopt_workers: bool,
        /// Restore up to and including this log entry [default: the last archived entry]
        #[arg(long, value_name = "INDEX")]
        to_entry: Option<u64>,
        /// Restore up to the last log entry before this time, such as 2026-12-24T18:30:00Z
        #[arg(long, value_name = "TIME", value_parser = utc)]
        to_time: Option<u64>,
        #[command(flatten)]
        topics: TopicFlags,
    },
    /// Restore a topic that belongs to no stack, or one of its partitions
    #[command(after_help = RESTORE_TOPIC_HELP)]
    RestoreTopic {
        /// Name of the topic in the backup
        topic: String,
        #[command(flatten)]
        place: StorageArgs,
        /// Restore only this partition
        #[arg(long, value_name = "NUMBER")]
        partition: Option<u32>,
        /// Restore into this topic instead
        #[arg(long, value_name = "NAME")]
        into: Option<String>,
        /// Overwrite existing partitions, deleting their records
        #[arg(long)]
        replace: bool,
        /// Backup to start from [default: the latest that contains the topic]
        #[arg(long, value_name = "NAME")]
        backup: Option<String>,
        /// Restore the records before this time, such as 2026-12-24T18:30:00Z [default: the end of
        /// the archive]
        #[arg(long, value_name = "TIME", value_parser = utc)]
        to_time: Option<u64>,
    },
    /// Restore the images of a backup to the workers; exit code 7 if an upload fails
    #[command(after_help = RESTORE_IMAGES_HELP)]
    RestoreImages {
        /// Name of the backup [default: the latest]
        name: Option<String>,
        #[command(flatten)]
        place: StorageArgs,
    },
    /// Restore lost volumes that belong to no stack; exit code 7 if one is not restored
    #[command(after_help = RESTORE_VOLUMES_HELP)]
    RestoreVolumes {
        /// Name of the backup [default: the latest]
        name: Option<String>,
        #[command(flatten)]
        place: StorageArgs,
        /// Restore only this volume; repeatable
        #[arg(long = "volume", value_name = "NAME")]
        volumes: Vec<String>,
        /// Overwrite a volume that still has files: delete them, and restart its tasks
        #[arg(long, requires = "volumes")]
        replace: bool,
        /// Restore into this volume instead
        #[arg(long, value_name = "NAME", requires = "volumes")]
        into: Option<String>,
    },
    /// Print the variables with which restic reads a volume from the storage, without a cluster
    #[command(after_help = RESTIC_HELP)]
    ResticEnv {
        /// Name of the volume
        volume: String,
        #[command(flatten)]
        place: StorageArgs,
        /// Backup to read [default: the latest that contains the volume]
        #[arg(long, value_name = "NAME")]
        backup: Option<String>,
        /// Read a restore point of this stack instead of a backup
        #[arg(long, value_name = "NAME", conflicts_with = "backup")]
        stack: Option<String>,
        /// With --stack: the point to read [default: the latest that contains the volume]
        #[arg(long, value_name = "ID", requires = "stack")]
        point: Option<u64>,
    },
    /// Test a restore in a temporary cluster on this machine, and report the recovery time and data
    /// loss; exit code 7 if the check fails
    Drill {
        /// Name of the backup [default: the latest]
        name: Option<String>,
        #[command(flatten)]
        place: StorageArgs,
        /// Discard all secret values; an encrypted backup still needs a recovery key or its cluster
        #[arg(long)]
        without_secrets: bool,
        #[command(flatten)]
        topics: TopicFlags,
    },
    /// Create the recovery key, which decrypts backups; it is shown only once
    Key {
        /// Replace the existing key; the secrets in older backups still need the old key
        #[arg(long)]
        replace: bool,
    },
    /// Adopt the workers of the clusters that this one was restored from
    #[command(after_help = ADOPT_HELP)]
    Adopt {
        /// Also adopt the workers of this cluster, an earlier restore of the same backup
        #[arg(long, value_name = "CLUSTER", value_parser = cluster_id)]
        from: Option<ClusterId>,
        /// Adopt the workers; without this flag, only show what would happen to their tasks
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Schedule {
    /// Set or replace the schedule
    #[command(after_help = SCHEDULE_HELP)]
    Set {
        /// Backup storage: s3://BUCKET/PREFIX, or a shared directory [env:
        /// SEAWORTHY_BACKUP_STORAGE]
        #[arg(long, value_name = "DIR|URL")]
        storage: Option<String>,
        /// Interval between backups
        #[arg(long, value_name = "TIME", default_value = "6h", value_parser = nonzero_duration)]
        every: Duration,
        /// Interval between the restore points of a stack; 12 times as long with local volumes
        #[arg(long, value_name = "TIME", default_value = "5m", value_parser = nonzero_duration)]
        points_every: Duration,
        /// Take restore points only for `stack backup` and `stack restore`; --without-volumes
        /// implies this
        #[arg(long, conflicts_with = "points_every")]
        without_points: bool,
        #[command(flatten)]
        retention: RetentionFlags,
        #[command(flatten)]
        contents: Box<ContentFlags>,
    },
    /// Show the schedule, and the results of the last backups
    Show,
    /// Run the scheduled backup now, and wait for it; exit code 7 if it fails
    Run,
    /// Remove the schedule and its warnings about failed backups; existing backups are kept
    #[command(visible_aliases = ["remove", "delete"])]
    Rm,
}

/// Where backups are.
#[derive(Clone, Debug, Args)]
pub struct StorageArgs {
    /// Backup storage: a directory, or s3://BUCKET/PREFIX [env: SEAWORTHY_BACKUP_STORAGE]
    #[arg(long, value_name = "DIR|URL")]
    pub storage: Option<String>,
    /// Directory for a temporary copy of the backup [env: TMPDIR] [default: /tmp]
    #[arg(long, value_name = "DIR")]
    pub temp_dir: Option<String>,
    /// File containing the recovery key; - for standard input [env: SEAWORTHY_RECOVERY_KEY, the key
    /// itself] [default: the cluster provides the keys of the storage]
    #[arg(long, value_name = "FILE")]
    pub recovery_key_file: Option<String>,
}

/// What a backup contains.
#[derive(Clone, Debug, Args)]
pub struct ContentFlags {
    #[command(flatten)]
    pub topics: TopicFlags,
    #[command(flatten)]
    pub volumes: VolumeFlags,
}

/// The topics whose records are copied. Others are empty after a restore.
#[derive(Clone, Debug, Args)]
pub struct TopicFlags {
    /// Include only the records of this topic; repeatable [default: all topics]
    #[arg(long = "topic", value_name = "NAME")]
    pub topics: Vec<String>,
    /// Exclude the records of this topic; repeatable
    #[arg(long = "exclude-topic", value_name = "NAME")]
    pub excluded: Vec<String>,
    /// Exclude the records of all topics, and consumer group offsets
    #[arg(long, conflicts_with_all = ["topics", "excluded"])]
    pub without_topics: bool,
}

/// The volumes whose files are copied.
#[derive(Clone, Debug, Args)]
pub struct VolumeFlags {
    /// Also include this volume; repeatable [default: the volumes of services with x-backup]
    #[arg(long = "volume", value_name = "NAME")]
    pub volumes: Vec<String>,
    /// Include all volumes
    #[arg(long)]
    pub all_volumes: bool,
    /// Exclude all volumes
    #[arg(long, conflicts_with_all = ["volumes", "all_volumes"])]
    pub without_volumes: bool,
    /// Exclude uploaded images
    #[arg(long)]
    pub without_images: bool,
    /// Maximum time that a volume's writers may be frozen [default: 20s]
    #[arg(long, value_name = "TIME", value_parser = nonzero_duration)]
    pub max_pause: Option<Duration>,
}

/// Where the recovery key comes from.
#[derive(Clone, Debug, Args)]
pub struct KeySource {
    /// File containing the recovery key; - for standard input [env: SEAWORTHY_RECOVERY_KEY, the key
    /// itself]
    #[arg(long, value_name = "FILE", conflicts_with = "without_secrets")]
    pub recovery_key_file: Option<String>,
    /// Continue without the recovery key; all secret values are lost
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
