//! What `site` prints about the followed topics: their lag and their loss.

use crate::sites::seconds;
use crate::table;
use api_types::site::SiteInfo;
use api_types::site_topics::TopicCopies;

type Row = (&'static str, String);

/// What a failover does not cover.
pub(crate) fn not_copied(patterns: &[String]) -> String {
    match patterns {
        [] => "volumes, topics and API keys".to_owned(),
        _ => format!(
            "volumes, API keys, and topics other than {}",
            patterns.join(",")
        ),
    }
}

/// The rows of `site status`.
pub(crate) fn status(site: &SiteInfo) -> Vec<Row> {
    let Some(topics) = &site.topics else {
        return Vec::from_iter(site.is_follower.then(|| ("not copied", not_copied(&[]))));
    };
    let mut rows = vec![("topics", topics.patterns.join(","))];
    for (name, copy) in topics.copies.iter().flat_map(|copies| &copies.topics) {
        let age = match copy.synced_ms {
            Some(ms) => format!("at most {}", seconds(topics.time_ms.saturating_sub(ms))),
            None => "no complete copy".to_owned(),
        };
        let (records, size) = (copy.lag_records, table::size(copy.lag_bytes));
        let lag = format!("{name}: {age}; {records} records ({size}) at the last contact");
        rows.push(("topic lag", lag));
    }
    rows
}

/// What the last failover to this site has lost of each topic.
pub(crate) fn loss(site: &SiteInfo) -> Vec<Row> {
    let is_forced = site
        .state
        .failover
        .is_some_and(|failover| failover.loss.is_some());
    let takeover = site
        .topics
        .as_ref()
        .and_then(|topics| topics.takeover.as_ref());
    let lines = takeover.filter(|_| is_forced).map(describe_loss);
    let lines = lines.unwrap_or_default().into_iter();
    lines.map(|line| ("topic loss", line)).collect()
}

/// What a forced failover would lose of the topics now, for the end of a sentence.
pub(crate) fn risk(site: &SiteInfo) -> String {
    let Some(copies) = site
        .topics
        .as_ref()
        .and_then(|topics| topics.copies.as_ref())
    else {
        return String::new();
    };
    match copies.synced_ms() {
        Some(ms) => format!(", and records since {}", table::time(ms)),
        None => ", and records of any age: the copy of the topics is not complete".to_owned(),
    }
}

fn describe_loss(copies: &TopicCopies) -> Vec<String> {
    let topics = copies.topics.iter().map(|(name, copy)| {
        let offsets: Vec<String> = copy.offsets.iter().map(i64::to_string).collect();
        let from = if offsets.is_empty() {
            "records".to_owned()
        } else {
            format!(
                "records from the offsets {} on, in the order of the partitions",
                offsets.join(",")
            )
        };
        let since = match copy.synced_ms {
            Some(ms) => format!("and consumer group commits, since {}", table::time(ms)),
            None => "of any age: the copy was not complete".to_owned(),
        };
        let lag = copy.lag_records;
        format!("{name}: {from} (number unknown, {lag} behind at the last contact), {since}")
    });
    let others = match copies.listed_ms {
        // After a planned failover, no topic has a row until the first progress.
        Some(ms) => format!(
            "other followed topics: all changes since {}",
            table::time(ms)
        ),
        None => "all other topics: their list was not complete".to_owned(),
    };
    topics.chain([others]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loss_covers_topics_without_progress() {
        let copies = TopicCopies {
            listed_ms: Some(0),
            ..TopicCopies::default()
        };
        let lines = describe_loss(&copies);
        assert!(lines[0].starts_with("other followed topics: all changes since"));
    }
}
