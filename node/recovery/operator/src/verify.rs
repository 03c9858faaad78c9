//! Compares the copies of the state, and of each partition, while writes go on.
//!
//! Each copy keeps the hashes of some recent entries, and all keep those of the same ones. So the
//! copies are asked until they have an entry in common that is not older than the first question.

use NotVerified::{Behind, Gone, Other};
use api_types::Call;
use api_types::cluster::{ClusterAnswer, MemberInfo};
use api_types::operations::{VerifyReplica, VerifyState};
use api_types::repair::{
    ReplicaAnswer, ReplicaRequest, ReplicaState, StateHash, VerifyAnswer, VerifyPartition,
    VerifyRequest,
};
use base::error::Code;
use base::types::{Index, Role};
use client::remote::{Error, Remote, decode};
use futures::future::join_all;
use futures::{StreamExt, TryFutureExt};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// How often copies are asked for their hashes, and the pause between.
const ROUNDS_MAX: u32 = 25;
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Timeout of the scan of a store; the manager waits as long.
const SCAN_TIMEOUT: Duration = Duration::from_secs(600);
/// Partitions that are compared at the same time.
const PARTITIONS_MAX: usize = 4;
/// Attempts to read a partition whose retention or compaction is faster.
const READS_MAX: u32 = 3;

/// Why a copy was not verified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[serde(into = "String")]
pub enum NotVerified {
    #[error("it is too far behind")]
    Behind,
    #[error("retention or compaction has passed the records that were being read")]
    Gone,
    #[error("{0}")]
    Other(String),
}

impl From<NotVerified> for String {
    fn from(why: NotVerified) -> String {
        why.to_string()
    }
}

/// The comparison of the state, or of one partition.
#[derive(Debug, Default, Serialize)]
pub struct Comparison {
    /// `state`, or the topic and the number of a partition.
    pub name: String,
    /// The entry at which the hashes were compared.
    pub index: Option<Index>,
    /// The offsets whose records were compared.
    pub offsets: Option<Range<i64>>,
    /// By manager: the hash of its state, and then that of its records.
    pub hashes: BTreeMap<String, String>,
    /// By manager, with the reason.
    pub damaged: BTreeMap<String, String>,
    pub not_verified: BTreeMap<String, NotVerified>,
}

/// What each copy has answered, by manager.
type Answers<T> = BTreeMap<String, Result<T, String>>;

struct Verifier<'a> {
    remote: &'a Remote,
    cluster: ClusterAnswer,
    is_quick: bool,
}

/// Compares the state and the partitions of `topics`, or of all topics if it is empty. A quick
/// comparison reads neither stores nor records.
pub async fn compare(
    remote: &Remote,
    topics: &[String],
    is_quick: bool,
) -> Result<(Comparison, Vec<Comparison>), Error> {
    let verifier = Verifier {
        remote,
        cluster: decode(remote.members().await?.0)?,
        is_quick,
    };
    let (members, mut partitions) = verifier.find_members().await?;
    let is_known = |name: &&String| partitions.iter().any(|partition| partition.topic == **name);
    if let Some(name) = topics.iter().find(|name| !is_known(name)) {
        let error = base::error::Error::new(Code::NotFound, format!("there is no topic {name}"));
        return Err(error.hint("run `seaworthy topic ls`").into());
    }
    partitions.retain(|partition| topics.is_empty() || topics.contains(&partition.topic));
    let state = verifier.compare_state(&members).await;
    let pending: Vec<_> = (partitions.iter())
        .map(|partition| verifier.compare_partition(partition, &members))
        .collect();
    let compared = futures::stream::iter(pending).buffered(PARTITIONS_MAX);
    Ok((state, compared.collect().await))
}

/// Each member, with the reason if it cannot be asked.
type Members<'a> = Vec<(&'a MemberInfo, Option<String>)>;

impl Verifier<'_> {
    /// Asks each member once, so that a dead one costs one timeout. Also returns the partitions.
    async fn find_members(&self) -> Result<(Members<'_>, Vec<VerifyPartition>), Error> {
        let request = VerifyRequest {
            scan: false,
            partitions: true,
        };
        let all = &self.cluster.members;
        let answers = join_all(all.iter().map(|member| self.ask_state(member, request))).await;
        let Some(first) = answers.iter().flatten().next() else {
            let error = answers.into_iter().find_map(Result::err);
            return Err(error.map_or_else(|| Error::local("no members", ""), Error::from));
        };
        let partitions = first.partitions.clone();
        let failures = answers
            .into_iter()
            .map(|answer| answer.err().map(|e| e.message));
        Ok((all.iter().zip(failures).collect(), partitions))
    }

    async fn ask_state(
        &self,
        member: &MemberInfo,
        request: VerifyRequest,
    ) -> Result<VerifyAnswer, base::error::Error> {
        let mut remote = self.remote.clone();
        if request.scan {
            remote.timeout = remote.timeout.max(SCAN_TIMEOUT);
        }
        let call = Call::<VerifyState>::new().body(&request);
        let answer: VerifyAnswer = decode(remote.send_at(&member.http, call).await?)?;
        if (answer.cluster_id, answer.id) != (self.cluster.cluster_id, member.id) {
            let message = format!("another manager responds at {}", member.http);
            return Err(base::error::Error::new(Code::Conflict, message));
        }
        Ok(answer)
    }

    async fn ask_states(&self, members: &Members<'_>) -> Answers<VerifyAnswer> {
        let request = VerifyRequest {
            scan: false,
            partitions: false,
        };
        let ask = |member| {
            self.ask_state(member, request)
                .map_err(|error| error.message)
        };
        ask_each(members, ask).await
    }

    async fn compare_state(&self, members: &Members<'_>) -> Comparison {
        let ask = || self.ask_states(members);
        let (mut found, _) = self.compare_hashes(ask, |answer| &answer.hashes).await;
        "state".clone_into(&mut found.name);
        if !self.is_quick {
            let request = VerifyRequest {
                scan: true,
                partitions: false,
            };
            let mut scans = Vec::new();
            for (member, _) in members.iter().filter(|(_, failure)| failure.is_none()) {
                let scan = async move {
                    let answer = self.ask_state(member, request).await;
                    answer
                        .map(|answer| answer.damage)
                        .map_err(|error| error.message)
                };
                scans.push((member.name.as_str(), member.role, scan));
            }
            found.scan_in_turn(scans).await;
        }
        found
    }

    /// Asks until all copies that respond have an entry in common.
    async fn compare_hashes<T, F: Future<Output = Answers<T>>>(
        &self,
        ask: impl Fn() -> F,
        hashes: fn(&T) -> &Vec<StateHash>,
    ) -> (Comparison, Answers<T>) {
        let mut answers = ask().await;
        let newest = answers.values().flatten().flat_map(hashes);
        let first = newest.map(|hash| hash.index).max().unwrap_or_default();
        for _ in 1..ROUNDS_MAX {
            let found = at_common_entry(&answers, hashes, first);
            if !found.not_verified.values().any(|why| *why == Behind) {
                break;
            }
            self.remote.clock.sleep(ROUND_PAUSE).await;
            answers = ask().await;
        }
        (at_common_entry(&answers, hashes, first), answers)
    }

    async fn ask_replica(
        &self,
        member: &MemberInfo,
        group: u64,
        offsets: Range<i64>,
    ) -> Result<ReplicaState, String> {
        let request = ReplicaRequest {
            group,
            start_offset: offsets.start,
            end_offset: offsets.end,
        };
        let call = Call::<VerifyReplica>::new().body(&request);
        let answer = self.remote.send_at(&member.http, call).await;
        let answer: ReplicaAnswer = answer.and_then(decode).map_err(|error| error.message)?;
        let missing = || "it has no open replica".to_owned();
        answer.replica.ok_or_else(missing)
    }

    async fn compare_partition(
        &self,
        partition: &VerifyPartition,
        all: &Members<'_>,
    ) -> Comparison {
        let mut members = all.clone();
        members.retain(|(member, _)| partition.voters.contains(&member.id));
        let mut found = self.compare_replicas(&members, partition.group).await;
        for _ in 1..READS_MAX {
            if found.not_verified.values().any(|why| *why == Gone) {
                found = self.compare_replicas(&members, partition.group).await;
            }
        }
        found.name = format!("{}/{}", partition.topic, partition.partition);
        let is_member = |id| members.iter().any(|(member, _)| member.id == id);
        for id in partition.voters.iter().filter(|id| !is_member(**id)) {
            let why = Other("it is no longer a member".to_owned());
            found.not_verified.insert(format!("manager {id}"), why);
        }
        found
    }

    async fn compare_replicas(&self, members: &Members<'_>, group: u64) -> Comparison {
        let ask = || ask_each(members, move |member| self.ask_replica(member, group, 0..0));
        let (mut found, mut answers) = self.compare_hashes(ask, |answer| &answer.hashes).await;
        answers.retain(|name, _| found.hashes.contains_key(name));
        let replicas = || answers.values().flatten();
        let start = replicas()
            .map(|replica| replica.start_offset)
            .max()
            .unwrap_or(0);
        let end = replicas()
            .map(|replica| replica.end_offset)
            .min()
            .unwrap_or(0);
        if self.is_quick || start >= end {
            return found;
        }
        let mut pending = Vec::new();
        for (member, _) in members {
            if answers.contains_key(&member.name) {
                pending.push(async move {
                    let read = self.hash_records(member, group, start..end).await;
                    (member.name.clone(), read)
                });
            }
        }
        for (name, read) in join_all(pending).await {
            let state = found.hashes.remove(&name).unwrap_or_default();
            match read {
                Ok(Ok(sum)) => drop(found.hashes.insert(name, format!("{state}-{sum:016x}"))),
                Ok(Err(damage)) => drop(found.damaged.insert(name, damage)),
                Err(why) => drop(found.not_verified.insert(name, why)),
            };
        }
        found.offsets = Some(start..end);
        found
    }

    /// The hash of a replica's records, or their corruption.
    async fn hash_records(
        &self,
        member: &MemberInfo,
        group: u64,
        mut offsets: Range<i64>,
    ) -> Result<Result<u64, String>, NotVerified> {
        let mut sum = 0u64;
        while !offsets.is_empty() {
            let part = self.ask_replica(member, group, offsets.clone()).await;
            let part = part.map_err(Other)?;
            if let Some(damage) = part.damage {
                return Ok(Err(damage));
            }
            let hash = u64::from_str_radix(&part.records_hash.ok_or(Gone)?, 16);
            if part.next_offset <= offsets.start {
                return Err(Other(format!(
                    "its records end at offset {}",
                    offsets.start
                )));
            }
            sum = sum.wrapping_add(hash.map_err(|error| Other(error.to_string()))?);
            offsets.start = part.next_offset;
        }
        Ok(Ok(sum))
    }
}

/// Asks all members at the same time, except those that cannot be asked.
async fn ask_each<'a, T, F: Future<Output = Result<T, String>>>(
    members: &Members<'a>,
    ask: impl Fn(&'a MemberInfo) -> F,
) -> Answers<T> {
    let mut pending = Vec::new();
    for (member, failure) in members {
        let asking = ask(member);
        pending.push(async move {
            let answer = match failure {
                Some(why) => Err(why.clone()),
                None => asking.await,
            };
            (member.name.clone(), answer)
        });
    }
    join_all(pending).await.into_iter().collect()
}

/// The hashes at the entry, from `first` on, that most copies have.
fn at_common_entry<T>(
    answers: &Answers<T>,
    hashes: fn(&T) -> &Vec<StateHash>,
    first: Index,
) -> Comparison {
    let mut counts: BTreeMap<Index, usize> = BTreeMap::new();
    let all = answers.values().flatten().flat_map(hashes);
    for hash in all.filter(|hash| hash.index >= first) {
        *counts.entry(hash.index).or_default() += 1;
    }
    let best = counts
        .into_iter()
        .max_by_key(|(index, count)| (*count, *index));
    let mut found = Comparison {
        index: best.map(|(index, _)| index),
        ..Comparison::default()
    };
    for (name, answer) in answers {
        let answer = answer.as_ref().map_err(|why| Other(why.clone()));
        let hash = answer.and_then(|answer| {
            let mut all = hashes(answer).iter();
            all.find(|hash| Some(hash.index) == found.index)
                .ok_or(Behind)
        });
        match hash {
            Ok(hash) => drop(found.hashes.insert(name.clone(), hash.hash.clone())),
            Err(why) => drop(found.not_verified.insert(name.clone(), why)),
        };
    }
    found
}

impl Comparison {
    /// Runs the scans of the managers' stores, which return the corruption. A manager that finds
    /// some ends, perhaps before it answers. So they run one at a time, the leader's last, and only
    /// while all have passed.
    async fn scan_in_turn(
        &mut self,
        mut scans: Vec<(
            &str,
            Role,
            impl Future<Output = Result<Option<String>, String>>,
        )>,
    ) {
        scans.sort_by_key(|(_, role, _)| *role == Role::Leader);
        let mut scans = scans.into_iter();
        while let Some((name, _, scan)) = scans.next() {
            match scan.await {
                Ok(None) => continue,
                Ok(Some(damage)) => {
                    let damage = format!("{damage}; this manager is exiting: restart it");
                    self.damaged.insert(name.to_owned(), damage);
                }
                Err(why) => {
                    let why = format!("{why}; if it has exited, check its log for corruption");
                    self.not_verified.insert(name.to_owned(), Other(why));
                }
            };
            for (other, ..) in scans.by_ref() {
                let why = format!("its store is scanned only after that of {name} has passed");
                self.not_verified
                    .entry(other.to_owned())
                    .or_insert(Other(why));
            }
        }
    }

    /// Who differs or was not compared, and what to do.
    pub fn problems(&self) -> Vec<String> {
        let name = &self.name;
        let mut problems = Vec::from_iter(self.difference().map(|text| format!("{name}: {text}")));
        for (manager, why) in &self.damaged {
            problems.push(format!(
                "{name}: the replica on {manager} is corrupt: {why}\n    it rebuilds the replica \
                 automatically if possible; check its disk, and verify again"
            ));
        }
        for (manager, why) in &self.not_verified {
            problems.push(format!("{name}: {manager} is not verified: {why}"));
        }
        problems
    }

    fn difference(&self) -> Option<String> {
        let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (manager, hash) in &self.hashes {
            groups.entry(hash).or_default().push(manager);
        }
        let mut groups: Vec<Vec<&str>> = groups.into_values().collect();
        groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
        let (largest, others) = groups.split_first().filter(|(_, rest)| !rest.is_empty())?;
        let others = others.concat().join(", ");
        let names = self.hashes.keys().chain(self.damaged.keys());
        let copies: BTreeSet<&String> = names.chain(self.not_verified.keys()).collect();
        let advice = if largest.len() * 2 > copies.len() {
            format!(
                "stop {others} (one at a time), keep the data directory as evidence, and start with an empty one; first check that no partition has its only replica there"
            )
        } else {
            "no majority agrees: remove nothing, and back up each replica with `seaworthy backup \
             create --node NAME`"
                .to_owned()
        };
        let largest = largest.join(", ");
        Some(format!("{others} DIFFERS from {largest}\n    {advice}"))
    }

    pub fn result(&self) -> &'static str {
        if self.difference().is_some() || !self.damaged.is_empty() {
            "different"
        } else if !self.not_verified.is_empty() {
            "not verified"
        } else {
            "equal"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares copies with these indexes and hashes, from entry 8 on.
    fn compare(copies: &[&[(u64, &str)]]) -> Comparison {
        let hash = |&(index, hash): &(u64, &str)| StateHash {
            index: Index(index),
            hash: hash.to_owned(),
        };
        let answer = |(at, copy): (usize, &&[(u64, &str)])| {
            let hashes = (!copy.is_empty()).then(|| copy.iter().map(hash).collect());
            (format!("n{at}"), hashes.ok_or("no response".to_owned()))
        };
        let answers: Answers<Vec<StateHash>> = copies.iter().enumerate().map(answer).collect();
        at_common_entry(&answers, |all| all, Index(8))
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "tests build their runtime")]
    async fn no_store_is_scanned_after_one_that_may_have_ended_its_manager() {
        for second in [Ok(Some("damage".to_owned())), Err("no response".to_owned())] {
            let scanned = &std::cell::RefCell::new(Vec::new());
            let scan = |name, role, result| {
                (name, role, async move {
                    scanned.borrow_mut().push(name);
                    result
                })
            };
            let scans = vec![
                scan("n0", Role::Leader, Ok(None)),
                scan("n1", Role::Follower, Ok(None)),
                scan("n2", Role::Follower, second),
            ];
            let mut found = Comparison::default();
            found.scan_in_turn(scans).await;
            assert_eq!(*scanned.borrow(), ["n1", "n2"]);
            assert_eq!(found.problems().len(), 2);
            assert!(
                found.not_verified["n0"]
                    .to_string()
                    .contains("after that of n2")
            );
        }
    }

    #[test]
    fn corrupt_copies_count_against_a_majority() {
        let map = |all: &[(&str, &str)]| all.iter().map(|&(a, b)| (a.into(), b.into())).collect();
        let found = Comparison {
            hashes: map(&[("n0", "a"), ("n1", "a"), ("n2", "b")]),
            damaged: map(&[("n3", ""), ("n4", "")]),
            ..Comparison::default()
        };
        assert!(found.difference().unwrap().contains("no majority agrees"));
    }

    /// N-F11.
    #[test]
    fn copies_are_compared_at_one_entry_and_the_minority_is_named() {
        let (ahead, same) = (&[(4, "a"), (8, "b"), (9, "c")][..], &[(8, "b")][..]);
        let found = compare(&[ahead, ahead, same]);
        assert_eq!((found.hashes.len(), found.index), (3, Some(Index(8))));
        assert!(found.problems().is_empty(), "{found:?}");
        for (second, third, expected) in [
            (
                same,
                &[(8, "x")][..],
                "n2 DIFFERS from n0, n1\n    stop n2 ",
            ),
            (&[], &[(8, "x")], "no majority agrees"),
            (
                same,
                &[(4, "a")],
                "n2 is not verified: it is too far behind",
            ),
            (same, &[], "n2 is not verified: no response"),
        ] {
            let text = compare(&[ahead, second, third]).problems().join("\n");
            assert!(text.contains(expected), "{text}");
        }
    }
}
