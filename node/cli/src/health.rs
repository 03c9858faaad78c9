//! `cluster health`: one page about managers, disks, workers, services and topics, with the next
//! command for each problem.
//!
//! Nothing here needs a leader: managers answer about themselves, and one of them lists workers,
//! services and topics as far as it knows.

use super::args::Output;
use super::broker;
use super::cluster::leader_of;
use super::context::{CommandOutput, Context};
use super::exit::{Error, Exit};
use super::remote::Remote;
use super::table;
use api_types::Call;
use api_types::cluster::REMOVED;
use api_types::header::ConsistencyName;
use api_types::nodes::NodeInfo;
use api_types::operations::{
    ListBrokers, ListNodes, ListServices, ListTopics, ShowBackupSettings, ShowHealth,
};
use api_types::params::CONSISTENCY;
use api_types::services::ServiceInfo;
use api_types::streams::TopicInfo;
use base::error::Code;
use futures::future::join_all;
use scheduler::model::Availability;
use serde_json::{Value, json};
use std::time::Duration;

/// A disk is a problem if less than this share of it is free, percent, and less than
/// [`FREE_BYTES_MIN`].
const FREE_PERCENT_MIN: u64 = 15;
/// With so much free space, even a small share is enough, bytes.
const FREE_BYTES_MIN: u64 = 16 << 30;
/// Maximum number of problems of a kind that are listed.
const PROBLEMS_MAX: usize = 10;

struct MemberHealth {
    http: String,
    /// The member as listed by the cluster; null if only the address is known.
    member: Value,
    /// `healthy`, `degraded`, `unhealthy` or `unreachable`.
    status: String,
    /// The reason, if not healthy.
    detail: String,
    /// The member's own health response.
    response: Value,
    disk: Option<Disk>,
}

/// The space on the disk of a manager, bytes.
#[derive(Clone, Copy)]
struct Disk {
    free: u64,
    size: u64,
    /// When it will be full, if it fills.
    full_in: Option<Duration>,
}

/// Something that needs attention.
struct Problem {
    what: String,
    /// The command that shows more.
    next: String,
}

/// Workers, services and topics, as far as a manager knows.
struct Fleet {
    nodes: Vec<NodeInfo>,
    services: Vec<ServiceInfo>,
    /// Empty if the managers serve no topics.
    topics: Vec<TopicInfo>,
    /// How partitions are spread over the brokers; none without topics.
    balance: Option<String>,
    /// Number of workers from before a restore that await adoption.
    unadopted: usize,
}

/// Checks every member, or every endpoint if the members cannot be listed. The exit code is about
/// managers only: services may miss tasks during every update.
pub(super) async fn run(remote: &Remote, output: Output, context: &Context) -> Result<Exit, Error> {
    let mut found = check_all(remote).await;
    // It may have been removed after the members were listed.
    if found.has_removed_member {
        found = check_all(remote).await;
    }
    context.print(output, &found.page)?;
    Ok(found.exit)
}

struct Findings {
    page: CommandOutput,
    exit: Exit,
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
        Err(error) if error.code == Code::Forbidden => Some(match remote.has_api_key {
            true => format!("your API key was refused ({})", error.message),
            false => "to see more, set SEAWORTHY_API_KEY".to_owned(),
        }),
        _ => None,
    };
    let (cluster, members) = listed.unwrap_or_default();
    let asked: Vec<(String, Value)> = if members.is_empty() {
        let unknown = |one: &String| (one.clone(), Value::Null);
        remote.endpoints.iter().map(unknown).collect()
    } else {
        let known = |one: &Value| (table::field(one, "http"), one.clone());
        members.iter().map(known).collect()
    };
    let checks = asked
        .into_iter()
        .map(|(http, member)| check_member(&patient, http, member));
    let (checked, fleet) = futures::join!(join_all(checks), read_fleet(&patient, &cluster));
    let leader = leader_of(&cluster, &members).map(|leader| table::field(&leader, "name"));
    let is_led = leader.is_some() || refusal.is_some();
    let well = is_led && checked.iter().all(|one| one.status == "healthy");
    let is_removed = |one: &MemberHealth| !one.member.is_null() && one.detail.contains(REMOVED);
    Findings {
        page: report(&checked, &fleet, (leader, refusal), well),
        exit: if well { Exit::Ok } else { Exit::CheckFailed },
        has_removed_member: checked.iter().any(is_removed),
    }
}

async fn check_member(remote: &Remote, http: String, member: Value) -> MemberHealth {
    let (status, detail, answer) = match remote.send_to(&http, Call::<ShowHealth>::new()).await {
        Err(error) => ("unreachable".to_owned(), error.message, Value::Null),
        Ok(reply) => {
            let answer = reply.json().unwrap_or_default();
            let status = match answer.get("status").and_then(Value::as_str) {
                Some(status) => status.to_owned(),
                None => "unhealthy".to_owned(),
            };
            (status, unhealthy_components(&answer), answer)
        }
    };
    MemberHealth {
        disk: Disk::of(&answer),
        http,
        member,
        status,
        detail,
        response: answer,
    }
}

/// Messages of the unhealthy components in a health response.
fn unhealthy_components(answer: &Value) -> String {
    let parts = answer.get("components").and_then(Value::as_object);
    let messages = parts.into_iter().flatten().filter_map(|(name, part)| {
        let status = part.as_str().or_else(|| part.get("status")?.as_str())?;
        let keys = ["message", "detail"].iter();
        let message = keys.filter_map(|key| part.get(key)?.as_str()).next();
        (status != "healthy").then(|| format!("{name}: {}", message.unwrap_or(status)))
    });
    messages.collect::<Vec<_>>().join("; ")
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
            "your API key lacks the right `read`".to_owned()
        }
        other => other.to_string(),
    };
    let mut fleet = Fleet {
        balance: None,
        unadopted: 0,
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
    fleet.unadopted = count_unadopted(remote, &fleet.nodes).await;
    Ok(fleet)
}

/// Zero if the cluster does not tell, for example because the caller lacks the right.
async fn count_unadopted(remote: &Remote, nodes: &[NodeInfo]) -> usize {
    if nodes.iter().all(|node| node.worker.is_none()) {
        return 0;
    }
    let call = Call::<ShowBackupSettings>::new().with(&CONSISTENCY, ConsistencyName::Local);
    let settings = remote.call(call).await.ok();
    let from = settings.and_then(|(settings, _)| settings.restored_from);
    let Some(from) = from.filter(|from| !from.adopts_workers) else {
        return 0;
    };
    // Workers that have joined after the restore have higher ids.
    let is_old = |node: &&NodeInfo| node.worker.is_some() && node.id <= from.index.0;
    nodes.iter().filter(is_old).count()
}

impl Disk {
    /// The disk in a health response. None if the manager does not know it yet.
    fn of(answer: &Value) -> Option<Disk> {
        let disk = answer.get("disk")?;
        Some(Disk {
            free: disk.get("free_bytes")?.as_u64()?,
            size: disk.get("size_bytes")?.as_u64().filter(|size| *size > 0)?,
            full_in: disk
                .get("full_in_s")
                .and_then(Value::as_u64)
                .map(Duration::from_secs),
        })
    }

    fn used_percent(self) -> u64 {
        100 - self.free.min(self.size).saturating_mul(100) / self.size
    }

    fn is_nearly_full(self) -> bool {
        self.used_percent() > 100 - FREE_PERCENT_MIN && self.free < FREE_BYTES_MIN
    }

    fn text(self) -> String {
        let full = match self.full_in.map(|left| left.as_secs() / 3_600) {
            None => String::new(),
            Some(0) => ", full within an hour".to_owned(),
            Some(hours @ ..48) => format!(", full in about {hours} h"),
            Some(hours) => format!(", full in about {} days", hours / 24),
        };
        format!(
            "{}% used, {} free{full}",
            self.used_percent(),
            table::size(self.free)
        )
    }
}

fn report(
    checked: &[MemberHealth],
    fleet: &Result<Fleet, String>,
    (leader, refusal): (Option<String>, Option<String>),
    well: bool,
) -> CommandOutput {
    let mut problems = manager_problems(checked);
    if let Ok(fleet) = fleet {
        problems.extend(adoption_problem(fleet.unadopted));
        problems.extend(worker_problems(&fleet.nodes));
        problems.extend(service_problems(&fleet.services));
        problems.extend(topic_problems(&fleet.topics));
    }
    let disks = checked.iter().filter_map(|one| Some((one, one.disk?)));
    let fullest = disks.max_by_key(|(_, disk)| disk.used_percent());
    let mut rows = match refusal {
        Some(_) => Vec::new(),
        None => vec![("raft", quorum(checked, leader.as_deref()))],
    };
    if let Some((one, disk)) = fullest {
        let name = table::field(&one.member, "name");
        rows.push(("disks", format!("{}, fullest: {name}", disk.text())));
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
    let members = checked.iter().map(|one| {
        vec![
            table::field(&one.member, "name"),
            table::field(&one.member, "role"),
            one.status.clone(),
            one.disk.map_or("-".to_owned(), Disk::text),
            one.http.clone(),
        ]
    });
    let members = table::table(&["name", "role", "status", "disk", "http"], members);
    let mut text = format!("{}\n{members}\n", table::pairs(&rows));
    for problem in &problems {
        text += &format!("{}\n    {}\n", problem.what, problem.next);
    }
    if let Some(refusal) = &refusal {
        text += &format!("{refusal}\n");
    }
    text += match (&leader, well, problems.is_empty()) {
        (None, true, _) => "the managers at these addresses are healthy\n",
        (None, ..) if refusal.is_some() => "some managers are not healthy\n",
        (None, ..) => "no leader: the cluster accepts no writes\n",
        (_, true, true) => "everything is healthy\n",
        (_, true, false) => "all managers are healthy\n",
        (_, false, _) => "some managers are not healthy\n",
    };
    let members: Vec<Value> = checked
        .iter()
        .map(|one| {
            json!({
                "name": one.member.get("name"),
                "id": one.member.get("id"),
                "role": one.member.get("role"),
                "http": one.http,
                "status": one.status,
                "detail": one.detail,
                "health": one.response,
                "disk_free_bytes": one.disk.map(|disk| disk.free),
                "disk_size_bytes": one.disk.map(|disk| disk.size),
            })
        })
        .collect();
    let status = if well { "healthy" } else { "unhealthy" };
    let problems: Vec<Value> = problems
        .iter()
        .map(|one| json!({ "problem": one.what, "next": one.next }))
        .collect();
    CommandOutput {
        json: json!({
            "status": status, "leader": leader, "members": members, "problems": problems,
        }),
        text,
    }
}

/// Whether a majority of the voters responds.
fn quorum(checked: &[MemberHealth], leader: Option<&str>) -> String {
    let is_voter = |one: &&MemberHealth| table::field(&one.member, "role") != "learner";
    let voters: Vec<_> = checked.iter().filter(is_voter).collect();
    let alive = voters.iter().filter(|one| one.status != "unreachable");
    let (alive, all) = (alive.count(), voters.len());
    let word = match alive * 2 > all {
        true => "quorum OK",
        false => "no quorum",
    };
    let leader = leader.map_or("no leader".to_owned(), |name| format!("leader {name}"));
    format!("{word} ({alive}/{all}), {leader}")
}

fn manager_problems(checked: &[MemberHealth]) -> Vec<Problem> {
    let mut problems = Vec::new();
    let role = |one: &&MemberHealth| table::field(&one.member, "role");
    let voters = checked
        .iter()
        .filter(|one| !one.member.is_null() && role(one) != "learner");
    if voters.count() == 2 {
        problems.push(Problem {
            what: "the cluster has two voters: it accepts no writes if one of them fails"
                .to_owned(),
            next: "seaworthy cluster members add --help".to_owned(),
        });
    }
    for one in checked {
        let name = match one.member.get("name").and_then(Value::as_str) {
            Some(name) => format!("manager {name}"),
            None => format!("manager at {}", one.http),
        };
        if one.status != "healthy" {
            let next = match one.status.as_str() {
                "unreachable" => "on its machine: systemctl status seaworthy-manager",
                _ => "seaworthy cluster diagnose DIR",
            };
            problems.push(Problem {
                what: format!("{name} is {}: {}", one.status, one.detail),
                next: next.to_owned(),
            });
        }
        if let Some(disk) = one.disk.filter(|disk| disk.is_nearly_full()) {
            problems.push(Problem {
                what: format!("the disk of {name} is nearly full: {}", disk.text()),
                next: "free space, or delete keys and run: seaworthy kv compact".to_owned(),
            });
        }
    }
    problems
}

fn is_down(node: &NodeInfo) -> bool {
    node.worker.is_some() && node.status == "down"
}

fn is_drained(node: &NodeInfo) -> bool {
    let worker = node.worker.as_ref();
    worker.is_some_and(|worker| worker.availability == Availability::Drain)
}

fn adoption_problem(unadopted: usize) -> Option<Problem> {
    let what = match unadopted {
        0 => return None,
        1 => "1 worker awaits adoption".to_owned(),
        count => format!("{count} workers await adoption"),
    };
    let next = "seaworthy backup adopt".to_owned();
    Some(Problem { what, next })
}

fn worker_problems(nodes: &[NodeInfo]) -> Vec<Problem> {
    let down = nodes.iter().filter(|node| is_down(node));
    let problem = |node: &NodeInfo| {
        let changed_ms = node.worker.as_ref().map_or(0, |worker| worker.changed_ms);
        Problem {
            what: format!(
                "worker {} is down since {}",
                node.name,
                table::time(changed_ms)
            ),
            next: format!("seaworthy node inspect {}", node.name),
        }
    };
    limited(down.map(problem).collect(), "workers", "seaworthy node ls")
}

fn misses_tasks(service: &ServiceInfo) -> bool {
    !service.removing && service.running_tasks + service.completed_tasks < service.desired_tasks
}

fn service_problems(services: &[ServiceInfo]) -> Vec<Problem> {
    let lacking = services.iter().filter(|service| misses_tasks(service));
    let problem = |service: &ServiceInfo| Problem {
        what: format!(
            "service {} has {} of {} tasks",
            service.name, service.running_tasks, service.desired_tasks
        ),
        next: format!("seaworthy service explain {}", service.name),
    };
    let problems = lacking.map(problem).collect();
    limited(problems, "services", "seaworthy service ls")
}

fn topic_problems(topics: &[TopicInfo]) -> Vec<Problem> {
    let is_ill = |topic: &&TopicInfo| topic.without_leader + topic.under_replicated > 0;
    let problem = |topic: &TopicInfo| {
        let (partitions, what) = match (topic.without_leader, topic.under_replicated) {
            (0, behind) => (behind, "lack a replica"),
            (lost, _) => (lost, "cannot be used: they have no leader"),
        };
        Problem {
            what: format!(
                "topic {}: {partitions} of {} partitions {what}",
                topic.name, topic.partitions
            ),
            next: format!("seaworthy topic inspect {}", topic.name),
        }
    };
    let problems = topics.iter().filter(is_ill).map(problem).collect();
    limited(problems, "topics", "seaworthy topic ls")
}

/// The first problems; the last line names the command that lists all.
fn limited(mut problems: Vec<Problem>, noun: &str, all: &str) -> Vec<Problem> {
    let more = problems.len().saturating_sub(PROBLEMS_MAX);
    if more > 0 {
        problems.truncate(PROBLEMS_MAX);
        problems.push(Problem {
            what: format!("{more} more {noun} have such problems"),
            next: all.to_owned(),
        });
    }
    problems
}

fn count_workers(nodes: &[NodeInfo]) -> String {
    let count = |is: fn(&NodeInfo) -> bool| nodes.iter().filter(|node| is(node)).count();
    let ready = count(|node| node.worker.is_some() && node.status == "ready");
    let mut text = format!("{ready} ready");
    for (count, word) in [(count(is_down), "down"), (count(is_drained), "drained")] {
        if count > 0 {
            text += &format!(", {count} {word}");
        }
    }
    text
}

fn count_topics(topics: &[TopicInfo]) -> String {
    let lost = topics.iter().filter(|topic| topic.without_leader > 0);
    match lost.count() {
        0 => topics.len().to_string(),
        lost => format!("{}, {lost} not completely available", topics.len()),
    }
}

fn count_services(services: &[ServiceInfo]) -> String {
    let lacking = services.iter().filter(|service| misses_tasks(service));
    match lacking.count() {
        _ if services.is_empty() => "none".to_owned(),
        0 => format!("{}, all tasks run", services.len()),
        lacking => format!("{}, {lacking} with missing tasks", services.len()),
    }
}
