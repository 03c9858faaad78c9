//! `node`: lists, drains and labels machines. `machines` changes their roles.

pub mod args;
mod fsck;
pub mod image;
mod machines;

pub mod volume;

use crate::services::args::Wait;
use crate::services::task_table;
use crate::table::or_dash;
use crate::workers::args::Node;
use crate::{CommandOutput, Context, Error, table};
use api_types::Call;
use api_types::header::ConsistencyName;
use api_types::nodes::{LabelsRequest, WorkerInfo};
use api_types::operations::ShowNodesUsage;
use api_types::operations::{ActivateNode, DrainNode, LabelNode, ListNodes, ListVolumes, ShowNode};
use api_types::params::{CONSISTENCY, NODE};
use api_types::usage::DiskAccount;
use api_types::volumes::VolumeInfo;
use client::remote::Remote;
use machines::{Request, Roles};
use operator::restart::wait_until_empty;
use service::spec::Amounts;
use service::status::Availability;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub async fn run(verb: Node, remote: &Remote, context: &Context) -> Result<CommandOutput, Error> {
    let request = |name, progress| Request {
        name,
        progress,
        remote,
        context,
    };
    let answer = match verb {
        Node::Ls => list(remote).await?,
        Node::Inspect { name } => inspect(&name, remote, context).await?,
        Node::Drain { name, wait } => drain(&name, wait, remote, context).await?,
        Node::Activate { name } => activate(&name, remote).await?,
        Node::Update { name, availability } if availability == "drain" => {
            drain(&name, Wait::default(), remote, context).await?
        }
        Node::Update { name, .. } => activate(&name, remote).await?,
        Node::Promote { name, progress } => Box::pin(request(name, progress).promote()).await?,
        Node::Demote {
            name,
            lose_records,
            progress,
        } => Box::pin(request(name, progress).demote(lose_records)).await?,
        Node::Rm {
            name,
            force,
            lose_records,
            progress,
        } => Box::pin(request(name, progress).remove(force, lose_records)).await?,
        Node::Label { name, labels } => {
            let labels = label_changes(&labels)?;
            let call = Call::<LabelNode>::new().with(&NODE, name.clone());
            let json = remote.send(call.body(&LabelsRequest { labels })).await?;
            let text = format!("labels of node {name} updated\n");
            CommandOutput::new(json, text)
        }
    };
    Ok(answer)
}

const DISKS_TIMEOUT: Duration = Duration::from_secs(2);

async fn list(remote: &Remote) -> Result<CommandOutput, Error> {
    let (listed, disks) = futures::join!(remote.list(Call::<ListNodes>::new()), read_disks(remote));
    let (answer, mut json) = listed?;
    let mut seen = BTreeSet::new();
    let machines = answer
        .nodes
        .iter()
        .filter(|node| seen.insert(node.name.clone()));
    let machines =
        Vec::from_iter(machines.map(|node| (node, Roles::of(&answer.nodes, &node.name))));
    json["nodes"] = machines.iter().map(|(_, roles)| roles.json()).collect();
    let rows = machines.into_iter().map(|(node, roles)| {
        let worker = roles.worker.and_then(|node| node.worker.as_ref());
        let release = node
            .release
            .as_ref()
            .or_else(|| roles.worker?.release.as_ref());
        vec![
            node.name.clone(),
            roles.names().to_owned(),
            roles.status().to_owned(),
            roles.manager_status().to_owned(),
            or_dash(worker.and_then(last_seen)),
            or_dash(worker.map(|worker| availability(worker.availability))),
            or_dash(worker.map(|worker| worker.tasks)),
            or_dash(worker.map(|worker| cpus(worker.reserved, worker.capacity))),
            or_dash(worker.map(|worker| memory(worker.reserved, worker.capacity))),
            or_dash(disks.get(&node.name).and_then(disk)),
            table::release(release),
            node.address.clone(),
        ]
    });
    let heading = [
        "name",
        "role",
        "status",
        "manager",
        "last seen",
        "availability",
        "tasks",
        "cpu reserved",
        "memory reserved",
        "disk",
        "version",
        "address",
    ];
    let mut text = table::table(&heading, rows);
    for line in machines::changes(&answer.nodes) {
        text += &format!("{line}\n");
    }
    Ok(CommandOutput::new(json, text))
}

/// Who uses the disks of the workers. The list does not wait long for them.
async fn read_disks(remote: &Remote) -> BTreeMap<String, DiskAccount> {
    let mut impatient = remote.clone();
    impatient.timeout = remote.timeout.min(DISKS_TIMEOUT);
    let call = Call::<ShowNodesUsage>::new().with(&CONSISTENCY, ConsistencyName::Local);
    let nodes = impatient.call(call).await.map(|(answer, _)| answer.nodes);
    let nodes = nodes.unwrap_or_default().into_iter();
    nodes.map(|(name, usage)| (name, usage.disk)).collect()
}

/// Such as `61%, shop 12 GiB`.
fn disk(account: &DiskAccount) -> Option<String> {
    let used_bytes = account.size_bytes.saturating_sub(account.free_bytes);
    let percent = used_bytes
        .saturating_mul(100)
        .checked_div(account.size_bytes)?;
    Some(match account.largest_stack() {
        Some((stack, bytes)) => format!("{percent}%, {stack} {}", table::size(bytes)),
        None => format!("{percent}%"),
    })
}

/// Time since the leader's last contact with a worker, and whether the worker is suspect.
fn last_seen(worker: &WorkerInfo) -> Option<String> {
    let ms = worker.last_seen_ms_ago?;
    let mark = if worker.suspected { ", suspect" } else { "" };
    Some(format!("{}.{}s ago{mark}", ms / 1_000, ms % 1_000 / 100))
}

fn availability(availability: Availability) -> &'static str {
    match availability {
        Availability::Active => "active",
        Availability::Drain => "drain",
    }
}

fn cpus(reserved: Amounts, capacity: Amounts) -> String {
    let whole = |milli: u64| milli as f64 / 1000.0;
    format!(
        "{} of {}",
        whole(reserved.cpu_milli),
        whole(capacity.cpu_milli)
    )
}

fn memory(reserved: Amounts, capacity: Amounts) -> String {
    let (reserved, capacity) = (reserved.memory_bytes, capacity.memory_bytes);
    format!("{} of {}", table::size(reserved), table::size(capacity))
}

async fn inspect(name: &str, remote: &Remote, context: &Context) -> Result<CommandOutput, Error> {
    let (answer, json) = remote
        .call(Call::<ShowNode>::new().with(&NODE, name))
        .await?;
    let (all, _) = remote.list(Call::<ListNodes>::new()).await?;
    let (node, roles) = (&answer.node, Roles::of(&all.nodes, name));
    let mut rows = vec![
        ("name", node.name.clone()),
        ("role", roles.names().to_owned()),
        ("id", node.id.to_string()),
        ("status", roles.status().to_owned()),
        ("manager", roles.manager_status().to_owned()),
        ("version", table::release(node.release.as_ref())),
        ("address", node.address.clone()),
    ];
    if let Some(worker) = &node.worker {
        let labels = worker.labels.iter();
        let labels: Vec<String> = labels
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        rows.extend([
            ("availability", availability(worker.availability).to_owned()),
            ("platform", worker.platform.clone()),
            (
                "containers",
                if worker.containers { "yes" } else { "no" }.to_owned(),
            ),
            ("cpu reserved", cpus(worker.reserved, worker.capacity)),
            ("memory reserved", memory(worker.reserved, worker.capacity)),
            ("labels", labels.join(" ")),
            ("last seen", or_dash(last_seen(worker))),
            ("epoch", worker.epoch.to_string()),
            ("joined", table::time(worker.joined_ms)),
            ("status since", table::time(worker.changed_ms)),
        ]);
    }
    let mut text = table::pairs(&rows);
    if node.worker.is_some() {
        text += &format!("\n{}", task_table(&answer.tasks, context));
    }
    Ok(CommandOutput::new(json, text))
}

async fn drain(
    name: &str,
    wait: Wait,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let json = remote
        .send(Call::<DrainNode>::new().with(&NODE, name))
        .await?;
    let mut text = format!("node {name} set to drain: its tasks move to other nodes\n");
    // Best effort: the node drains whether or not its volumes can be listed.
    let volumes = remote.list(Call::<ListVolumes>::new()).await;
    let volumes = volumes.map_or_else(|_| Vec::new(), |(answer, _)| answer.volumes);
    let here = |volume: &&VolumeInfo| volume.node.as_deref() == Some(name);
    let local = volumes.iter().filter(|volume| volume.replication.is_none());
    for volume in local.filter(here) {
        let or_move = if volume.worker_path.is_some() {
            ""
        } else {
            "`seaworthy volume move` or "
        };
        for service in &volume.services {
            text += &format!(
                "service {service} cannot move, because its volume {} is on {name}: its tasks stop, and start again after {or_move}`seaworthy node activate {name}`\n",
                volume.name
            );
        }
    }
    if wait.wait {
        wait_until_empty(name, wait.wait_timeout, remote, &|line| context.note(line)).await?;
    }
    Ok(CommandOutput::new(json, text))
}

async fn activate(name: &str, remote: &Remote) -> Result<CommandOutput, Error> {
    let json = remote
        .send(Call::<ActivateNode>::new().with(&NODE, name))
        .await?;
    let text = format!("node {name} set to active: it accepts new tasks\n");
    Ok(CommandOutput::new(json, text))
}

/// Parses labels: a value to set a label, none to remove it.
fn label_changes(args: &[String]) -> Result<BTreeMap<String, Option<String>>, Error> {
    let each = args.iter().map(|word| match word.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), Some(value.to_owned()))),
        None if word.len() > 1 && word.ends_with('-') => {
            Ok((word[..word.len() - 1].to_owned(), None))
        }
        _ => Err(Error::usage(
            format!("invalid label \"{word}\""),
            "use KEY=VALUE to set a label, KEY- to remove it",
        )),
    });
    each.collect()
}
