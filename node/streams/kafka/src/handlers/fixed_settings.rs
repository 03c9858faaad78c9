//! Settings of Kafka that tools set and read, and that have no choice here. A value is accepted if
//! every topic keeps its promise anyway, and is not stored.

use crate::broker::{Setting, TopicInfo};
use std::collections::BTreeMap;
use stream::ErrorCode;
use stream::topics::{Refusal, refuse};

const IN_SYNC: &str = "min.insync.replicas";

/// Their values for a topic with so many replicas.
pub(super) fn all(replicas: usize) -> [Setting; 3] {
    let setting = |name, value: &str, about| Setting {
        name,
        value: value.to_owned(),
        is_default: true,
        is_number: name == IN_SYNC,
        about,
    };
    [
        setting(
            "compression.type",
            "producer",
            "Records keep the compression of their producer.",
        ),
        setting(
            IN_SYNC,
            &majority(replicas).to_string(),
            "A record is acknowledged when it is durable on a majority of the replicas.",
        ),
        setting(
            "unclean.leader.election.enable",
            "false",
            "A leader has all records that were acknowledged.",
        ),
    ]
}

fn majority(replicas: usize) -> usize {
    replicas / 2 + 1
}

pub(super) fn replicas(topic: &TopicInfo) -> usize {
    topic
        .partitions
        .first()
        .map_or(0, |partition| partition.wanted)
}

/// Removes the fixed settings from those of a request, and returns them.
pub(super) fn take(settings: &mut BTreeMap<String, String>) -> BTreeMap<String, String> {
    let fixed = all(0).into_iter();
    fixed
        .filter_map(|setting| settings.remove_entry(setting.name))
        .collect()
}

pub(super) fn check(wanted: &BTreeMap<String, String>, replicas: usize) -> Result<(), Refusal> {
    let is_kept = |setting: &Setting, value: &str| match setting.name {
        IN_SYNC => value
            .parse()
            .is_ok_and(|count: usize| (1..=majority(replicas)).contains(&count)),
        _ => value == setting.value,
    };
    for setting in all(replicas) {
        if let Some(value) = wanted.get(setting.name)
            && !is_kept(&setting, value)
        {
            let (name, only, about) = (setting.name, setting.value, setting.about);
            let message = format!("{name} = {value} is not supported: it is {only}. {about}");
            return refuse(ErrorCode::InvalidConfig, message);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_promises_that_are_kept_are_accepted() {
        for (name, value, replicas, is_accepted) in [
            (IN_SYNC, "1", 3, true),
            (IN_SYNC, "2", 3, true),
            (IN_SYNC, "3", 3, false),
            (IN_SYNC, "2", 1, false),
            (IN_SYNC, "0", 3, false),
            ("compression.type", "producer", 1, true),
            ("compression.type", "gzip", 1, false),
            ("unclean.leader.election.enable", "true", 3, false),
        ] {
            let settings = [(name, value), ("retention.ms", "1")];
            let mut settings = settings.map(|(a, b)| (a.to_owned(), b.to_owned())).into();
            let checked = check(&take(&mut settings), replicas);
            assert_eq!(checked.is_ok(), is_accepted, "{name} = {value}");
            assert!(settings.keys().eq(["retention.ms"]));
        }
    }
}
