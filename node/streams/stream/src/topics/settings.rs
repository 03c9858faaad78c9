//! The settings of topics: those of Kafka 4, and the three that it has removed.
//!
//! Those that promise something to users are obeyed. Those that only tune Kafka's files are
//! checked, stored and shown, because programs send them, and compare what they read with what they
//! wrote.

use super::{Refusal, refuse};
use crate::ErrorCode;
use ValueType::{Boolean, Int, List, Long, Ratio, Text, Word};
use std::collections::BTreeMap;

/// Longest batch that any topic accepts, bytes.
pub const BATCH_BYTES_MAX: usize = 8 << 20;

pub const IN_SYNC: &str = "min.insync.replicas";
const CLEANUP_POLICY: &str = "cleanup.policy";
const REMOTE_STORAGE: &str = "remote.storage.enable";
const AHEAD: &str = "message.timestamp.after.max.ms";
const BEHIND: &str = "message.timestamp.before.max.ms";
const DIFFERENCE: &str = "message.timestamp.difference.max.ms";

/// All values of a topic together, bytes. Every manager keeps them in memory.
const VALUES_BYTES_MAX: usize = 8 << 10;
/// Retention removes whole segments, so each has at most this fraction of what is kept.
const SEGMENTS_KEPT: u32 = 8;
/// With shorter segments, a fast producer would keep too many files open.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;

/// The settings of a topic, with defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// True if `retention_ms` and `retention_bytes` apply.
    pub has_retention: bool,
    /// True if each key keeps only its last record.
    pub is_compacted: bool,
    /// A tombstone stays for this long after the older records of its key are gone, milliseconds.
    pub delete_retention_ms: i64,
    /// Younger records are not compacted, milliseconds.
    pub compaction_lag_ms: i64,
    /// Share of new bytes from which on a partition is compacted again, thousandths.
    pub dirty_permille: u64,
    /// Records are kept for this long, milliseconds; `None` for ever.
    pub retention_ms: Option<i64>,
    /// Bytes of a partition that are kept; `None` for all.
    pub retention_bytes: Option<u64>,
    /// True if closed segments are copied to remote storage.
    pub is_remote: bool,
    /// Replicas keep remote records for this long, milliseconds; `None` until retention.
    pub local_retention_ms: Option<i64>,
    /// Bytes that each replica keeps although they are remote; `None` for all.
    pub local_retention_bytes: Option<u64>,
    /// Longest batch, bytes.
    pub message_bytes_max: usize,
    /// True if the broker's time replaces the producer's.
    pub has_append_time: bool,
    /// How far the time of a new record may be ahead of the broker's, and behind it.
    pub ahead_ms_max: i64,
    pub behind_ms_max: i64,
    /// Older records are compacted whatever their share.
    pub compaction_lag_ms_max: Option<i64>,
    pub in_sync_min: usize,
    pub is_upload_paused: bool,
    /// See [`Settings::segment_bytes_max`].
    pub segment_bytes: u64,
    /// See [`Settings::segment_ms_max`].
    pub segment_ms: i64,
}

/// The values that a setting can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    Boolean,
    /// From the first number to the second.
    Int(i32, i32),
    /// At least this number.
    Long(i64),
    /// From 0 to 1.
    Ratio,
    Word(&'static [&'static str]),
    Text,
    /// Items with commas between them.
    List,
}

/// Stores a value of the right type. None if it is invalid.
type Read = fn(&mut Settings, &str) -> Option<()>;

pub struct SettingInfo {
    pub name: &'static str,
    pub default: &'static str,
    pub value_type: ValueType,
    pub about: &'static str,
    read: Option<Read>,
}

const NO_LIMIT: &str = "9223372036854775807";
const FILES: &str = "No effect: it tunes Kafka's files.";
const CODEC: &str = "No effect: records keep the compression of their producer.";
const DURABLE: &str = "No effect: each record is synced before it is acknowledged.";
const THROTTLE: &str = "No effect: replication is not throttled.";
const FORMAT: &str = "No effect: all records have the message format 2.";

/// All settings, by name.
pub const SETTINGS: &[SettingInfo] = &[
    obeyed(
        CLEANUP_POLICY,
        "delete",
        List,
        "What happens to old records: `delete` removes them by age and size, `compact` keeps \
         the last one of each key, `compact,delete` does both.",
        |settings, value| {
            for policy in items(value) {
                match policy {
                    "delete" => settings.has_retention = true,
                    "compact" => settings.is_compacted = true,
                    _ => return None,
                }
            }
            Some(())
        },
    ),
    stored("compression.gzip.level", "-1", Int(-1, 9), CODEC),
    stored("compression.lz4.level", "9", Int(1, 17), CODEC),
    stored(
        "compression.type",
        "producer",
        Word(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        CODEC,
    ),
    stored("compression.zstd.level", "3", Int(-131_072, 22), CODEC),
    obeyed(
        "delete.retention.ms",
        "86400000",
        Long(0),
        "How long a compacted topic keeps a tombstone after the older records of its key are \
         gone, milliseconds.",
        |settings, value| set(&mut settings.delete_retention_ms, value.parse().ok()),
    ),
    stored("file.delete.delay.ms", "60000", Long(0), FILES),
    stored("flush.messages", NO_LIMIT, Long(1), DURABLE),
    stored("flush.ms", NO_LIMIT, Long(0), DURABLE),
    stored(
        "follower.replication.throttled.replicas",
        "",
        List,
        THROTTLE,
    ),
    stored("index.interval.bytes", "4096", Int(0, i32::MAX), FILES),
    stored("leader.replication.throttled.replicas", "", List, THROTTLE),
    obeyed(
        "local.retention.bytes",
        "-2",
        Long(-2),
        "Bytes per partition kept on local disks after upload to remote storage; -2 to use \
         retention.bytes.",
        |settings, value| set(&mut settings.local_retention_bytes, limit(value)),
    ),
    obeyed(
        "local.retention.ms",
        "-2",
        Long(-2),
        "How long records are kept on local disks after upload to remote storage, milliseconds; \
         -2 to use retention.ms.",
        |settings, value| set(&mut settings.local_retention_ms, limit(value)),
    ),
    obeyed(
        "max.compaction.lag.ms",
        NO_LIMIT,
        Long(1),
        "Maximum time before a record is compacted, regardless of the dirty ratio, milliseconds.",
        |settings, value| set(&mut settings.compaction_lag_ms_max, limit(value)),
    ),
    obeyed(
        "max.message.bytes",
        "1048588",
        Int(0, i32::MAX),
        "Maximum size of a record batch, bytes. No topic accepts more than 8 MiB.",
        |settings, value| set(&mut settings.message_bytes_max, value.parse().ok()),
    ),
    stored("message.downconversion.enable", "true", Boolean, FORMAT),
    stored("message.format.version", "3.0-IV1", Text, FORMAT),
    obeyed(
        AHEAD,
        "3600000",
        Long(0),
        "How far a record's timestamp may be ahead of the broker's clock, milliseconds.",
        |settings, value| set(&mut settings.ahead_ms_max, value.parse().ok()),
    ),
    obeyed(
        BEHIND,
        NO_LIMIT,
        Long(0),
        "How far a record's timestamp may be behind the broker's clock, milliseconds.",
        |settings, value| set(&mut settings.behind_ms_max, value.parse().ok()),
    ),
    stored(
        DIFFERENCE,
        NO_LIMIT,
        Long(0),
        "Kafka 3's default for both timestamp limits.",
    ),
    obeyed(
        "message.timestamp.type",
        "CreateTime",
        Word(&["CreateTime", "LogAppendTime"]),
        "Whether timestamps are set by the producer (CreateTime) or by the broker \
         (LogAppendTime).",
        |settings, value| {
            set(
                &mut settings.has_append_time,
                Some(value == "LogAppendTime"),
            )
        },
    ),
    obeyed(
        "min.cleanable.dirty.ratio",
        "0.5",
        Ratio,
        "Minimum ratio of uncompacted bytes at which a partition is compacted, from 0 to 1.",
        |settings, value| {
            settings.dirty_permille = (value.parse::<f64>().ok()? * 1_000.0) as u64;
            Some(())
        },
    ),
    obeyed(
        "min.compaction.lag.ms",
        "0",
        Long(0),
        "Minimum age of a record before it is compacted, milliseconds.",
        |settings, value| set(&mut settings.compaction_lag_ms, value.parse().ok()),
    ),
    obeyed(
        IN_SYNC,
        "1",
        Int(1, i32::MAX),
        "A record is acknowledged when it is durable on a quorum of the replicas. This setting \
         cannot require more.",
        |settings, value| set(&mut settings.in_sync_min, value.parse().ok()),
    ),
    stored("preallocate", "false", Boolean, FILES),
    obeyed(
        "remote.log.copy.disable",
        "false",
        Boolean,
        "Whether uploads of further segments to remote storage are disabled.",
        |settings, value| set(&mut settings.is_upload_paused, boolean(value)),
    ),
    stored(
        "remote.log.delete.on.disable",
        "false",
        Boolean,
        "No effect: remote storage cannot be turned off.",
    ),
    obeyed(
        REMOTE_STORAGE,
        "false",
        Boolean,
        "Whether closed segments are copied to remote storage.",
        |settings, value| set(&mut settings.is_remote, boolean(value)),
    ),
    obeyed(
        "retention.bytes",
        "-1",
        Long(i64::MIN),
        "Maximum bytes retained per partition; -1 for no limit.",
        |settings, value| set(&mut settings.retention_bytes, limit(value)),
    ),
    obeyed(
        "retention.ms",
        "604800000",
        Long(-1),
        "How long records are retained, milliseconds; -1 for no limit.",
        |settings, value| set(&mut settings.retention_ms, limit(value)),
    ),
    obeyed(
        "segment.bytes",
        "1073741824",
        Int(14, i32::MAX),
        "Size at which a segment is rolled, bytes. The effective value is between 1 MiB and 64 \
         MiB.",
        |settings, value| set(&mut settings.segment_bytes, value.parse().ok()),
    ),
    stored("segment.index.bytes", "10485760", Int(4, i32::MAX), FILES),
    stored("segment.jitter.ms", "0", Long(0), FILES),
    obeyed(
        "segment.ms",
        "604800000",
        Long(1),
        "Maximum time from a segment's first record until the segment is rolled, milliseconds.",
        |settings, value| set(&mut settings.segment_ms, value.parse().ok()),
    ),
    stored(
        "unclean.leader.election.enable",
        "false",
        Boolean,
        "No effect: a leader always has all acknowledged records.",
    ),
];

impl Settings {
    /// The defaults, changed by `settings`.
    pub fn read(settings: &BTreeMap<String, String>) -> Result<Settings, Refusal> {
        if settings.values().map(String::len).sum::<usize>() > VALUES_BYTES_MAX {
            return invalid(format!(
                "the values of all settings have more than {VALUES_BYTES_MAX} bytes"
            ));
        }
        for (name, value) in settings {
            let Some(info) = SettingInfo::find(name) else {
                return invalid(format!("there is no setting {name}"));
            };
            if !info.value_type.accepts(value.trim()) {
                return invalid(format!(
                    "{name} = {value} is invalid: use {}",
                    info.value_type
                ));
            }
        }
        let mut read = Settings::default();
        for (info, store) in SETTINGS.iter().filter_map(|info| Some((info, info.read?))) {
            let value = info.value(settings);
            if store(&mut read, value.trim()).is_none() {
                return invalid(format!(
                    "{} = {value} is invalid. {}",
                    info.name, info.about
                ));
            }
        }
        read.message_bytes_max = read.message_bytes_max.min(BATCH_BYTES_MAX);
        if read.is_remote && read.is_compacted {
            return invalid(format!(
                "a compacted topic cannot have {REMOTE_STORAGE}=true"
            ));
        }
        if read
            .compaction_lag_ms_max
            .is_some_and(|most| most < read.compaction_lag_ms)
        {
            return invalid("max.compaction.lag.ms is less than min.compaction.lag.ms");
        }
        Ok(read)
    }

    /// Checks that a topic with the settings `before` may get these.
    pub fn check_change(&self, before: &BTreeMap<String, String>) -> Result<(), Refusal> {
        if !self.is_remote && is_remote(before) {
            return invalid(format!(
                "{REMOTE_STORAGE} cannot be turned off: records may be only in remote storage. \
                 To keep new ones on the disks, set remote.log.copy.disable=true"
            ));
        }
        Ok(())
    }

    /// Checks that a partition with so many replicas keeps the promise of `min.insync.replicas`.
    /// As in Kafka, that never asks for more replicas than there are.
    pub fn check_replicas(&self, replicas: usize) -> Result<(), Refusal> {
        let (wanted, majority) = (self.in_sync_min, replicas / 2 + 1);
        if wanted.min(replicas) > majority {
            return invalid(format!(
                "{IN_SYNC} = {wanted} is not supported with {replicas} replicas: a record is \
                 acknowledged when it is durable on {majority} of them"
            ));
        }
        Ok(())
    }

    /// The length at which a segment is closed, unless the broker has a lower limit.
    pub fn segment_bytes_max(&self) -> u64 {
        let kept = self.retention_bytes.filter(|_| self.has_retention);
        let share = kept.map_or(u64::MAX, |bytes| bytes / u64::from(SEGMENTS_KEPT));
        self.segment_bytes.min(share).max(SEGMENT_BYTES_MIN)
    }

    /// The time after its first record at which a segment is closed.
    pub fn segment_ms_max(&self) -> i64 {
        self.segment_ms.min(self.period_ms().unwrap_or(i64::MAX))
    }

    /// The longest time by which a segment may delay retention.
    pub fn period_ms(&self) -> Option<i64> {
        let kept = self.retention_ms.filter(|_| self.has_retention);
        kept.map(|age_ms| age_ms / i64::from(SEGMENTS_KEPT))
    }
}

impl SettingInfo {
    pub fn find(name: &str) -> Option<&'static SettingInfo> {
        let at = SETTINGS.binary_search_by_key(&name, |info| info.name);
        at.ok().map(|at| &SETTINGS[at])
    }

    /// Its value for a topic that has set `own`.
    pub fn value<'a>(&self, own: &'a BTreeMap<String, String>) -> &'a str {
        let inherited = || {
            own.get(DIFFERENCE)
                .filter(|_| matches!(self.name, AHEAD | BEHIND))
        };
        own.get(self.name)
            .or_else(inherited)
            .map_or(self.default, String::as_str)
    }

    pub fn has_effect(&self) -> bool {
        self.read.is_some()
    }
}

impl ValueType {
    fn accepts(self, value: &str) -> bool {
        match self {
            Boolean => boolean(value).is_some(),
            Int(least, most) => value
                .parse()
                .is_ok_and(|number| (least..=most).contains(&number)),
            Long(least) => value.parse().is_ok_and(|number: i64| number >= least),
            Ratio => value
                .parse()
                .is_ok_and(|ratio: f64| (0.0..=1.0).contains(&ratio)),
            Word(words) => words.contains(&value),
            Text | List => true,
        }
    }
}

impl std::fmt::Display for ValueType {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Boolean => write!(out, "true or false"),
            Int(least, most) => write!(out, "a whole number from {least} to {most}"),
            Long(i64::MIN) => write!(out, "a whole number"),
            Long(least) => write!(out, "a whole number of at least {least}"),
            Ratio => write!(out, "a number from 0 to 1"),
            Word(words) => write!(out, "one of {}", words.join(", ")),
            Text | List => write!(out, "a text"),
        }
    }
}

/// Whether a topic with these settings has remote storage.
pub fn is_remote(settings: &BTreeMap<String, String>) -> bool {
    settings
        .get(REMOTE_STORAGE)
        .and_then(|on| boolean(on.trim()))
        == Some(true)
}

/// The items of a [`ValueType::List`].
pub fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

const fn stored(
    name: &'static str,
    default: &'static str,
    value_type: ValueType,
    about: &'static str,
) -> SettingInfo {
    SettingInfo {
        name,
        default,
        value_type,
        about,
        read: None,
    }
}

const fn obeyed(
    name: &'static str,
    default: &'static str,
    value_type: ValueType,
    about: &'static str,
    read: Read,
) -> SettingInfo {
    SettingInfo {
        read: Some(read),
        ..stored(name, default, value_type, about)
    }
}

fn set<T>(field: &mut T, value: Option<T>) -> Option<()> {
    *field = value?;
    Some(())
}

/// A negative number means no limit, and so does the greatest one.
fn limit<T: TryFrom<i64>>(value: &str) -> Option<Option<T>> {
    let number: i64 = value.parse().ok()?;
    Some(
        T::try_from(number)
            .ok()
            .filter(|_| (0..i64::MAX).contains(&number)),
    )
}

fn boolean(value: &str) -> Option<bool> {
    let is_true = value.eq_ignore_ascii_case("true");
    (is_true || value.eq_ignore_ascii_case("false")).then_some(is_true)
}

fn invalid<T>(message: impl Into<String>) -> Result<T, Refusal> {
    refuse(ErrorCode::InvalidConfig, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(name: &str, value: &str) -> BTreeMap<String, String> {
        BTreeMap::from([(name.to_owned(), value.to_owned())])
    }

    fn read(name: &str, value: &str) -> Settings {
        Settings::read(&settings(name, value)).unwrap()
    }

    #[test]
    fn a_tool_can_write_back_all_that_it_has_read() {
        assert!(SETTINGS.is_sorted_by_key(|info| info.name));
        let all = SETTINGS
            .iter()
            .flat_map(|info| settings(info.name, info.default));
        assert_eq!(
            Settings::read(&all.collect()).unwrap(),
            read("preallocate", " TRUE")
        );
    }

    #[test]
    fn segments_are_a_fraction_of_what_is_kept() {
        assert_eq!(read("retention.ms", "8000").segment_ms_max(), 1_000);
        assert_eq!(read("segment.ms", "5").segment_ms_max(), 5);
        assert_eq!(
            read(CLEANUP_POLICY, "compact").segment_ms_max(),
            604_800_000
        );
        assert_eq!(
            read("retention.bytes", "16000000").segment_bytes_max(),
            2_000_000
        );
        assert_eq!(read("segment.bytes", "14").segment_bytes_max(), 1 << 20);
    }

    #[test]
    fn no_more_than_a_majority_is_promised() {
        let is_kept = |replicas| read(IN_SYNC, "3").check_replicas(replicas).is_ok();
        assert_eq!(
            [1, 2, 3, 4, 5].map(is_kept),
            [true, true, false, true, true]
        );
    }

    #[test]
    fn the_old_limit_of_timestamps_sets_both_new_ones() {
        let read = read(DIFFERENCE, "5");
        assert_eq!((read.ahead_ms_max, read.behind_ms_max), (5, 5));
    }

    #[test]
    fn settings_are_read_with_their_defaults() {
        let read = Settings::read(&settings("retention.bytes", "5000")).unwrap();
        assert_eq!(read.retention_bytes, Some(5000));
        assert_eq!(read.retention_ms, Some(7 * 86_400_000));
        assert_eq!(read.message_bytes_max, 1_048_588);
    }

    #[test]
    fn remote_storage_excludes_compaction_and_stays_on() {
        let on = settings(REMOTE_STORAGE, "true");
        let with = |name, value| {
            let all = on.clone().into_iter().chain(settings(name, value));
            Settings::read(&all.collect())
        };
        let read = with("local.retention.ms", "0").unwrap();
        assert_eq!(read.local_retention_ms, Some(0));
        assert_eq!(read.check_change(&on), Ok(()));
        assert!(with("local.retention.bytes", "-3").is_err());
        assert!(with(CLEANUP_POLICY, "compact,delete").is_err());
        let off = with(REMOTE_STORAGE, "false").unwrap();
        assert!(off.check_change(&on).is_err());
    }

    #[test]
    fn the_cleanup_policy_is_a_list() {
        let policy = |value| {
            let read = Settings::read(&settings(CLEANUP_POLICY, value)).ok()?;
            Some((read.is_compacted, read.has_retention))
        };
        assert_eq!(policy("delete"), Some((false, true)));
        assert_eq!(policy("compact"), Some((true, false)));
        assert_eq!(policy("delete, compact"), Some((true, true)));
        assert_eq!(
            (policy(""), policy("compact,archive")),
            (Some((false, false)), None)
        );
        for (name, value) in [
            ("delete.retention.ms", "-1"),
            ("compression.type", "zip"),
            ("segment.mss", "1"),
            ("min.compaction.lag.ms", "-1"),
            ("min.cleanable.dirty.ratio", "1.5"),
            ("min.cleanable.dirty.ratio", "NaN"),
        ] {
            assert!(Settings::read(&settings(name, value)).is_err(), "{name}");
        }
    }
}
