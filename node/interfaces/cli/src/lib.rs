//! The command line as a library: the program and the simulator run the same commands.
//!
//! Reading order: [`run`], the entry point; [`args`], the nouns and the global flags; [`context`],
//! the context of a command; [`exit`], exit codes; `connect`, the choice of a cluster; `follow`,
//! event streams. Then one folder for each noun (`keys`, `services`, `topics`, `cluster`, ...),
//! with its arguments in `args.rs` and its commands beside them.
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
mod follow;
mod help;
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

pub use args::Output;
pub use client::remote::Error;
pub use context::{CommandOutput, Context, Host, HostCommand};
pub use exit::Exit;

use args::{Cli, Command, Debug};
use clap::{CommandFactory, FromArgMatches};
use rt::net::BoxFuture;

/// Runs the command line `args` (the program's name first) in `context` and returns the exit code.
///
/// The future is boxed, so that the commands are compiled here and not in each calling crate.
pub fn run(args: Vec<String>, context: &Context) -> BoxFuture<'_, u8> {
    Box::pin(parse_and_run(args, context))
}

async fn parse_and_run(args: Vec<String>, context: &Context) -> u8 {
    let args = alias::expand(args);
    let parsed = daemons::parser::parse(&args).map_or_else(|| parse(&args), Ok);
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
    let command = Box::pin(dispatch(cli, output, context));
    match access::discovery::during(command, context).await {
        Ok(exit) => exit.code(),
        Err(error) => print_error(&error, output, context).code(),
    }
}

fn parse(args: &[String]) -> Result<Cli, clap::Error> {
    Cli::from_arg_matches(&help::command().try_get_matches_from(args)?)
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
    if !cfg!(target_os = "linux") && daemons::platform::needs_linux(&cli.command) {
        return Err(daemons::platform::linux_required());
    }
    let remote = || connect::connect(&cli.global, context);
    let answer = match cli.command {
        // These print their result at the end.
        Command::Lease(verb) => keys::lease::run(verb, &remote()?).await?,
        Command::Top(options) => services::top::run(&options, &remote()?, context).await?,
        Command::Image(verb) => workers::image::run(verb, remote(), context).await?,
        Command::Feature(verb) => traffic::switches::feature(verb, &remote()?).await?,
        Command::FloatingIp(verb) => traffic::floating_ip::run(verb, &remote()?, context).await?,
        Command::Node(verb) => workers::run(verb, &remote()?, context).await?,
        Command::Secret(verb) => secret::run(verb, &remote()?, context).await?,
        Command::Webhook(verb) => cluster::webhook::run(verb, &remote()?, context).await?,
        Command::Group(verb) => topics::group::run(verb, &remote()?, context).await?,
        Command::Broker(verb) => topics::broker::run(verb, &remote()?, context).await?,
        Command::Quota(verb) => topics::quota::run(verb, &remote()?).await?,
        Command::ApiKey(verb) => access::run(verb, remote, context).await?,
        Command::Context(verb) => access::contexts::run(verb, &cli.global, context).await?,
        Command::Bench(options) => bench::run(options, &remote()?, context).await?,
        Command::Config(verb) => daemons::config::run(verb, context)?,
        Command::Version => version(),
        // These may print while they run, or leave it to the host.
        Command::Kv(verb) => return keys::run(verb, &remote()?, output, context).await,
        Command::Cluster(verb) => return cluster::run(verb, &remote()?, output, context).await,
        Command::Service(verb) => return services::run(verb, &remote()?, output, context).await,
        Command::Apply(options) => {
            return Box::pin(stacks::apply::run(&options, &remote()?, output, context)).await;
        }
        Command::Volume(verb) => {
            return workers::volume::run(verb, &remote()?, output, context).await;
        }
        Command::Stack(verb) => return stacks::run(verb, &remote()?, output, context).await,
        Command::Topic(verb) => return topics::run(verb, &remote()?, output, context).await,
        Command::Backup(verb) => {
            let remote = || connect::connect_to_any_member(&cli.global, context);
            return backups::run(verb, remote, output, context).await;
        }
        Command::Site(verb) => {
            return Box::pin(sites::run(verb, &cli.global, output, context)).await;
        }
        Command::Events(options) => {
            return services::events::run(&options, &remote()?, output, context).await;
        }
        Command::Worker(verb) => return daemons::worker::run(verb, context).await,
        Command::Server(settings) => return daemons::config::serve(&settings, context).await,
        Command::Init(options) => return Box::pin(daemons::machine::init(*options, context)).await,
        Command::Join(options) => return context.host(HostCommand::Join(options)).await,
        Command::Leave(options) => return context.host(HostCommand::Leave(options)).await,
        Command::Dev(options) => return context.host(HostCommand::Dev(options)).await,
        Command::Debug(Debug::Wal { dir }) => {
            return context.host(HostCommand::Wal { dir, output }).await;
        }
        Command::Debug(Debug::VolumeImage(image)) => {
            return context.host(HostCommand::VolumeImage(image, output)).await;
        }
        Command::Completion { shell } => return completion(shell, context),
        Command::Man { dir } => {
            let files = man::pages().map_err(|error| Error::local(error.to_string(), ""))?;
            return context.host(HostCommand::Write { dir, files }).await;
        }
    };
    context.print(output, &answer)
}

fn completion(shell: clap_complete::Shell, context: &Context) -> Result<Exit, Error> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "seaworthy", &mut script);
    context.out(&String::from_utf8_lossy(&script))?;
    Ok(Exit::Ok)
}

fn version() -> CommandOutput {
    let version = env!("CARGO_PKG_VERSION");
    let json = serde_json::json!({ "version": version });
    CommandOutput::new(json, format!("seaworthy {version}\n"))
}
