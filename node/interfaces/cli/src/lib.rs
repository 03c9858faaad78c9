//! The command line as a library: the program and the simulator run the same commands.
//!
//! Reading order: [`run`], the entry point; [`args`] and [`args_fleet`], the arguments;
//! [`context`], the context of a command; [`exit`], exit codes; [`remote`], requests to a cluster;
//! then one file per noun (`kv`, `cluster`, `config`, `service`, ...). [`bench`] has the load
//! generators.
//!
//! Nothing here prints, exits, reads the environment or opens a file directly: [`Context`] does, so
//! that a scenario can run commands inside the simulation. Commands that need the operating system
//! (`server`, `worker`, `dev`, `debug wal`, `man`, restores) go to [`context::Host`], which only
//! the program provides.

mod adopt;
pub mod alias;
mod apply;
pub mod archive;
pub mod args;
pub mod args_backup;
mod args_bench;
pub mod args_broker;
pub mod args_fleet;
pub mod args_repair;
pub mod args_secret;
pub mod args_site;
pub mod args_stack;
pub mod args_stream;
pub mod args_traffic;
pub mod backup;
pub mod backup_loss;
mod backup_output;
mod backup_topics;
pub mod bench;
mod broker;
pub mod cluster;
pub mod config;
mod consume;
mod container_flags;
pub mod context;
mod contexts;
mod daemon_args;
mod diagnose;
pub mod events;
mod exec;
pub mod exit;
mod explain;
pub mod group;
mod health;
mod key;
pub mod kv;
pub mod lease;
mod logs;
mod man;
pub mod node;
mod partitions;
pub mod pin;
mod private_dir;
mod produce;
mod quota;
pub mod remote;
mod repair;
mod restart_lock;
mod restart_workers;
pub mod secret;
pub mod service;
mod site;
pub mod site_drill;
mod site_export;
mod site_follow;
mod site_seed;
mod site_services;
mod site_topics;
mod slo_flags;
mod slo_output;
mod spec_flags;
mod stack;
mod stack_secrets;
mod switches;
pub mod table;
mod token;
mod top;
pub mod topic;
mod traffic;
mod traffic_flags;
mod traffic_reset;
pub mod txn;
mod upgrade;
mod verify;
pub mod volume;
pub mod watch;
pub mod worker;

#[cfg(test)]
mod archive_tests;
#[cfg(test)]
mod fleet_tests;
#[cfg(test)]
mod http_tests;
#[cfg(test)]
mod mentioned_commands_tests;
#[cfg(test)]
mod outcome_tests;
#[cfg(test)]
mod pin_tests;
#[cfg(test)]
mod runbook_tests;
#[cfg(test)]
mod stream_tests;
#[cfg(test)]
pub(crate) mod test_terminal;
#[cfg(test)]
mod tests;

pub use context::{Context, Host, HostCommand};
pub use exit::{Error, Exit};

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
    let parsed = daemon_args::parse(&args).map_or_else(|| Cli::try_parse_from(&args), Ok);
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
        Err(error) => error.exit(),
    }
}

/// Prints the error of a failed command, as text or as JSON.
fn print_error(error: &Error, output: Output, context: &Context) -> Exit {
    match (error, output) {
        (Error::OutputClosed, _) => {}
        (_, Output::Json) => context.err(&format!("{}\n", error.json())),
        (_, Output::Table) => context.err(&format!("{}\n", printable(&error.to_string()))),
    }
    error.exit()
}

/// Escapes what could change the terminal: a message may come from a stranger's worker.
fn printable(text: &str) -> String {
    let escape = |c: char| match c.is_control() && c != '\n' {
        true => c.escape_debug().to_string(),
        false => c.to_string(),
    };
    text.chars().map(escape).collect()
}

async fn dispatch(cli: Cli, output: Output, context: &Context) -> Result<Exit, Error> {
    let remote = || remote::Remote::new(&cli.global, context);
    match cli.command {
        Command::Kv(command) => kv::run(command, &remote()?, output, context).await,
        Command::Lease(command) => lease::run(command, &remote()?, output, context).await,
        Command::Cluster(command) => cluster::run(command, &remote()?, output, context).await,
        Command::Service(command) => service::run(command, &remote()?, output, context).await,
        Command::Apply(options) => {
            Box::pin(apply::run(&options, &remote()?, output, context)).await
        }
        Command::Stack(command) => stack::run(command, &remote()?, output, context).await,
        Command::Top(options) => top::run(&options, &remote()?, output, context).await,
        Command::Feature(command) => switches::feature(command, &remote()?, output, context).await,
        Command::Node(command) => node::run(command, &remote()?, output, context).await,
        Command::Volume(command) => volume::run(command, &remote()?, output, context).await,
        Command::Secret(command) => secret::run(command, &remote()?, output, context).await,
        Command::Topic(command) => topic::run(command, &remote()?, output, context).await,
        Command::Group(command) => group::run(command, &remote()?, output, context).await,
        Command::Broker(command) => broker::run(command, &remote()?, output, context).await,
        Command::Quota(command) => quota::run(command, &remote()?, output, context).await,
        Command::Key(command) => key::run(command, remote, output, context).await,
        Command::Context(command) => contexts::run(command, &cli.global, output, context).await,
        Command::Backup(command) => backup::run(command, remote, output, context).await,
        Command::Site(command) => Box::pin(site::run(command, &cli.global, output, context)).await,
        Command::Events(options) => events::run(&options, &remote()?, output, context).await,
        Command::Bench(options) => bench(&options, &remote()?, output, context).await,
        Command::Config(command) => config::run(command, output, context).await,
        Command::Worker(command) => worker::run(command, context).await,
        Command::Server(settings) => config::serve(&settings, context).await,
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

async fn bench(
    options: &args::Bench,
    remote: &remote::Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let (json, text) = match &options.verb {
        Some(args::BenchVerb::Fleet(options)) => {
            let report = crate::bench::fleet::run(options, remote, context).await?;
            (report.json(), report.text())
        }
        None => {
            let report = crate::bench::run(options, remote, context).await?;
            (report.json(), report.text())
        }
    };
    context.print(output, &CommandOutput { json, text })?;
    Ok(Exit::Ok)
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
