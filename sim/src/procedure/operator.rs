//! The operator's commands: the production command line, with the files and the host that it needs.

use super::{Run, bugs};
use crate::cluster::operator::{HOST, NoJournal, OutputBuffer, must_repeat};
use crate::trace::Level;
use cli::backups::restore::{failed, recovered, recovery_options, restored};
use cli::{CommandOutput, Error, Exit, HostCommand};
use rt::{Env, TaskGroup};
use scenarios::{Failure, failure};
use serde_json::Value;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

pub(crate) const STORAGE: &str = "--storage s3://backups/prod";
/// Holds the recovery key.
pub(super) const KEY_FILE: &str = "key.txt";
pub(crate) const TEMP_DIR: &str = "/simdisk/operator/tmp";
/// The exit code of a command that gets SIGTERM.
pub(super) const TERMINATED: u8 = 128 + 15;

/// The result of a command.
pub(super) struct Printed {
    pub(super) exit: u8,
    pub(super) text: String,
    /// The result of a restore or a recovery; or the files that the command has written, by name.
    pub(super) json: Value,
}

impl Printed {
    /// The number that follows `words` in the text.
    pub(super) fn number_after(&self, words: &str) -> Result<u64, Failure> {
        let rest = self.text.split_once(words).map_or("", |(_, rest)| rest);
        let digits = rest
            .split(|character: char| !character.is_ascii_digit())
            .next();
        let number = digits.and_then(|digits| digits.parse().ok());
        number.ok_or_else(|| failure!("no number follows `{words}` in: {}", self.text))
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

/// Prepares the operator's machine.
#[expect(clippy::disallowed_methods, reason = "the disk is simulated")]
pub(crate) fn prepare() -> Result<(), Failure> {
    simdisk::disk(HOST).set_capacity(1 << 30);
    std::fs::create_dir_all(TEMP_DIR).map_err(|error| failure!("creating {TEMP_DIR}: {error}"))
}

impl Run {
    /// Runs `seaworthy <line>`.
    pub(super) async fn command(&self, line: &str) -> Printed {
        self.command_until(HOST, line, std::future::pending()).await
    }

    /// Runs a command that must succeed.
    pub(super) async fn succeed(&self, line: &str) -> Result<Printed, Failure> {
        let leader = self.cluster.leader();
        let mut printed = self.command(line).await;
        if must_repeat(&self.cluster, printed.exit, leader.as_deref()) {
            printed = self.command(line).await;
        }
        match printed.exit {
            0 => Ok(printed),
            exit => Err(failure!("`{line}` ends with {exit}: {}", printed.text)),
        }
    }

    /// Runs a command that must fail, and print `reason`.
    pub(super) async fn expect_refusal(
        &self,
        line: &str,
        reason: &str,
    ) -> Result<Printed, Failure> {
        let printed = self.command(line).await;
        if printed.exit == 0 || !printed.text.contains(reason) {
            let Printed { exit, text, .. } = printed;
            return Err(failure!(
                UnsafeSteps,
                "step_not_refused: `{line}` must fail with `{reason}`, but ends with {exit}: {text}"
            ));
        }
        Ok(printed)
    }

    /// Runs a command on `host`, and ends it when `stop` is ready.
    pub(super) async fn command_until(
        &self,
        host: &str,
        line: &str,
        stop: impl Future<Output = ()>,
    ) -> Printed {
        let (began, terminal) = (self.now(), Terminal::default());
        let context = self.context(self.cluster.world.env(host, NoJournal), &terminal);
        let typed = format!("seaworthy {line}");
        let mut args = typed.split(' ').map(str::to_owned).collect();
        bugs::change_arguments(self, &mut args);
        self.recorder.log(host, Level::Story, typed);
        let exit = tokio::select! {
            biased; // A command that has ended was not stopped.
            exit = cli::run(args, &context) => exit,
            () = stop => TERMINATED,
        };
        context.tasks.stop().await;
        let (mut text, mut json) = (terminal.text.text(), terminal.json().take());
        bugs::change_result(self, &mut text, &mut json);
        self.record_command(line, began, exit, &text);
        Printed { exit, text, json }
    }

    fn context(&self, env: Env, terminal: &Terminal) -> cli::Context {
        let names = self.cluster.manager_names();
        let endpoints: Vec<String> = names.iter().map(|name| format!("{name}:8001")).collect();
        let variables = [
            ("SEAWORTHY_ENDPOINTS".to_owned(), endpoints.join(",")),
            ("TMPDIR".to_owned(), TEMP_DIR.to_owned()),
        ];
        let (of_reader, of_host, storage) = (self.clone(), self.clone(), self.storage.open());
        let [out, err] = [(); 2].map(|()| Box::new(terminal.text.clone()));
        let terminal = terminal.clone();
        cli::Context::new(env.clone(), TaskGroup::default(), out, err)
            .variables(variables.into())
            .reader(Box::new(move |name| of_reader.read_file(name)))
            .with_storage(Box::new(move |_, _, _| Ok(storage.clone())))
            .with_host(Box::new(move |mut command| {
                bugs::change_command(&of_host, &mut command);
                Box::pin(host(command, env.clone(), terminal.clone()))
            }))
    }

    /// The operator has the recovery key, and the configuration of each manager as `NAME.toml`.
    fn read_file(&self, file: &str) -> io::Result<Vec<u8>> {
        if file == KEY_FILE {
            return Ok(self.state().recovery_key.clone().into_bytes());
        }
        let names = self.cluster.manager_names();
        let name = names.iter().find(|name| file == format!("{name}.toml"));
        let name = name.ok_or(io::ErrorKind::NotFound)?;
        let config = crate::cluster::configs::config(&self.cluster.plan, name, &names);
        let text = toml::to_string(&config).map_err(io::Error::other)?;
        Ok(text.into_bytes())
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
        other => Err(Error::local(format!("{other:?} is not simulated"), "")),
    }
}
