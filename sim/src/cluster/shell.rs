//! The operator's shell: the production CLI, with the variables, files and storage that it needs.

use super::Cluster;
use super::operator::{HOST, NoJournal, OutputBuffer};
use crate::env::world::SimWorld;
use crate::run::endpoints;
use base::types::{Index, NodeId};
use cli::backups::restore::{failed, recovered, recovery_options, restored};
use cli::{CommandOutput, Error, Exit, HostCommand};
use rt::storage::Storage;
use rt::{Env, TaskGroup};
use scenarios::{Failure, failure};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

pub(crate) const STORAGE: &str = "--storage s3://backups/prod";
/// Holds the recovery key.
pub(crate) const KEY_FILE: &str = "key.txt";
const TEMP_DIR: &str = "/simdisk/operator/tmp";
/// The exit code of a command that gets SIGTERM.
pub(crate) const TERMINATED: u8 = 128 + 15;

/// The result of a command.
pub(crate) struct Printed {
    /// The arguments of the command.
    line: String,
    pub(crate) exit: u8,
    pub(crate) text: String,
    /// The result of a restore or a recovery; or the files that the command has written, by name.
    pub(crate) json: Value,
}

impl Printed {
    /// An error unless the command has succeeded.
    pub(crate) fn into_success(self) -> Result<Self, Failure> {
        match self.exit {
            0 => Ok(self),
            _ => Err(failure!("{self}")),
        }
    }

    /// An error unless the command has failed, and has printed `reason`.
    pub(crate) fn into_refusal(self, reason: &str) -> Result<Self, Failure> {
        if self.exit != 0 && self.text.contains(reason) {
            return Ok(self);
        }
        Err(failure!(
            UnsafeSteps,
            "step_not_refused: expected an error with `{reason}`, but {self}"
        ))
    }

    /// Tells the Raft checker of `cluster` that this restore or recovery has created it. Returns
    /// the last entry that it has of the old cluster.
    pub(crate) fn record_new_cluster(&self, cluster: &Cluster) -> Result<u64, Failure> {
        let created = self.json.get("created").unwrap_or(&self.json);
        let number = |path: &str| {
            let number = created.pointer(path).and_then(Value::as_u64);
            number.ok_or_else(|| failure!("`{}` prints no {path}: {created}", self.line))
        };

        let index = Index(number("/index")?);
        let voter = NodeId(number("/members/0/id")?);
        cluster.recorder.restored(index, voter);
        number("/restored_from/index")
    }

    /// The number that follows `words` in the text.
    pub(crate) fn number_after(&self, words: &str) -> Result<u64, Failure> {
        let rest = self.text.split_once(words).map_or("", |(_, rest)| rest);
        let digits = rest
            .split(|character: char| !character.is_ascii_digit())
            .next();
        let number = digits.and_then(|digits| digits.parse().ok());
        number.ok_or_else(|| failure!("no number follows `{words}` in: {}", self.text))
    }
}

impl fmt::Display for Printed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.text.trim().replace('\n', " ");
        write!(
            formatter,
            "`{}` exits with {}: {text}",
            self.line, self.exit
        )
    }
}

#[derive(Clone)]
pub(crate) struct Shell {
    world: SimWorld,
    pub(crate) host: String,
    variables: BTreeMap<String, String>,
    /// By their names, without directories.
    files: BTreeMap<String, Vec<u8>>,
    storage: Storage,
    /// For planted bugs: changes what a command asks of the operating system.
    pub(crate) intercept: Arc<dyn Fn(&mut HostCommand) + Send + Sync>,
}

impl Shell {
    /// A shell with a context for each cluster, named as its managers begin. The first is current.
    #[expect(clippy::disallowed_methods, reason = "the disk is simulated")]
    pub(crate) fn new(clusters: &[&Cluster], storage: Storage) -> Self {
        simdisk::disk(HOST).set_capacity(1 << 30);
        std::fs::create_dir_all(TEMP_DIR).expect("the operator's disk has no faults");
        let mut contexts = format!("current = {:?}\n", clusters[0].prefix);
        for cluster in clusters {
            let (name, endpoints) = (&cluster.prefix, endpoints(&cluster.manager_names()));
            contexts += &format!("[clusters.{name}]\nendpoints = {endpoints:?}\n");
            let login = cluster.access.client_options();
            if let Some((key, authority)) = login.api_key.zip(login.authority) {
                contexts += &format!("api_key = {:?}\nauthority = \"{authority}\"\n", key.0);
            }
        }
        let variables = [("HOME", "/home"), ("TMPDIR", TEMP_DIR)];
        Shell {
            world: clusters[0].world.clone(),
            host: HOST.to_owned(),
            variables: variables
                .map(|(name, value)| (name.into(), value.into()))
                .into(),
            files: [("contexts.toml".to_owned(), contexts.into())].into(),
            storage,
            intercept: Arc::new(|_| {}),
        }
    }

    pub(crate) fn with_variable(mut self, name: &str, value: &str) -> Self {
        self.variables.insert(name.to_owned(), value.to_owned());
        self
    }

    pub(crate) fn with_file(mut self, name: &str, content: impl Into<Vec<u8>>) -> Self {
        self.files.insert(name.to_owned(), content.into());
        self
    }

    /// Adds the configuration of each manager as `NAME.toml`.
    pub(crate) fn with_configs(mut self, cluster: &Cluster) -> Self {
        for name in cluster.manager_names() {
            let config = cluster.with_process(&name, |slot| super::get_shared(&slot.next_config));
            let text = toml::to_string(&config.flatten()).expect("a manager has a configuration");
            self = self.with_file(&format!("{name}.toml"), text);
        }
        self
    }

    /// Runs `seaworthy <line>`, and terminates it when `stop` is ready.
    pub(crate) async fn run_until(&self, line: &str, stop: impl Future<Output = ()>) -> Printed {
        let terminal = Terminal::default();
        let context = self.context(terminal.clone());
        let args = ["seaworthy"].into_iter().chain(line.split(' '));
        let exit = tokio::select! {
            biased; // A command that has ended was not stopped.
            exit = cli::run(args.map(str::to_owned).collect(), &context) => exit,
            () = stop => TERMINATED,
        };
        context.tasks.stop().await;
        let json = terminal.json().take();
        Printed {
            line: line.to_owned(),
            exit,
            text: terminal.text.text(),
            json,
        }
    }

    fn context(&self, terminal: Terminal) -> cli::Context {
        let env = self.world.env(&self.host, NoJournal);
        let Shell {
            variables,
            files,
            storage,
            intercept,
            ..
        } = self.clone();
        let [out, err] = [(); 2].map(|()| Box::new(terminal.text.clone()));
        cli::Context::new(env.clone(), TaskGroup::default(), out, err)
            .variables(variables)
            .reader(Box::new(move |path| {
                let file = path.rsplit('/').next().and_then(|name| files.get(name));
                file.cloned().ok_or(io::ErrorKind::NotFound.into())
            }))
            .with_storage(Box::new(move |_, _, _| Ok(storage.clone())))
            .with_host(Box::new(move |mut command| {
                intercept(&mut command);
                Box::pin(host(command, env.clone(), terminal.clone()))
            }))
    }
}

/// Collects what a command prints.
#[derive(Clone, Default)]
struct Terminal {
    text: OutputBuffer,
    json: Arc<Mutex<Value>>,
}

impl Terminal {
    fn json(&self) -> std::sync::MutexGuard<'_, Value> {
        self.json.lock().expect("no panic under this lock")
    }

    fn print(&self, answer: CommandOutput) -> Result<Exit, Error> {
        *self.json() = answer.json;
        let written = self.text.clone().write_all(answer.text.as_bytes());
        written.map_err(|_| Error::OutputClosed)?;
        Ok(answer.exit)
    }
}

/// Runs the commands that need the operating system, as the program does.
async fn host(command: HostCommand, env: Env, terminal: Terminal) -> Result<Exit, Error> {
    match command {
        HostCommand::Restore {
            config,
            backup,
            adopt_workers,
            ..
        } => {
            let made = restore::from_backup(&env, &config, &backup, adopt_workers).await;
            let now_ms = env.clock.wall_ms();
            terminal.print(restored(&config, &backup, made.map_err(failed)?, now_ms))
        }
        HostCommand::Recover {
            config, options, ..
        } => {
            let made = restore::from_directories(&env, &config, recovery_options(&options)).await;
            terminal.print(recovered(&config, &options, made.map_err(failed)?))
        }
        HostCommand::Write { files, .. } => {
            for (name, bytes) in files {
                terminal.json()[name] = String::from_utf8_lossy(&bytes).into();
            }
            Ok(Exit::Ok)
        }
        HostCommand::SavePrivate { path, text } => {
            terminal.json()[path] = text.0.into();
            Ok(Exit::Ok)
        }
        other => Err(Error::local(format!("{other:?} is not simulated"), "")),
    }
}
