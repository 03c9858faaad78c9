//! `dev`: a development cluster in one process, on loopback. Ctrl-C stops it.

use crate::dev_workers;
use crate::logs;
use crate::os::{self, StopSignals};
use crate::start::{Running, start};
use base::config::{Cluster, Config, Listen, LogFormat, MemberConfig};
use base::knobs::{Knobs, Profile};
use cli::daemons::args::Dev;
use cli::{Error, Exit};
use manager_api::Handle;
use rt::{Clock, Env, TaskGroup, real};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum wait for a leader before the welcome text is printed.
const LEADER_WAIT: Duration = Duration::from_secs(10);

/// Extra time for stopping, beyond the nodes' own limit.
const STOP_GRACE: Duration = Duration::from_secs(2);
const SHARED_NETWORK_WARNING: &str = "\
WARNING: containers share the network of this machine, and this cluster needs no credentials.
So each container can run commands as your user. Run only images that you trust.

";

/// Runs the cluster until Ctrl-C, or until all managers have stopped.
pub(crate) async fn run(options: &Dev) -> Result<Exit, Error> {
    let env = os::env("dev")?;
    logs::init(&options.log, LogFormat::Text, Some(env.recent_log.clone()))?;
    let home = DataDir::new(options.data_dir.as_deref())?;
    let members: Vec<MemberConfig> = (1..=options.managers)
        .map(|number| member(number, options.port_base))
        .collect();
    for member in &members {
        check_free(&env, &member.http, options).await?;
        check_free(&env, &member.peer, options).await?;
    }
    for number in 1..=options.managers {
        check_free(&env, &kafka_address(number, options.port_base), options).await?;
        check_free(&env, &etcd_address(number, options.port_base), options).await?;
    }
    for number in 1..=options.workers {
        check_free(
            &env,
            &dev_workers::address(number, options.port_base),
            options,
        )
        .await?;
    }
    let mut nodes = Vec::new();
    for own in (1..).zip(&members) {
        nodes.push(
            start_node(
                own,
                &members,
                home.path(),
                options.port_base,
                &env.recent_log,
            )
            .await?,
        );
    }
    serve(nodes, &members, &home, &env.clock, options).await
}

async fn serve(
    nodes: Vec<Running>,
    members: &[MemberConfig],
    home: &DataDir,
    clock: &Clock,
    options: &Dev,
) -> Result<Exit, Error> {
    let mut stop = StopSignals::new()?;
    let handles: Vec<Handle> = nodes.iter().map(|node| node.handle.clone()).collect();
    let tasks = TaskGroup::default();
    let mut ends = watch_ends(nodes, &tasks);
    let mut workers = Vec::new();
    let served = async {
        let leader = wait_for_leader(&handles[0], clock).await;
        let (count, base) = (options.workers, options.port_base);
        workers = dev_workers::start(count, base, &handles[0], members, home.path(), &options.log)
            .await?;
        // After the workers have started: they record the original limit for their tasks.
        real::raise_open_files();
        if workers.iter().any(|worker| worker.shares_network) {
            print_text(SHARED_NETWORK_WARNING);
        }
        print_text(&welcome_text(members, options, home, leader.as_deref()));
        for _ in &handles {
            if let Some(end) = ends.recv().await {
                print_text(&format!("manager stopped: {end}\n"));
            }
        }
        Err(Error::local(
            "all managers have stopped",
            "start again with --log info",
        ))
    };
    let failed = tokio::select! {
        biased; // A requested stop is a clean one, even if something fails now.
        _ = stop.next() => None,
        failed = served => Some(failed),
    };
    if failed.is_none() {
        print_text("\nstopping ...\n");
    }
    dev_workers::stop(workers, clock).await; // First, so that no tasks are left.
    if let Some(failed) = failed {
        return failed;
    }
    for handle in &handles {
        handle.stop("seaworthy dev is stopping").await;
    }
    let bound = Knobs::default().stop_timeout + STOP_GRACE;
    let all_ended = async { while ends.recv().await.is_some() {} };
    match clock.timeout(bound, all_ended).await {
        Ok(()) => Ok(Exit::Ok),
        Err(_) => Err(Error::local(
            format!("not all managers stopped within {bound:?}"),
            "",
        )),
    }
}

/// The directory of the cluster's data.
enum DataDir {
    /// A temporary directory, removed with the cluster.
    Temporary(PathBuf),
    /// A directory that is kept.
    Kept(PathBuf),
}

impl DataDir {
    fn new(named: Option<&str>) -> Result<Self, Error> {
        if let Some(dir) = named {
            return Ok(DataDir::Kept(dir.into()));
        }
        let made = tempfile::Builder::new().prefix("seaworthy-dev-").tempdir();
        made.map(|dir| DataDir::Temporary(dir.keep()))
            .map_err(|error| {
                let message = format!("cannot create a data directory: {error}");
                Error::local(message, "choose one with --data-dir")
            })
    }

    fn path(&self) -> &Path {
        match self {
            DataDir::Temporary(dir) | DataDir::Kept(dir) => dir,
        }
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // Not with `TempDir`, which recurses: this holds the files of tasks.
        if let DataDir::Temporary(dir) = self
            && let Err(error) = ::worker::tree::remove(dir)
        {
            tracing::warn!(?dir, %error, "cannot remove the data directory");
        }
    }
}

fn member(number: u16, base: u16) -> MemberConfig {
    MemberConfig {
        name: format!("n{number}"),
        peer: format!("127.0.0.1:{}", base + 100 + number),
        http: format!("127.0.0.1:{}", base + number),
    }
}

/// Where a manager serves Kafka clients: 9092, 9093, ..., or near the other ports if they were
/// chosen.
fn kafka_address(number: u16, port_base: u16) -> String {
    format!("127.0.0.1:{}", machine::kafka_port(port_base) + number - 1)
}

/// As [`kafka_address`], for clients of etcd: from 2379, or near the other ports.
fn etcd_address(number: u16, port_base: u16) -> String {
    format!("127.0.0.1:{}", machine::etcd_port(port_base) + number - 1)
}

fn config(
    number: u16,
    own: &MemberConfig,
    members: &[MemberConfig],
    home: &Path,
    port_base: u16,
) -> Config {
    Config {
        name: own.name.clone(),
        data_dir: home.join(&own.name),
        profile: Profile::Lan,
        listen: Listen {
            http: own.http.clone(),
            peer: own.peer.clone(),
            kafka: Some(kafka_address(number, port_base)),
            etcd: Some(etcd_address(number, port_base)),
            ..Listen::default()
        },
        cluster: Cluster {
            members: members.to_vec(),
            ..Cluster::default()
        },
        ..Config::default()
    }
}

async fn start_node(
    (number, own): (u16, &MemberConfig),
    members: &[MemberConfig],
    home: &Path,
    port_base: u16,
    recent_log: &rt::RecentLog,
) -> Result<Running, Error> {
    let config = config(number, own, members, home, port_base);
    let mut env = os::env(&own.name)?;
    env.recent_log = recent_log.clone();
    start(env, config).await.map_err(|error| {
        let message = format!("manager {} cannot start: {error}", own.name);
        Error::local(message, format!("its data is in {}", home.display()))
    })
}

/// Checks that an address is free, before any data is written.
async fn check_free(env: &Env, address: &str, options: &Dev) -> Result<(), Error> {
    match env.net.listen(address).await {
        Ok(_) => Ok(()),
        Err(error) => Err(Error::local(
            error.to_string(),
            format!(
                "is another `seaworthy dev`, an etcd or a Kafka running? Choose other ports, such as --port-base {}",
                options.port_base.wrapping_add(10_000).clamp(10_000, 60_000)
            ),
        )),
    }
}

/// A queue with a text for each node that has stopped. It closes when all have.
fn watch_ends(nodes: Vec<Running>, tasks: &TaskGroup) -> mpsc::Receiver<String> {
    let (sender, ends) = mpsc::channel(nodes.len().max(1));
    for node in nodes {
        let sender = sender.clone();
        tasks.spawn(async move {
            let address = node.http_address.clone();
            let ended = node.ended().await;
            let kind = if ended.poisoned { "failed" } else { "stopped" };
            // The receiver is gone if the program is about to end.
            drop(
                sender
                    .send(format!("{address}, {kind}: {}", ended.reason))
                    .await,
            );
        });
    }
    ends
}

/// The name of the leader, if there is one in time.
async fn wait_for_leader(handle: &Handle, clock: &Clock) -> Option<String> {
    let mut status = handle.subscribe_status();
    let known = status.wait_for(|status| status.leader_info().is_some());
    let status = clock.timeout(LEADER_WAIT, known).await.ok()?.ok()?;
    Some(status.leader_info()?.name)
}

fn welcome_text(
    members: &[MemberConfig],
    options: &Dev,
    home: &DataDir,
    leader: Option<&str>,
) -> String {
    let mut text = match leader {
        Some(name) => format!(
            "Cluster started (managers: {}, leader: {name})\n\n",
            members.len()
        ),
        None => format!(
            "Cluster starting (managers: {}, no leader yet)\n\n",
            members.len()
        ),
    };
    text += &format!("Open the web UI: http://{}/\n\n", members[0].http);
    for member in members {
        text += &format!("  {}   http://{}\n", member.name, member.http);
    }
    for number in 1..=options.workers {
        let address = dev_workers::address(number, options.port_base);
        text += &format!("  w{number}   http://{address}   (worker)\n");
    }
    if options.workers > 1 {
        text += &format!(
            "\n  Each worker has an address for published ports: 127.0.0.1 to 127.0.0.{}\n",
            options.workers
        );
    }
    let kafka: Vec<String> = (1..=options.managers)
        .map(|number| kafka_address(number, options.port_base))
        .collect();
    text += &format!("\n  Kafka clients: {}\n", kafka.join(","));
    let etcd: Vec<String> = (1..=options.managers)
        .map(|number| etcd_address(number, options.port_base))
        .collect();
    text += &format!("  etcdctl --endpoints {}\n", etcd.join(","));
    let kept = match home {
        DataDir::Temporary(_) => "removed on exit; use --data-dir to keep it",
        DataDir::Kept(_) => "kept",
    };
    text += &format!("\nData: {} ({kept})\n", home.path().display());
    text += &next_steps(members, options.workers > 0);
    text
}

fn next_steps(members: &[MemberConfig], has_workers: bool) -> String {
    let urls: Vec<String> = members
        .iter()
        .map(|member| format!("http://{}", member.http))
        .collect();
    let urls = urls.join(",");
    let preface = if urls == cli::args::ENDPOINTS {
        String::new()
    } else {
        format!("  export SEAWORTHY_ENDPOINTS={urls}\n")
    };
    let services = if has_workers {
        "\x20 seaworthy service create web --replicas 3 --wait -- sh -c 'while true; do date; sleep 1; done'\n\
         \x20 seaworthy service ps web\n\
         \x20 seaworthy service logs web --tail 2\n"
    } else {
        ""
    };
    let first = &members[0].http;
    format!(
        "\nIn another terminal:\n{preface}{services}\
        \x20 seaworthy kv put greeting hello\n\
        \x20 seaworthy kv get greeting\n\
        \x20 seaworthy kv watch --prefix greet\n\
        \x20 seaworthy cluster health\n\
        \x20 seaworthy bench --duration 5s\n\
        \x20 curl http://{first}/v1/kv/greeting\n\
        \x20 curl http://{first}/metrics\n\
        \nPress Ctrl-C to stop.\n"
    )
}

/// Writes to standard output. Errors are ignored: a closed output must not stop the cluster.
fn print_text(text: &str) {
    os::print(text).ok();
}
