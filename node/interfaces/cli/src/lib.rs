//! The command line as a library: the program and the simulator run the same commands.
//!
//! Reading order: [`run`], the entry point; [`args`], the nouns and the global flags; [`context`],
//! the context of a command; [`exit`], exit codes; `connect`, the choice of a cluster. Then one
//! folder for each noun (`keys`, `services`, `topics`, `cluster`, ...), with its arguments in
//! `args.rs` and its commands beside them.
//!
//! Nothing here prints, exits, reads the environment or opens a file directly: [`Context`] does, so
//! that a scenario can run commands inside the simulation. Commands that need the operating system
//! (`server`, `worker`, `dev`, `debug wal`, `man`, restores) go to [`context::Host`], which only
//! the program provides.

pub mod access;
pub mod alias;
pub mod args;
pub mod backups;
pub mod bench;
pub mod cluster;
mod connect;
pub mod context;
pub mod daemons;
pub mod exit;
pub mod keys;
mod man;
pub mod secret;
pub mod services;
pub mod sites;
pub mod stacks;
pub mod table;
pub mod topics;
pub mod traffic;
pub mod workers;

#[cfg(test)]
mod mentioned_commands_tests;
#[cfg(test)]
mod outcome_tests;
#[cfg(test)]
mod reference_tests;
#[cfg(test)]
mod runbook_tests;
#[cfg(test)]
pub(crate) mod test_terminal;
#[cfg(test)]
mod tests;

pub use client::remote::Error;
pub use context::{Context, Host, HostCommand};
pub use exit::Exit;

use args::{Cli, Command, Debug, Output};
use clap::{CommandFactory, Parser};
use context::CommandOutput;
use rt::net::BoxFuture;

/// Runs the command line `args` (the program's name first) in `context` and returns the exit code.
///
/// The future is boxed, so that the commands are compiled here and not in each calling crate.
pub fn run(args: Vec<String>, context: &Context) -> BoxFuture<'_, u8> {
    Box::pin(parse_and_run(args, context))
}

async fn parse_and_run(args: Vec<String>, context: &Context) -> u8 {
    let args = alias::expand(args);
    let parsed = daemons::parser::parse(&args).map_or_else(|| Cli::try_parse_from(&args), Ok);
    let cli = match parsed {
        Ok(cli) => cli,
        Err(error) => {
            let Some(answer) = alias::answer(&args, &error) else {
                return print_clap_message(&error, context).code();
            };
            context.err(&answer);
            return Exit::Usage.code();
        }
    };
    let output = match args::output_format(&cli.global, &context.variables) {
        Ok(output) => output,
        Err(error) => return print_error(&error, Output::Table, context).code(),
    };
    match dispatch(cli, output, context).await {
        Ok(exit) => exit.code(),
        Err(error) => print_error(&error, output, context).code(),
    }
}

/// Prints what clap reports: help and version to standard output, usage errors to standard error.
fn print_clap_message(error: &clap::Error, context: &Context) -> Exit {
    let text = error.render().to_string();
    if error.use_stderr() {
        context.err(&text);
        return Exit::Usage;
    }
    match context.out(&text) {
        Ok(()) => Exit::Ok,
        Err(error) => Exit::of(&error),
    }
}

/// Prints the error of a failed command, as text or as JSON.
fn print_error(error: &Error, output: Output, context: &Context) -> Exit {
    match (error, output) {
        (Error::OutputClosed, _) => {}
        (_, Output::Json) => context.err(&format!("{}\n", error.json())),
        (_, Output::Table) => context.err(&format!("{}\n", printable(&error.to_string()))),
    }
    Exit::of(error)
}

/// Escapes what could change the terminal: a message may come from a stranger's worker.
fn printable(text: &str) -> String {
    let escape = |c: char| {
        if c.is_control() && c != '\n' {
            c.escape_debug().to_string()
        } else {
            c.to_string()
        }
    };
    text.chars().map(escape).collect()
}

async fn dispatch(cli: Cli, output: Output, context: &Context) -> Result<Exit, Error> {
    let remote = || connect::connect(&cli.global, context);
    match cli.command {
        Command::Kv(command) => keys::run(command, &remote()?, output, context).await,
        Command::Lease(command) => keys::lease::run(command, &remote()?, output, context).await,
        Command::Cluster(command) => cluster::run(command, &remote()?, output, context).await,
        Command::Service(command) => services::run(command, &remote()?, output, context).await,
        Command::Apply(options) => {
            Box::pin(stacks::apply::run(&options, &remote()?, output, context)).await
        }
        Command::Stack(command) => stacks::run(command, &remote()?, output, context).await,
        Command::Top(options) => services::top::run(&options, &remote()?, output, context).await,
        Command::Feature(command) => {
            traffic::switches::feature(command, &remote()?, output, context).await
        }
        Command::Node(command) => workers::run(command, &remote()?, output, context).await,
        Command::Volume(command) => {
            workers::volume::run(command, &remote()?, output, context).await
        }
        Command::Secret(command) => secret::run(command, &remote()?, output, context).await,
        Command::Topic(command) => topics::run(command, &remote()?, output, context).await,
        Command::Group(command) => topics::group::run(command, &remote()?, output, context).await,
        Command::Broker(command) => topics::broker::run(command, &remote()?, output, context).await,
        Command::Quota(command) => topics::quota::run(command, &remote()?, output, context).await,
        Command::Key(command) => access::run(command, remote, output, context).await,
        Command::Context(command) => {
            access::contexts::run(command, &cli.global, output, context).await
        }
        Command::Backup(command) => backups::run(command, remote, output, context).await,
        Command::Site(command) => Box::pin(sites::run(command, &cli.global, output, context)).await,
        Command::Events(options) => {
            services::events::run(&options, &remote()?, output, context).await
        }
        Command::Bench(options) => bench::run(options, &remote()?, output, context).await,
        Command::Config(command) => daemons::config::run(command, output, context).await,
        Command::Worker(command) => daemons::worker::run(command, context).await,
        Command::Server(settings) => daemons::config::serve(&settings, context).await,
        Command::Dev(options) => context.host(HostCommand::Dev(options)).await,
        Command::Debug(Debug::Wal { dir }) => context.host(HostCommand::Wal { dir, output }).await,
        Command::Completion { shell } => completion(shell, context),
        Command::Man { dir } => {
            let files = man::pages().map_err(|error| Error::local(error.to_string(), ""))?;
            context.host(HostCommand::Write { dir, files }).await
        }
        Command::Version => version(output, context),
    }
}

fn completion(shell: clap_complete::Shell, context: &Context) -> Result<Exit, Error> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "seaworthy", &mut script);
    context.out(&String::from_utf8_lossy(&script))?;
    Ok(Exit::Ok)
}

fn version(output: Output, context: &Context) -> Result<Exit, Error> {
    let version = env!("CARGO_PKG_VERSION");
    let answer = CommandOutput {
        json: serde_json::json!({ "version": version }),
        text: format!("seaworthy {version}\n"),
    };
    context.print(output, &answer)?;
    Ok(Exit::Ok)
}
