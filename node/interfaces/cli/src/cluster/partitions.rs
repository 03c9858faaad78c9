//! `cluster partitions`: which managers reach each other, and which side has the majority.
//!
//! A manager that this command cannot ask is not taken for cut off: its links are unknown, except
//! for what the others report about it.

use crate::{CommandOutput, Error, table};
use api_types::Call;
use api_types::operations::{ShowCluster, ShowLinks};
use api_types::repair::{LinksAnswer, MemberLink};
use base::types::{NodeId, Role};
use client::remote::Remote;
use futures::stream::{FuturesUnordered, StreamExt};
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A manager needs 3 s to decide that another one does not respond.
const ANSWER_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// A worker that has called no manager for longer is on no side. It calls every second.
const WORKER_SILENCE_MS_MAX: u64 = 10_000;
/// Names in a list of workers.
const NAMES_MAX: usize = 10;

/// The answers of the managers.
struct Network {
    /// As the manager with the newest state lists them.
    members: Vec<MemberLink>,
    answers: BTreeMap<NodeId, LinksAnswer>,
}

/// Managers that reach each other, directly or not.
#[derive(Debug, Serialize)]
struct Side {
    managers: Vec<String>,
    voters: usize,
    /// Whether one of its voters reaches a majority, and so can lead.
    has_majority: bool,
    /// Names and terms.
    leaders: Vec<(String, u64)>,
    workers: Vec<String>,
}

pub(crate) async fn run(remote: &Remote) -> Result<CommandOutput, Error> {
    Ok(Network::ask(remote).await?.report())
}

impl Network {
    /// Asks all endpoints, and all members that any of them knows.
    async fn ask(remote: &Remote) -> Result<Network, Error> {
        let (cluster, _) = remote.call(Call::<ShowCluster>::new()).await?;
        let mut remote = remote.clone();
        remote.timeout = ANSWER_TIMEOUT_MIN.max(remote.timeout / 2);
        let mut found = remote.endpoints.clone();
        found.extend(cluster.members.iter().map(|member| member.http.clone()));
        let (mut asked, mut pending) = (BTreeSet::new(), FuturesUnordered::new());
        let (mut answers, mut failure) = (BTreeMap::new(), None);
        loop {
            for address in found
                .drain(..)
                .filter(|address| asked.insert(address.clone()))
            {
                let (remote, call) = (remote.clone(), Call::<ShowLinks>::new());
                pending.push(async move { remote.send_at(&address, call).await });
            }
            let Some(answer) = pending.next().await else {
                break;
            };
            match answer.and_then(client::remote::decode::<LinksAnswer>) {
                Ok(answer) if answer.cluster_id == cluster.cluster_id => {
                    found.extend(answer.members.iter().map(|member| member.http.clone()));
                    answers.insert(answer.id, answer);
                }
                Ok(_) => {} // A node of another cluster uses the address now.
                Err(error) => failure = Some(error),
            }
        }
        Network::new(answers).ok_or_else(|| match failure {
            Some(error) => error.into(),
            None => Error::local("no manager of this cluster responds", "check the endpoints"),
        })
    }

    fn new(answers: BTreeMap<NodeId, LinksAnswer>) -> Option<Network> {
        let newest = answers.values().max_by_key(|answer| answer.applied_index)?;
        let members = newest.members.clone();
        Some(Network { members, answers })
    }

    /// What `from` reports about `to`; none if nothing.
    fn link(&self, from: NodeId, to: NodeId) -> Option<&MemberLink> {
        let mut links = self.answers.get(&from)?.members.iter();
        links.find(|link| link.id == to)
    }

    fn reaches(&self, from: NodeId, to: NodeId) -> Option<bool> {
        self.link(from, to).map(|link| link.error.is_none())
    }

    /// Raft needs both directions. One that is unknown counts as the other one.
    fn is_linked(&self, node: NodeId, other: NodeId) -> bool {
        let both = [self.reaches(node, other), self.reaches(other, node)];
        node == other || both.contains(&Some(true)) && !both.contains(&Some(false))
    }

    /// The sides, and the members about which nothing is known.
    fn groups(&self) -> (Vec<Vec<&MemberLink>>, Vec<&MemberLink>) {
        let (mut rest, mut groups) = (Vec::from_iter(&self.members), Vec::new());
        let has_answered = |member: &&MemberLink| self.answers.contains_key(&member.id);
        while let Some(first) = rest.iter().position(has_answered) {
            let mut group = vec![rest.remove(first)];
            while let Some(next) = (rest.iter()).position(|member| {
                group
                    .iter()
                    .any(|other| self.is_linked(member.id, other.id))
            }) {
                group.push(rest.remove(next));
            }
            group.sort_by_key(|member| member.id);
            groups.push(group);
        }
        (groups, rest)
    }

    /// For each worker, the manager that it has called last, if that was recently.
    fn workers(&self) -> BTreeMap<&str, Option<(u64, NodeId)>> {
        let mut workers: BTreeMap<&str, Option<(u64, NodeId)>> = BTreeMap::new();
        for worker in self.answers.values().flat_map(|answer| &answer.workers) {
            let call = worker.silent_ms.zip(worker.manager);
            let call = call.filter(|(silent_ms, _)| *silent_ms <= WORKER_SILENCE_MS_MAX);
            let last = workers.entry(&worker.name).or_default();
            *last = last.iter().copied().chain(call).min();
        }
        workers
    }

    fn is_majority(&self, voters: usize) -> bool {
        voters * 2 > count_voters(&self.members)
    }

    fn side(&self, group: &[&MemberLink]) -> Side {
        let can_lead = |member: &&MemberLink| {
            let linked = self.members.iter();
            let linked = linked.filter(|other| self.is_linked(member.id, other.id));
            member.is_voter && self.is_majority(count_voters(linked))
        };
        let leader = |member: &&MemberLink| {
            let answer = self.answers.get(&member.id)?;
            (answer.role == Role::Leader).then(|| (member.name.clone(), answer.term.0))
        };
        let mut workers = self.workers();
        workers.retain(|_, last| {
            last.is_some_and(|(_, id)| group.iter().any(|member| member.id == id))
        });
        Side {
            managers: group.iter().map(|member| member.name.clone()).collect(),
            voters: count_voters(group.iter().copied()),
            has_majority: group.iter().any(can_lead),
            leaders: group.iter().filter_map(leader).collect(),
            workers: workers.into_keys().map(str::to_owned).collect(),
        }
    }

    /// Links that fail within a side, or in one direction only.
    fn broken_links(&self, groups: &[Vec<&MemberLink>]) -> Vec<String> {
        let group_of =
            |id| (groups.iter()).position(|all| all.iter().any(|member| member.id == id));
        let mut found = Vec::new();
        for from in &self.members {
            for to in &self.members {
                let error = self
                    .link(from.id, to.id)
                    .and_then(|link| link.error.as_ref());
                let is_one_way = self.reaches(to.id, from.id) == Some(true);
                if let Some(error) = error
                    && (is_one_way || group_of(from.id) == group_of(to.id))
                {
                    found.push(format!("{} cannot reach {}: {error}", from.name, to.name));
                }
            }
        }
        found
    }

    fn matrix(&self) -> String {
        let names: Vec<String> = self
            .members
            .iter()
            .map(|member| format!("to {}", member.name))
            .collect();
        let mut heading = vec!["from", "role", "term"];
        heading.extend(names.iter().map(String::as_str));
        let rows = self.members.iter().map(|from| {
            let own = self.answers.get(&from.id);
            let role = own.map_or("?".to_owned(), |answer| {
                table::field(&json!(answer), "role")
            });
            let term = own.map_or("?".to_owned(), |answer| answer.term.to_string());
            let cell = |to: &MemberLink| match self.reaches(from.id, to.id) {
                _ if from.id == to.id => "-",
                Some(true) => "yes",
                Some(false) => "NO",
                None => "?",
            };
            let cells = self.members.iter().map(|to| cell(to).to_owned());
            let first = [from.name.clone(), role, term];
            first.into_iter().chain(cells).collect()
        });
        table::table(&heading, rows)
    }

    fn problems(&self, sides: &[Side], unknown: &[&MemberLink]) -> Vec<String> {
        let mut problems = leader_problems(sides);
        let is_unasked = |member: &&MemberLink| !self.answers.contains_key(&member.id);
        for member in self.members.iter().filter(is_unasked) {
            let (name, http) = (&member.name, &member.http);
            problems.push(if unknown.iter().any(|other| other.id == member.id) {
                format!(
                    "no manager can reach {name}: it is down, or on another side of a partition"
                )
            } else {
                format!("{name} is unreachable at {http}, but other managers can reach it")
            });
        }
        let has_majority = sides.iter().any(|side| side.has_majority);
        if has_majority && sides.len() > 1 {
            problems.push(
                "the network is partitioned, and only the side with quorum accepts writes: repair \
             the network, and the other managers catch up automatically"
                    .to_owned(),
            );
        } else if !has_majority && self.is_majority(count_voters(unknown.iter().copied())) {
            problems.push(
                "the unreachable managers could form a quorum, and may accept writes: run this \
             command on their side, too"
                    .to_owned(),
            );
        } else if !has_majority {
            problems
                .push("no known side has quorum: start managers, or repair the network".to_owned());
        }
        problems
    }

    fn report(&self) -> CommandOutput {
        let (groups, unknown) = self.groups();
        let mut sides: Vec<Side> = groups.iter().map(|group| self.side(group)).collect();
        sides.sort_by_key(|side| !side.has_majority);
        let mut problems = self.broken_links(&groups);
        problems.extend(self.problems(&sides, &unknown));
        let silent = self
            .workers()
            .into_iter()
            .filter(|(_, last)| last.is_none());
        let silent: Vec<String> = silent.map(|(name, _)| name.to_owned()).collect();
        let voters = count_voters(&self.members);
        let rows = sides.iter().map(|side| {
            let leaders = side.leaders.iter();
            let leaders = leaders.map(|(name, term)| format!("{name} in term {term}"));
            vec![
                side.managers.join(", "),
                format!("{} of {voters}", side.voters),
                if side.has_majority { "yes" } else { "no" }.to_owned(),
                listed(&leaders.collect::<Vec<_>>()),
                listed(&side.workers),
            ]
        });
        let heading = ["side", "voters", "quorum", "leader", "workers"];
        let mut text = format!("{}\n{}\n", self.matrix(), table::table(&heading, rows));
        if !silent.is_empty() {
            text += &format!("workers on no known side: {}\n", listed(&silent));
        }
        text += &if problems.is_empty() {
            "all managers can reach each other\n".to_owned()
        } else {
            problems.join("\n") + "\n"
        };
        let managers = self.members.iter().map(|member| {
            let own = self.answers.get(&member.id);
            json!({
                "id": member.id, "name": member.name, "role": own.map(|own| own.role),
                "term": own.map(|own| own.term), "links": own.map(|own| &own.members),
            })
        });
        let json = json!({
            "managers": managers.collect::<Vec<_>>(), "sides": sides,
            "silent_workers": silent, "problems": problems,
        });
        CommandOutput::of_check(json, text, problems.is_empty())
    }
}

/// N-X4: a leader of an older term is harmless. Two of one term must be impossible.
fn leader_problems(sides: &[Side]) -> Vec<String> {
    let mut leaders: Vec<_> = sides.iter().flat_map(|side| &side.leaders).collect();
    leaders.sort_by_key(|(_, term)| *term);
    let describe = |pair: &[&(String, u64)]| {
        let ((name, term), (other, newer)) = (pair[0], pair[1]);
        if term == newer {
            format!(
                "{name} and {other} both lead in term {term}, which is a bug or a copied data directory: stop one, and run `seaworthy cluster verify`"
            )
        } else {
            format!(
                "{name} still leads the old term {term}: it cannot commit, and will step down \
                 automatically"
            )
        }
    };
    leaders.windows(2).map(describe).collect()
}

fn count_voters<'a>(members: impl IntoIterator<Item = &'a MemberLink>) -> usize {
    members.into_iter().filter(|member| member.is_voter).count()
}

fn listed(names: &[String]) -> String {
    match names.len() {
        0 => "-".to_owned(),
        1..=NAMES_MAX => names.join(", "),
        count => format!(
            "{} and {} more",
            names[..NAMES_MAX].join(", "),
            count - NAMES_MAX
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Exit;
    use api_types::repair::WorkerLink;
    use base::types::{ClusterId, Index, Term};

    /// Each answer is an id, the term in which it leads or 0, and the ids that it reaches. Each
    /// manager has a worker, which has called the next manager earlier.
    fn report(voters: u64, answers: &[(u64, u64, &[u64])]) -> CommandOutput {
        let answer = |&(id, term, reached): &(u64, u64, &[u64])| {
            let link = |to: u64| MemberLink {
                id: NodeId(to),
                name: format!("n{to}"),
                http: format!("n{to}:1"),
                is_voter: true,
                error: (to != id && !reached.contains(&to)).then(|| "late".to_owned()),
            };
            let worker = |of: u64| WorkerLink {
                name: format!("w{of}"),
                manager: Some(NodeId(id)),
                silent_ms: [(id, 100), (id - 1, 5_000)]
                    .iter()
                    .find_map(|(manager, ms)| (*manager == of).then_some(*ms)),
            };
            let answer = LinksAnswer {
                cluster_id: ClusterId(1),
                id: NodeId(id),
                role: if term > 0 {
                    Role::Leader
                } else {
                    Role::Follower
                },
                term: Term(term),
                applied_index: Index(9),
                members: (1..=voters).map(link).collect(),
                workers: (1..=voters).map(worker).collect(),
            };
            (NodeId(id), answer)
        };
        let network = Network::new(answers.iter().map(answer).collect());
        network.unwrap().report()
    }

    /// N-F9, N-S2, N-X4.
    #[test]
    fn a_split_shows_the_majority_its_workers_and_a_stale_leader() {
        let whole = report(3, &[(1, 4, &[2, 3]), (2, 0, &[1, 3]), (3, 0, &[1, 2])]);
        assert_eq!(whole.exit, Exit::Ok, "{}", whole.text);
        let split = report(3, &[(1, 4, &[]), (2, 5, &[3]), (3, 0, &[2])]);
        let sides = json!([
            {"managers": ["n2", "n3"], "voters": 2, "has_majority": true,
                "leaders": [["n2", 5]], "workers": ["w2", "w3"]},
            {"managers": ["n1"], "voters": 1, "has_majority": false,
                "leaders": [["n1", 4]], "workers": ["w1"]},
        ]);
        assert_eq!(
            (&split.json["sides"], split.exit),
            (&sides, Exit::CheckFailed)
        );
        assert!(split.text.contains("n1 still leads the old term 4"));
        let bug = report(3, &[(1, 5, &[]), (2, 5, &[3]), (3, 0, &[2])]);
        assert!(bug.text.contains("both lead in term 5"));
    }

    #[test]
    fn managers_that_cannot_be_asked_are_unknown_and_not_cut_off() {
        let minority = report(5, &[(1, 0, &[2])]);
        assert_eq!(minority.json["sides"][0]["managers"], json!(["n1", "n2"]));
        assert_eq!(minority.json["managers"][2]["links"], json!(null));
        assert!(minority.text.contains("may accept writes"));
    }

    #[test]
    fn partial_and_one_way_cuts_are_named() {
        let partial = report(3, &[(1, 4, &[2]), (2, 0, &[1, 3]), (3, 0, &[1, 2])]);
        assert_eq!(
            partial.json["problems"],
            json!(["n1 cannot reach n3: late"])
        );
        assert_eq!(partial.exit, Exit::CheckFailed);
        // One side, but nobody reaches three of the others.
        let chain: [(_, _, &[u64]); 3] = [(1, 0, &[2]), (3, 0, &[2, 4]), (5, 0, &[4, 6])];
        let side = &report(6, &chain).json["sides"][0];
        assert_eq!(
            (&side["voters"], &side["has_majority"]),
            (&json!(6), &json!(false))
        );
    }
}
