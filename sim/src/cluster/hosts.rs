//! The operating system of a whole machine, for `init`, `join`, `leave` and the machine's agent.
//!
//! As under systemd, the agent is a part of the worker's process, and nodes outlive the command
//! that has started them.

use super::operator::NoJournal;
use super::{Cluster, NodeKind, ProcessName, configs, get_shared, locked, set_shared};
use crate::env::net::Owner;
use crate::env::task::{spawn, spawn_on};
use crate::planted::MachineBug;
use crate::trace::Level;
use access::TokenRole;
use base::config::load::{Sources, load};
use base::config::{Config, TokenText};
use cli::Error;
use cli::daemons::machine::{Leave, parse_worker_flags};
use machine::{Agent, Host, Record, Setup};
use rt::net::BoxFuture;
use rt::{Env, Net, TaskGroup};
use scenarios::{Failure, failure};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::task::Poll;

/// By machine name. A clone shares them.
#[derive(Clone, Default)]
pub(crate) struct Hosts(Arc<Mutex<BTreeMap<String, HostState>>>);

#[derive(Default)]
pub(crate) struct HostState {
    address: Option<IpAddr>,
    /// Whether it was set up with `init`.
    pub(crate) is_founder: bool,
    /// Whether the start of a manager here fails the run.
    pub(crate) is_worker_only: bool,
    pub(crate) has_new_disk: bool,
    /// That of its CLI context.
    pub(crate) api_key: Option<String>,
    pub(super) power_losses: u64,
    /// How often a volume or an image was mounted there.
    pub(crate) mounts: u64,
    /// The holder of the lock on its data directory.
    lock: Weak<()>,
}

impl Hosts {
    pub(crate) fn with<T>(&self, name: &str, work: impl FnOnce(&mut HostState) -> T) -> T {
        work(locked(&self.0).entry(name.to_owned()).or_default())
    }
}

impl Cluster {
    pub(crate) fn address_of(&self, name: &str) -> IpAddr {
        let next = || self.world.network.add_address(name);
        self.hosts
            .with(name, |host| *host.address.get_or_insert_with(next))
    }

    /// Gives a machine another IP address.
    pub(crate) fn change_address(&self, name: &str) {
        self.world.network.remove_address(self.address_of(name));
        self.hosts.with(name, |host| host.address = None);
        let text = format!("gets the NEW ADDRESS {}", self.address_of(name));
        self.recorder.log(name, Level::Story, text);
    }
}

/// Call it in the worker's process.
pub(crate) fn spawn_agent(cluster: &Cluster, name: &str) {
    if MachineBug::JoinedWithoutAgent.is_in(&cluster.plan)
        && (1..=cluster.plan.workers).all(|number| name != format!("n{number}"))
    {
        return;
    }
    let mut host = SimHost::new(cluster, name);
    drop(spawn(async move {
        let (env, tasks, dir) = (host.env(Owner::Worker), TaskGroup::default(), host.dir());
        Agent::new(env, tasks, &dir).run(&mut host).await;
    }));
}

/// As the worker's systemd unit does at boot: if the machine's address has changed while it was
/// off, rewrites its settings and restarts its nodes. Call it in the worker's process.
pub(crate) async fn follow_address(cluster: &Cluster, name: &str) -> Result<(), Error> {
    let mut host = SimHost::new(cluster, name);
    let Some(mut record) = Record::read(&host.dir())? else {
        return Ok(());
    };

    let setup = Setup {
        env: host.env(Owner::Worker),
        tasks: TaskGroup::default(),
        invitation: None,
        host: &mut host,
    };
    setup.follow_address(&mut record).await?;
    if record.has_moved {
        host.restart(&record).await?;
    }
    Ok(())
}

/// Runs `seaworthy leave` on the machine `name`.
pub(crate) async fn leave(cluster: &Cluster, name: &str) -> Result<(), Failure> {
    cluster
        .recorder
        .log(name, Level::Story, "$ seaworthy leave");
    let (mut host, tasks) = (SimHost::new(cluster, name), TaskGroup::default());
    host.boot();
    let options = Leave {
        force: false,
        delete_volumes: false,
        data_dir: host.dir(),
    };
    let agent = Agent::new(host.env(Owner::Machine), tasks.clone(), &options.data_dir);
    let result = while_powered(cluster, name, agent.leave(&mut host, &options)).await;
    tasks.stop().await;
    result.map_err(|error| failure!("`leave` fails on {name}: {error}"))
}

/// Runs a command on the machine `name`. It takes no further step after a power loss.
pub(super) async fn while_powered<T>(
    cluster: &Cluster,
    name: &str,
    mut command: BoxFuture<'_, Result<T, Error>>,
) -> Result<T, Error> {
    let losses = || cluster.hosts.with(name, |host| host.power_losses);
    let before = losses();
    std::future::poll_fn(|context| {
        if losses() != before || simdisk::disk(name).is_down() {
            return Poll::Ready(Err(Error::local("the machine has lost power", "")));
        }
        command.as_mut().poll(context)
    })
    .await
}

/// A file at the top of the data directory.
pub(crate) fn read(name: &str, path: &Path) -> Option<String> {
    let bytes = simdisk::disk(name).read_file(path.file_name()?.to_str()?)?;
    String::from_utf8(bytes).ok()
}

/// Lets the next start of a manager see the agent's changes to its files. Faults that take its data
/// away edit its configuration in memory, and then that stays.
pub(super) fn reload_manager_config(cluster: &Cluster, name: &str) {
    let config = manager_config(cluster, name).ok();
    if let Some(config) = config.filter(|config| !config.cluster.members.is_empty()) {
        cluster.with_process(&NodeKind::Manager.on(name), |slot| {
            if get_shared(&slot.next_token).is_none() {
                set_shared(&slot.next_config, Some(config));
            }
        });
    }
}

/// The configuration on the machine's disk, with the settings that the plan draws.
fn manager_config(cluster: &Cluster, name: &str) -> Result<Config, Error> {
    let file = "node.toml";
    let sources = Sources {
        file: read(name, file.as_ref()).map(|text| (file.to_owned(), text)),
        ..Sources::default()
    };
    let loaded = load(&sources).map_err(|found| Error::local(format!("{found:?}"), ""));
    let mut written = loaded?.config;
    let token = written.cluster.token_file.take();
    written.cluster.token = token
        .and_then(|file| read(name, file.as_ref()))
        .map(TokenText);
    Ok(Config {
        name: written.name,
        data_dir: written.data_dir,
        listen: written.listen,
        cluster: written.cluster,
        ..configs::config(&cluster.plan, name, &[])
    })
}

pub(super) struct SimHost {
    cluster: Cluster,
    name: String,
    pub(super) output: Mutex<String>,
}

impl SimHost {
    pub(super) fn new(cluster: &Cluster, name: &str) -> Self {
        SimHost {
            cluster: cluster.clone(),
            name: name.to_owned(),
            output: Mutex::default(),
        }
    }

    pub(super) fn dir(&self) -> PathBuf {
        Path::new("/simdisk").join(&self.name)
    }

    pub(super) fn env(&self, owner: Owner) -> Env {
        let world = &self.cluster.world;
        let mut env = world.env(&self.name, NoJournal);
        env.net = Net::new(world.network.driver_of(&self.name, owner));
        env
    }

    /// Switches on a machine that has no nodes. Others get their power back when their fault ends.
    pub(super) fn boot(&self) {
        if !self.cluster.all_names().contains(&self.name) {
            simdisk::disk(&self.name).power_on();
            self.cluster.world.network.host_up(&self.name);
        }
    }

    fn process(&self, role: TokenRole) -> ProcessName {
        match role {
            TokenRole::Manager => ProcessName::manager(&self.name),
            TokenRole::Worker => ProcessName::worker(&self.name),
        }
    }
}

impl Host for SimHost {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn own_address(&self) -> Option<IpAddr> {
        Some(self.cluster.address_of(&self.name))
    }

    fn address_towards(&self, _: &str) -> Option<IpAddr> {
        self.own_address()
    }

    fn start(&mut self, role: TokenRole, record: &Record) -> Result<(), Error> {
        let (cluster, name) = (&self.cluster, &self.name);
        if cluster.lock().contains_key(&self.process(role)) {
            return Ok(());
        }
        let knobs = cluster.plan.knobs.clone();
        cluster
            .recorder
            .log(name, Level::Story, format!("starts its {role}"));
        match role {
            TokenRole::Manager => {
                if cluster.hosts.with(name, |host| host.is_worker_only) {
                    let failure = failure!(Admission, "not_eligible: {name} starts a manager");
                    cluster.recorder.fail(failure);
                }
                record.manager_config()?;
                cluster.start_manager(name, manager_config(cluster, name)?, knobs);
            }
            TokenRole::Worker => {
                let mut config = parse_worker_flags(&record.worker_arguments())?.config;
                config.machine = crate::workers::worker::with_hardware(cluster, config.machine);
                cluster.add_worker(name, config, knobs);
            }
        }
        Ok(())
    }

    fn stop<'a>(&'a mut self, role: TokenRole, _: &'a Record) -> BoxFuture<'a, Result<(), Error>> {
        let (cluster, process) = (self.cluster.clone(), self.process(role));
        if process.kind == NodeKind::Worker && MachineBug::RemovedKeepsRunning.is_in(&cluster.plan)
        {
            return Box::pin(async { Ok(()) });
        }
        if let Some(machine) = cluster.machine(&process.kind.on(&self.name)) {
            machine.begin_shutdown();
        }
        // The supervisor finishes this even if the caller is killed.
        let node = self
            .cluster
            .tasks_node
            .as_ref()
            .expect("machines have workers");
        let stopping = spawn_on(node, async move { cluster.disable(&process).await });
        Box::pin(async move {
            stopping.await.ok();
            Ok(())
        })
    }

    fn restart<'a>(&'a mut self, record: &'a Record) -> BoxFuture<'a, Result<(), Error>> {
        let (mut host, record) = (SimHost::new(&self.cluster, &self.name), record.clone());
        let node = self.cluster.tasks_node.as_ref();

        // The supervisor finishes this after the caller has ended with its worker.
        let restarting = spawn_on(node.expect("machines have workers"), async move {
            let (cluster, name) = (host.cluster.clone(), host.name.clone());
            let work = async {
                let manager = record.is_manager.then_some(TokenRole::Manager);
                for role in manager.into_iter().chain([TokenRole::Worker]) {
                    cluster.disable(&host.process(role)).await;
                    host.start(role, &record)?;
                }
                Ok(())
            };
            while_powered(&cluster, &name, Box::pin(work)).await
        });
        Box::pin(async move { restarting.await.unwrap_or(Ok(())) })
    }

    fn check(&mut self) -> Result<(), Error> {
        let mut kinds = [NodeKind::Manager, NodeKind::Worker].into_iter();
        let exit = kinds.find_map(|kind| self.cluster.exit_reason(&kind.on(&self.name)));
        exit.map_or(Ok(()), |reason| Err(Error::local(reason, "")))
    }

    fn lock(&self, _: &Path) -> Result<Box<dyn Send + Sync>, Error> {
        let (hosts, guard) = (&self.cluster.hosts, Arc::new(()));
        if hosts.with(&self.name, |host| host.lock.strong_count() > 0) {
            return Err(Error::local("another command uses the data directory", ""));
        }
        hosts.with(&self.name, |host| host.lock = Arc::downgrade(&guard));
        Ok(Box::new(guard))
    }

    fn save_context<'a>(&'a self, record: &'a Record, key: String) -> BoxFuture<'a, bool> {
        let Cluster { access, hosts, .. } = &self.cluster;
        if !key.is_empty() {
            // With the first key, the operator creates one that outlives all machines.
            if access.client_options().api_key.is_none() {
                access.log_in(&key, &record.authority);
            }
            hosts.with(&self.name, |host| host.api_key = Some(key));
        }
        Box::pin(async { true })
    }

    fn say(&self, line: &str) {
        self.cluster.recorder.log(&self.name, Level::Detail, line);
        *locked(&self.output) += &format!("{line}\n");
    }
}
