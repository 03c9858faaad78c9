//! Forms a new cluster. Whole machines are set up as users do it: the production `init` on the
//! first one, and the `join` command that it prints on the others.

use super::configs::{self, founder_names};
use super::operator::NoJournal;
use super::{Cluster, NodeKind, locked, set_shared};
use crate::oracle::checks::describe_disagreement;
use crate::trace::Level;
use access::TokenRole;
use base::config::load::{Sources, load};
use base::config::{Config, TokenText};
use base::types::NodeId;
use cli::Error;
use cli::daemons::machine::{Join, Machine, parse_worker_flags};
use futures::future::try_join_all;
use machine::{Host, Record, Setup};
use rand::Rng;
use rt::TaskGroup;
use rt::net::BoxFuture;
use scenarios::{Failure, failure};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

/// Longest time until a new cluster has a leader.
const FIRST_LEADER_MAX: Duration = Duration::from_secs(30);

/// Returns when the cluster has a leader, and its operator has an API key if it needs one.
pub(crate) async fn form(cluster: &Cluster) -> Result<(), Failure> {
    let recorder = &cluster.recorder;
    recorder.founded(founders(cluster));
    let names = founder_names(&cluster.plan, &cluster.prefix);
    for (name, id) in names.iter().zip(founders(cluster)) {
        recorder.set_id(name, id);
    }
    if cluster.plan.machines {
        init_and_join(cluster, &names).await?;
    }
    let end = recorder.now() + FIRST_LEADER_MAX;
    while cluster.leader().is_none() {
        if recorder.now() >= end {
            let nodes = describe_disagreement(cluster);
            return Err(failure!("no leader within {FIRST_LEADER_MAX:?}: {nodes}"));
        }
        madsim::time::sleep(Duration::from_millis(20)).await;
    }
    crate::access::start(cluster).await
}

/// The voters with which the cluster is created.
pub(crate) fn founders(cluster: &Cluster) -> Vec<NodeId> {
    let plan = &cluster.plan;
    let count = if plan.machines { 1 } else { plan.nodes };
    (1..=count.into()).map(NodeId).collect()
}

async fn init_and_join(cluster: &Cluster, managers: &[String]) -> Result<(), Failure> {
    let output = set_up(cluster, &managers[0], 1, None).await?;
    let mut lines = output.lines();
    let command =
        lines.find_map(|line| line.trim().strip_prefix("seaworthy join ")?.split_once(' '));
    let command = command.ok_or_else(|| failure!("`init` printed no invitation: {output}"))?;
    let joins = (2..).zip(&managers[1..]);
    let joins = joins.map(|(number, name)| set_up(cluster, name, number, Some(command)));
    // People join one machine after the other, and their scripts all at once.
    if cluster.world.stream("setup").random_bool(0.3) {
        for join in joins {
            join.await?;
        }
    } else {
        try_join_all(joins).await?;
    }
    let join = async |number| set_up(cluster, &format!("w{number}"), number, Some(command)).await;
    try_join_all((cluster.plan.nodes + 1..=cluster.plan.workers).map(join)).await?;
    Ok(())
}

/// Runs `init` on a new machine, or `join` with a manager's address and an invitation. Returns the
/// output.
async fn set_up(
    cluster: &Cluster,
    name: &str,
    number: u32,
    join: Option<(&str, &str)>,
) -> Result<String, Failure> {
    cluster.create_machine(name);
    let options = Machine {
        systemd: false,
        address: None,
        moved: Vec::new(),
        skip_container_checks: false,
        name: None,
        data_dir: Path::new("/simdisk").join(name),
        port_base: None,
        log: String::new(),
        worker_flags: vec![format!("--label=zone={}", workloads::targets::zone(number))],
    };
    let mut host = SimHost {
        cluster,
        name,
        address: cluster.world.network.add_address(name),
        output: Mutex::default(),
    };
    let tasks = TaskGroup::default();
    let setup = Setup {
        env: cluster.world.env(name, NoJournal),
        tasks: tasks.clone(),
        host: &mut host,
        invitation: join.and_then(|(_, invitation)| invitation.parse().ok()),
    };
    let join = join.map(|(manager, _)| Join {
        manager: Some(manager.to_owned()),
        invitation: None,
        worker_only: false,
        machine: options.clone(),
    });
    let record = setup.run(&options, join.as_ref()).await;
    tasks.stop().await;
    let record = record.map_err(|error| failure!("the set-up of {name} has failed: {error}"))?;
    // Later starts find the token files as the set-up has left them.
    let token = |role| host.read(&record.token_file(role));
    cluster.with_process(&NodeKind::Worker.on(name), |slot| {
        set_shared(&slot.next_token, token(TokenRole::Worker));
    });
    if let Some(token) = token(TokenRole::Manager) {
        cluster.set_next_token(&NodeKind::Manager.on(name), token);
    }
    Ok(locked(&host.output).clone())
}

struct SimHost<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    address: IpAddr,
    output: Mutex<String>,
}

impl SimHost<'_> {
    fn read(&self, path: &Path) -> Option<String> {
        let bytes = simdisk::disk(self.name).read_file(path.file_name()?.to_str()?)?;
        String::from_utf8(bytes).ok()
    }

    /// The configuration that the set-up has written, with the settings that the plan draws.
    fn manager_config(&self, record: &Record) -> Result<Config, Error> {
        let path = record.manager_config()?;
        let sources = Sources {
            file: self
                .read(&path)
                .map(|text| (path.display().to_string(), text)),
            ..Sources::default()
        };
        let loaded = load(&sources).map_err(|found| Error::local(format!("{found:?}"), ""));
        let mut written = loaded?.config;
        let token = written.cluster.token_file.take();
        written.cluster.token = token
            .and_then(|file| self.read(file.as_ref()))
            .map(TokenText);
        Ok(Config {
            name: written.name,
            data_dir: written.data_dir,
            listen: written.listen,
            cluster: written.cluster,
            ..configs::config(&self.cluster.plan, self.name, &[])
        })
    }
}

impl Host for SimHost<'_> {
    fn name(&self) -> String {
        self.name.to_owned()
    }

    fn own_address(&self) -> Option<IpAddr> {
        Some(self.address)
    }

    fn address_towards(&self, _: &str) -> Option<IpAddr> {
        Some(self.address)
    }

    fn start(&mut self, role: TokenRole, record: &Record) -> Result<(), Error> {
        let (cluster, knobs) = (self.cluster, self.cluster.plan.knobs.clone());
        match role {
            TokenRole::Manager => {
                cluster.start_manager(self.name, self.manager_config(record)?, knobs);
            }
            TokenRole::Worker => {
                let mut config = parse_worker_flags(&record.worker_arguments())?.config;
                config.token = self.read(&record.token_file(role));
                config.machine = crate::workers::worker::with_hardware(cluster, config.machine);
                cluster.add_worker(self.name, config, knobs);
            }
        }
        Ok(())
    }

    fn stop<'a>(&'a mut self, role: TokenRole, _: &'a Record) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { Err(Error::local(format!("a new machine stops its {role}"), "")) })
    }

    fn check(&mut self) -> Result<(), Error> {
        let mut kinds = [NodeKind::Manager, NodeKind::Worker].into_iter();
        let exit = kinds.find_map(|kind| self.cluster.exit_reason(&kind.on(self.name)));
        exit.map_or(Ok(()), |reason| Err(Error::local(reason, "")))
    }

    fn save_context<'a>(&'a self, record: &'a Record, key: String) -> BoxFuture<'a, bool> {
        if record.is_manager {
            self.cluster.access.log_in(&key, &record.authority);
        }
        Box::pin(async { true })
    }

    fn say(&self, line: &str) {
        self.cluster.recorder.log(self.name, Level::Detail, line);
        *locked(&self.output) += &format!("{line}\n");
    }
}
