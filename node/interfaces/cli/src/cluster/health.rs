//! `cluster health`: one page about managers, disks, workers, services and topics, with the next
//! command for each problem.
//!
//! Nothing here needs a leader: managers answer about themselves, and one of them lists workers,
//! services and topics as far as it knows.

use crate::topics::broker;
use crate::{CommandOutput, Error, table};
use api_types::Call;
use api_types::cluster::{DiskSpace, HealthAnswer, HealthStatus, ManagerHealth};
use api_types::conditions::{self, ConditionKind, HealthCondition};
use api_types::header::ConsistencyName;
use api_types::nodes::NodeInfo;
use api_types::operations::{
    ListBrokers, ListNodes, ListServices, ListTopics, ShowHealth, ShowManagersHealth,
};
use api_types::params::CONSISTENCY;
use api_types::services::ServiceInfo;
use api_types::streams::TopicInfo;
use base::error::Code;
use base::types::NodeId;
use client::remote::{Remote, leader_of};
use futures::future::join_all;
use serde_json::{Value, json};
use service::status::Availability;

/// Maximum number of problems of a kind that are listed.
const PROBLEMS_MAX: usize = 10;

struct MemberHealth {
    http: String,
    /// The member as listed by the cluster; null if only the address is known.
    member: Value,
    found: ManagerHealth,
}

impl MemberHealth {
    /// The conditions of this manager itself.
    fn conditions(&self) -> impl Iterator<Item = &HealthCondition> {
        let all = self
            .found
            .health
            .iter()
            .flat_map(|health| &health.conditions);
        all.filter(|condition| condition.kind.info().subject.is_own())
    }

    fn status(&self) -> &'static str {
        match conditions::status_of(self.conditions()) {
            _ if self.found.health.is_none() => "unreachable",
            HealthStatus::Healthy => "healthy",
            HealthStatus::Degraded => "degraded",
            HealthStatus::Unhealthy => "unhealthy",
        }
    }

    /// A manager responds also while it starts, or after it has given up its log.
    fn can_vote(&self) -> bool {
        let is_waiting = |condition: &HealthCondition| {
            condition.kind == conditions::ConditionKind::ManagerNotReady
        };
        self.found.health.as_ref().is_some_and(|health| {
            let has_no_log = health.applied_index.0 == 0 && self.conditions().any(is_waiting);
            !has_no_log && !health.is_removed
        })
    }

    fn disk(&self) -> Option<DiskSpace> {
        self.found.health.as_ref()?.disk
    }
}

/// Workers, services and topics, as far as a manager knows.
struct Fleet {
    nodes: Vec<NodeInfo>,
    services: Vec<ServiceInfo>,
    /// Empty if the managers serve no topics.
    topics: Vec<TopicInfo>,
    /// How partitions are spread over the brokers; none without topics.
    balance: Option<String>,
}

/// Checks every member, or every endpoint if the members cannot be listed. Warnings leave the
/// exit code at 0: services miss tasks during every update.
pub(crate) async fn run(remote: &Remote) -> Result<CommandOutput, Error> {
    let found = check_all(remote).await;
    // It may have been removed after the members were listed.
    if found.has_removed_member {
        return Ok(check_all(remote).await.page);
    }
    Ok(found.page)
}

struct Findings {
    page: CommandOutput,
    /// Whether a listed member says that it was removed.
    has_removed_member: bool,
}

async fn check_all(remote: &Remote) -> Findings {
    let mut patient = remote.clone();
    // Half of the timeout to list the members, half to check them, so that the sum keeps to it.
    patient.timeout = remote.timeout / 2;
    let listed = patient.members().await;
    // Without a valid key, the managers still tell whether they are healthy.
    let refusal = match &listed {
        Err(error) if error.code == Code::Forbidden => Some(if remote.has_api_key {
            format!("your API key was refused ({})", error.message)
        } else {
            "to see more, set SEAWORTHY_API_KEY".to_owned()
        }),
        _ => None,
    };
    let (cluster, members) = listed.unwrap_or_default();
    let asked: Vec<(String, Value)> = if members.is_empty() {
        let unknown = |endpoint: &String| (endpoint.clone(), Value::Null);
        remote.endpoints.iter().map(unknown).collect()
    } else {
        let known = |member: &Value| (table::field(member, "http"), member.clone());
        members.iter().map(known).collect()
    };
    let checks = asked
        .into_iter()
        .map(|(http, member)| check_member(&patient, http, member));
    let leader = leader_of(&cluster, &members);
    let (checked, fleet, of_cluster) = futures::join!(
        join_all(checks),
        read_fleet(&patient, &cluster),
        read_conditions(&patient, &cluster, leader.as_ref()),
    );
    let found: Vec<ManagerHealth> = checked.iter().map(|member| member.found.clone()).collect();
    let mut problems = conditions::of_managers(&found);
    // Without the permission to read names, the newest manager tells how many objects have
    // problems.
    let answers = found.iter().filter_map(|manager| manager.health.as_ref());
    let newest = answers.max_by_key(|health| health.applied_index);
    let of_cluster = of_cluster.or_else(|| Some(newest?.conditions.clone()));
    let is_of_cluster = |condition: &HealthCondition| {
        let is_probed = matches!(
            condition.kind,
            ConditionKind::ManagerUnreachable | ConditionKind::ManagerBehind
        );
        !is_probed && !condition.kind.info().subject.is_own()
    };
    problems.extend(of_cluster.into_iter().flatten().filter(is_of_cluster));
    problems.sort_by_key(|condition| condition.kind);
    let leader = leader.map(|leader| table::field(&leader, "name"));
    let is_led = leader.is_some() || refusal.is_some();
    let well = is_led && conditions::status_of(&problems) == HealthStatus::Healthy;
    let is_removed = |member: &MemberHealth| {
        let health = member.found.health.as_ref();
        !member.member.is_null() && health.is_some_and(|health| health.is_removed)
    };
    Findings {
        page: report(&checked, &fleet, &problems, leader, refusal, well),
        has_removed_member: checked.iter().any(is_removed),
    }
}

async fn check_member(remote: &Remote, http: String, member: Value) -> MemberHealth {
    let asked = remote.send_to(&http, Call::<ShowHealth>::new()).await;
    let answer = asked.map_err(|error| error.message).and_then(|reply| {
        let answer = serde_json::from_value::<HealthAnswer>(reply.json().unwrap_or_default());
        answer.map_err(|error| format!("the response is not that of a manager: {error}"))
    });
    let name = member.get("name").and_then(Value::as_str);
    let found = ManagerHealth {
        id: NodeId(member.get("id").and_then(Value::as_u64).unwrap_or(0)),
        name: name.map_or_else(|| format!("at {http}"), str::to_owned),
        unreachable: answer.as_ref().err().cloned().unwrap_or_default(),
        health: answer.ok(),
    };
    MemberHealth {
        http,
        member,
        found,
    }
}

/// The conditions that the leader knows, or without one, any manager. None if it does not tell.
async fn read_conditions(
    remote: &Remote,
    cluster: &Value,
    leader: Option<&Value>,
) -> Option<Vec<HealthCondition>> {
    let call = Call::<ShowManagersHealth>::new();
    let mut answer = match leader {
        _ if cluster.is_null() => return None,
        Some(leader) => {
            let reply = remote.send_to(&table::field(leader, "http"), call).await;
            reply.ok()?.json()?
        }
        None => remote.send(call).await.ok()?,
    };
    serde_json::from_value(answer.get_mut("conditions")?.take()).ok()
}

/// An error has the reason why workers and services are not shown.
async fn read_fleet(remote: &Remote, cluster: &Value) -> Result<Fleet, String> {
    if cluster.is_null() {
        return Err("the members cannot be listed".to_owned());
    }
    let nodes = Call::<ListNodes>::new().with(&CONSISTENCY, ConsistencyName::Local);
    let services = Call::<ListServices>::new().with(&CONSISTENCY, ConsistencyName::Local);
    let topics = Call::<ListTopics>::new();
    let (nodes, services, topics) = futures::join!(
        remote.list(nodes),
        remote.list(services),
        remote.list(topics)
    );
    let text = |error: Error| match error {
        Error::Remote(error) if error.code == Code::Forbidden => {
            "your API key does not have the `read` permission".to_owned()
        }
        other => other.to_string(),
    };
    let mut fleet = Fleet {
        balance: None,
        nodes: nodes.map_err(text)?.0.nodes,
        services: services.map_err(text)?.0.services,
        topics: match topics {
            Ok((answer, _)) => answer.topics,
            Err(Error::Remote(error)) if error.code == Code::Conflict => Vec::new(),
            Err(error) => return Err(text(error)),
        },
    };
    if !fleet.topics.is_empty() {
        let brokers = Call::<ListBrokers>::new().with(&CONSISTENCY, ConsistencyName::Local);
        fleet.balance = Some(match remote.call(brokers).await {
            Ok((answer, _)) => format!("{}, {}", answer.brokers.len(), broker::balance(&answer)),
            Err(error) => format!("unknown: {error}"),
        });
    }
    Ok(fleet)
}

fn describe_disk(disk: DiskSpace) -> String {
    let full = match disk.full_in_s.map(|left| left / 3_600) {
        None => String::new(),
        Some(0) => ", full within an hour".to_owned(),
        Some(hours @ ..48) => format!(", full in about {hours} h"),
        Some(hours) => format!(", full in about {} days", hours / 24),
    };
    let (used, free) = (disk.used_percent(), table::size(disk.free_bytes));
    format!("{used}% used, {free} free{full}")
}

fn report(
    checked: &[MemberHealth],
    fleet: &Result<Fleet, String>,
    problems: &[HealthCondition],
    leader: Option<String>,
    refusal: Option<String>,
    well: bool,
) -> CommandOutput {
    let disks = checked
        .iter()
        .filter_map(|member| Some((member, member.disk()?)));
    let fullest = disks.max_by_key(|(_, disk)| disk.used_percent());
    let mut rows = match refusal {
        Some(_) => Vec::new(),
        None => vec![("raft", quorum(checked, leader.as_deref()))],
    };
    if let Some((member, disk)) = fullest {
        let name = table::field(&member.member, "name");
        rows.push(("disks", format!("{}, fullest: {name}", describe_disk(disk))));
    }
    match fleet {
        Ok(fleet) => {
            rows.push(("workers", count_workers(&fleet.nodes)));
            rows.push(("services", count_services(&fleet.services)));
            if !fleet.topics.is_empty() {
                rows.push(("topics", count_topics(&fleet.topics)));
            }
            rows.extend(fleet.balance.clone().map(|text| ("brokers", text)));
        }
        Err(reason) => rows.push(("workers", format!("unknown: {reason}"))),
    }
    let members = checked.iter().map(|member| {
        vec![
            table::field(&member.member, "name"),
            table::field(&member.member, "role"),
            member.status().to_owned(),
            member.disk().map_or("-".to_owned(), describe_disk),
            member.http.clone(),
        ]
    });
    let members = table::table(&["name", "role", "status", "disk", "http"], members);
    let mut text = format!("{}\n{members}\n", table::pairs(&rows));
    for kind in problems.chunk_by(|problem, other| problem.kind == other.kind) {
        let listed = &kind[..kind.len().min(PROBLEMS_MAX)];
        for alike in listed.chunk_by(|problem, other| problem.next == other.next) {
            text.extend(alike.iter().map(|problem| format!("{}\n", problem.message)));
            text += &format!("    {}\n", alike[0].next);
        }
        if kind.len() > listed.len() {
            text += "and more of the same kind\n";
        }
    }
    if let Some(refusal) = &refusal {
        text += &format!("{refusal}\n");
    }
    // A caller without a key is not told who leads. Managers that know no leader say so.
    let headline = match conditions::headline(problems, leader.is_some() || refusal.is_some()) {
        _ if refusal.is_some() && problems.is_empty() => {
            "the managers at these addresses are healthy".to_owned()
        }
        headline => headline,
    };
    text += &format!("{headline}\n");
    let members: Vec<Value> = checked
        .iter()
        .map(|member| {
            json!({
                "name": member.member.get("name"),
                "id": member.member.get("id"),
                "role": member.member.get("role"),
                "http": member.http,
                "status": member.status(),
                "health": member.found.health,
            })
        })
        .collect();
    let status = if well { "healthy" } else { "unhealthy" };
    let json = json!({
        "status": status, "leader": leader, "members": members,
        "headline": headline, "conditions": problems,
    });
    CommandOutput::of_check(json, text, well)
}

/// Whether a majority of the voters can vote.
fn quorum(checked: &[MemberHealth], leader: Option<&str>) -> String {
    let is_voter = |member: &&MemberHealth| table::field(&member.member, "role") != "learner";
    let voters: Vec<_> = checked.iter().filter(is_voter).collect();
    let alive = voters.iter().filter(|voter| voter.can_vote());
    let (alive, all) = (alive.count(), voters.len());
    let word = match (alive * 2 > all, leader) {
        (true, Some(_)) => "quorum OK",
        (true, None) => "quorum is available",
        (false, _) => "no quorum",
    };
    let leader = leader.map_or("no leader".to_owned(), |name| format!("leader {name}"));
    format!("{word} ({alive}/{all}), {leader}")
}

fn is_down(node: &NodeInfo) -> bool {
    node.worker.is_some() && node.status == "down"
}

fn is_drained(node: &NodeInfo) -> bool {
    let worker = node.worker.as_ref();
    worker.is_some_and(|worker| worker.availability == Availability::Drain)
}

fn misses_tasks(service: &ServiceInfo) -> bool {
    !service.removing && service.running_tasks + service.completed_tasks < service.desired_tasks
}

fn count_workers(nodes: &[NodeInfo]) -> String {
    let count = |is: fn(&NodeInfo) -> bool| nodes.iter().filter(|node| is(node)).count();
    let ready = count(|node| node.worker.is_some() && node.status == "ready");
    let mut text = format!("{ready} ready");
    let unreachable = count(|node| node.worker.is_some() && node.status == "unreachable");
    for (count, word) in [
        (count(|node| node.status == "unfit"), "unfit"),
        (unreachable, "unreachable"),
        (count(is_down), "down"),
        (count(is_drained), "drained"),
    ] {
        if count > 0 {
            text += &format!(", {count} {word}");
        }
    }
    text
}

fn count_topics(topics: &[TopicInfo]) -> String {
    let lost = topics
        .iter()
        .filter(|topic| topic.without_leader + topic.full > 0);
    match lost.count() {
        0 => topics.len().to_string(),
        lost => format!("{}, {lost} not fully available", topics.len()),
    }
}

fn count_services(services: &[ServiceInfo]) -> String {
    let lacking = services.iter().filter(|service| misses_tasks(service));
    match lacking.count() {
        _ if services.is_empty() => "none".to_owned(),
        0 => format!("{}, all tasks running", services.len()),
        lacking => format!("{}, {lacking} with missing tasks", services.len()),
    }
}
