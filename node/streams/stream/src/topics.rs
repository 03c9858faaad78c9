//! The names and settings of topics.
//!
//! Settings have Kafka's names. A setting that this version does not have is refused, not ignored.

use crate::ErrorCode;
use std::collections::BTreeMap;

const NAME_BYTES_MAX: usize = 249;

/// The id of a topic in Kafka's protocol. A later topic of the same name has another one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicId(pub u128);

impl TopicId {
    /// In a message that has the name instead.
    pub const NONE: TopicId = TopicId(0);

    /// The id of the topic that the entry `created` has created. It has a hash (FNV-1a) of the name:
    /// after a failover, clients bring ids to a cluster in which that entry created another topic.
    pub fn new(name: &str, created: u64) -> TopicId {
        let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        // Tools write ids in Base64. Without the first bit, none begins with a hyphen.
        TopicId(u128::from(hash >> 1) << 64 | u128::from(created))
    }

    /// Index of the entry that has created the topic.
    pub fn created(self) -> u64 {
        self.0 as u64
    }
}

impl std::fmt::Debug for TopicId {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut text = format!("{:032x}", self.0);
        for at in [20, 16, 12, 8] {
            text.insert(at, '-');
        }
        out.write_str(&text)
    }
}

/// A refusal with the reason for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: ErrorCode,
    pub message: String,
}

pub fn refuse<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal {
        code,
        message: message.into(),
    })
}

/// Checks a name by Kafka's rules.
pub fn check_name(name: &str) -> Result<(), Refusal> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let valid = !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name != "."
        && name != ".."
        && name.bytes().all(plain);
    if valid {
        Ok(())
    } else {
        refuse(
            ErrorCode::InvalidTopic,
            format!(
                "invalid topic name: use 1 to {NAME_BYTES_MAX} letters, digits, dots, underscores \
                 and hyphens"
            ),
        )
    }
}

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
}

/// A setting for people: name, default, description.
pub struct SettingInfo {
    pub name: &'static str,
    pub default: &'static str,
    pub is_number: bool,
    pub about: &'static str,
    read: fn(&mut Settings, &str) -> Option<()>,
}

/// The only setting whose value is a list, with commas.
pub const CLEANUP_POLICY: &str = "cleanup.policy";

pub const REMOTE_STORAGE: &str = "remote.storage.enable";

/// All settings.
pub const SETTINGS: &[SettingInfo] = &[
    SettingInfo {
        name: CLEANUP_POLICY,
        default: "delete",
        is_number: false,
        about: "What happens to old records: `delete` removes them by age and size, `compact` \
                keeps the last one of each key, `compact,delete` does both.",
        read: |settings, value| {
            for policy in value.split(',') {
                match policy.trim() {
                    "delete" => settings.has_retention = true,
                    "compact" => settings.is_compacted = true,
                    _ => return None,
                }
            }
            Some(())
        },
    },
    SettingInfo {
        name: "delete.retention.ms",
        default: "86400000",
        is_number: true,
        about: "How long a compacted topic keeps a tombstone after the older records of its key \
                are gone, milliseconds.",
        read: |settings, value| {
            settings.delete_retention_ms = limit(value)??;
            Some(())
        },
    },
    SettingInfo {
        name: "local.retention.bytes",
        default: "-2",
        is_number: true,
        about: "Bytes of each partition that stay on the disks after they are in remote storage; \
                -2 for all that retention keeps.",
        read: |settings, value| {
            settings.local_retention_bytes = local_limit(value)?.map(i64::cast_unsigned);
            Some(())
        },
    },
    SettingInfo {
        name: "local.retention.ms",
        default: "-2",
        is_number: true,
        about: "Age up to which records stay on the disks after they are in remote storage, \
                milliseconds; -2 for all that retention keeps.",
        read: |settings, value| {
            settings.local_retention_ms = local_limit(value)?;
            Some(())
        },
    },
    SettingInfo {
        name: "max.message.bytes",
        default: "1048588",
        is_number: true,
        about: "Longest batch, bytes.",
        read: |settings, value| {
            let bytes = value
                .parse()
                .ok()
                .filter(|bytes| *bytes <= BATCH_BYTES_MAX)?;
            settings.message_bytes_max = bytes;
            Some(())
        },
    },
    SettingInfo {
        name: "message.timestamp.type",
        default: "CreateTime",
        is_number: false,
        about: "Whether records have the time of the producer (CreateTime) or of the broker \
                (LogAppendTime).",
        read: |settings, value| {
            settings.has_append_time = match value {
                "CreateTime" => false,
                "LogAppendTime" => true,
                _ => return None,
            };
            Some(())
        },
    },
    SettingInfo {
        name: "min.cleanable.dirty.ratio",
        default: "0.5",
        is_number: false,
        about: "Share of new bytes from which on a partition is compacted again, from 0 to 1.",
        read: |settings, value| {
            let ratio: f64 = value.parse().ok()?;
            settings.dirty_permille = (ratio * 1_000.0) as u64;
            (0.0..=1.0).contains(&ratio).then_some(())
        },
    },
    SettingInfo {
        name: "min.compaction.lag.ms",
        default: "0",
        is_number: true,
        about: "Younger records are not compacted, milliseconds.",
        read: |settings, value| {
            settings.compaction_lag_ms = limit(value)??;
            Some(())
        },
    },
    SettingInfo {
        name: REMOTE_STORAGE,
        default: "false",
        is_number: false,
        about: "Whether closed segments are copied to remote storage: true or false.",
        read: |settings, value| {
            settings.is_remote = value.parse().ok()?;
            Some(())
        },
    },
    SettingInfo {
        name: "retention.bytes",
        default: "-1",
        is_number: true,
        about: "Bytes of each partition that are kept; -1 for all.",
        read: |settings, value| {
            settings.retention_bytes = limit(value)?.map(i64::cast_unsigned);
            Some(())
        },
    },
    SettingInfo {
        name: "retention.ms",
        default: "604800000",
        is_number: true,
        about: "How long records are kept, milliseconds; -1 for ever.",
        read: |settings, value| {
            settings.retention_ms = limit(value)?;
            Some(())
        },
    },
];

/// Longest batch that any topic accepts, bytes.
pub const BATCH_BYTES_MAX: usize = 8 << 20;

/// A number that is not negative, or -1 for no limit.
fn limit(value: &str) -> Option<Option<i64>> {
    match value.parse().ok()? {
        -1 => Some(None),
        number if number >= 0 => Some(Some(number)),
        _ => None,
    }
}

/// As [`limit`]. Kafka's -2 stands for the limit of the whole partition, which applies anyway.
fn local_limit(value: &str) -> Option<Option<i64>> {
    limit(if value == "-2" { "-1" } else { value })
}

impl Settings {
    /// The defaults, changed by `settings`.
    pub fn read(settings: &BTreeMap<String, String>) -> Result<Settings, Refusal> {
        let mut read = Settings::default();
        for info in SETTINGS {
            let value = settings.get(info.name).map_or(info.default, String::as_str);
            if (info.read)(&mut read, value).is_none() {
                let message = format!("{} = {value} is not supported. {}", info.name, info.about);
                return refuse(ErrorCode::InvalidConfig, message);
            }
        }
        let known = |name: &str| SETTINGS.iter().any(|info| info.name == name);
        if let Some(name) = settings.keys().find(|name| !known(name)) {
            return refuse(
                ErrorCode::InvalidConfig,
                format!("there is no setting {name}"),
            );
        }
        if read.is_remote && read.is_compacted {
            let message = format!("a compacted topic cannot have {REMOTE_STORAGE}=true");
            return refuse(ErrorCode::InvalidConfig, message);
        }
        let has_limit = read.local_retention_ms.is_some() || read.local_retention_bytes.is_some();
        if has_limit && !read.is_remote {
            let message = format!("a local retention needs {REMOTE_STORAGE}=true");
            return refuse(ErrorCode::InvalidConfig, message);
        }
        Ok(read)
    }

    /// Checks that a topic with the settings `before` may get these.
    pub fn check_change(&self, before: &BTreeMap<String, String>) -> Result<(), Refusal> {
        if !self.is_remote && is_remote(before) {
            let message = format!(
                "{REMOTE_STORAGE} cannot be turned off: records may be only in remote storage. \
                 To keep new ones on the disks, remove the local retention"
            );
            return refuse(ErrorCode::InvalidConfig, message);
        }
        Ok(())
    }
}

/// Whether a topic with these settings has remote storage.
pub fn is_remote(settings: &BTreeMap<String, String>) -> bool {
    settings.get(REMOTE_STORAGE).is_some_and(|on| on == "true")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(name: &str, value: &str) -> BTreeMap<String, String> {
        BTreeMap::from([(name.to_owned(), value.to_owned())])
    }

    #[test]
    fn names_have_the_rules_of_kafka() {
        for name in ["a", "a.b-c_9", &"x".repeat(249)] {
            assert_eq!(check_name(name), Ok(()));
        }
        for name in ["", ".", "..", "a/b", "\u{e4}", &"x".repeat(250)] {
            assert_eq!(check_name(name).unwrap_err().code, ErrorCode::InvalidTopic);
        }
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
        assert!(Settings::read(&settings("local.retention.bytes", "5")).is_err());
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
        assert_eq!((policy(""), policy("compact,archive")), (None, None));
        for (name, value) in [
            ("delete.retention.ms", "-1"),
            ("min.compaction.lag.ms", "-1"),
            ("min.cleanable.dirty.ratio", "1.5"),
            ("min.cleanable.dirty.ratio", "NaN"),
        ] {
            assert!(Settings::read(&settings(name, value)).is_err(), "{name}");
        }
    }
}
