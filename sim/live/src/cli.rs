//! The command line of `storm live`.

use crate::plan::Plan;
use crate::report::{Report, opening};
use crate::run::run;
use crate::task;
use anyhow::{Context, Result, bail};
use clap::Parser;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Run a scenario on real processes in real time; exit code 1 if a check fails
///
/// Starts `seaworthy server` processes on loopback, runs the clients of the simulation against
/// them, and carries out the steps that real processes allow: kill, stop, restart, pause, damaged
/// and removed data, operators' commands. The same checks and expectations apply, in real time.
/// Scenarios with workers start `seaworthy worker start` processes and real tasks, which behave
/// like the simulated ones. A proxy cuts workers off. Scenarios with other steps are refused.
#[derive(Parser)]
#[command(name = "storm live", bin_name = "storm live", version)]
struct Live {
    /// Scenario, such as leader-crash
    #[arg(required_unless_present = "plan", conflicts_with = "plan")]
    scenario: Option<String>,
    /// Seed; it decides the cluster, the clients and the times of the steps, but not the results
    #[arg(long, default_value_t = 1, conflicts_with = "plan")]
    seed: u64,
    /// Plan from --print-plan or `storm plan`, instead of a scenario and a seed
    #[arg(long, value_name = "FILE")]
    plan: Option<PathBuf>,
    /// Print the plan and exit
    #[arg(long)]
    print_plan: bool,
    /// Record the measurements of a successful run in this file, such as
    /// docs/operate/live/leader-crash.json
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
    /// Program to run as every node [default: `seaworthy` beside this program]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Keep the nodes' logs and data after a successful run too
    #[arg(long)]
    keep: bool,
}

/// Runs the command line in `args`. The first word is the name of the program.
pub fn main(args: Vec<OsString>) -> ExitCode {
    if args.get(1).is_some_and(|word| word == task::VERB) {
        let argv = args[2..]
            .iter()
            .map(|word| word.to_string_lossy().into_owned());
        return task::run(&argv.collect::<Vec<_>>());
    }
    match begin(&Live::parse_from(args)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn begin(args: &Live) -> Result<bool> {
    let plan = plan(args)?;
    if args.print_plan {
        println!("{}", plan.to_json()?);
        return Ok(true);
    }
    plan.check_possible()?;
    let program = program(args)?;
    let build = build_of(&program);
    println!("{}", opening(&plan, build));
    let home = tempfile::Builder::new().prefix("storm-live-").tempdir()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let done = runtime.block_on(run_until_signal(&plan, program, home.path()));
    // Do not wait for background tasks: the run is over, and their processes end with the values
    // that own them.
    runtime.shutdown_background();
    let good = matches!(&done, Ok(report) if report.is_good());
    if args.keep || !good {
        println!("logs and data: {}", home.keep().display());
    }
    let report = done?;
    print!("{}", report.text());
    match &args.record {
        Some(path) if good => {
            report.record(&plan, build, path)?;
            println!("recorded in {}", path.display());
        }
        Some(path) => println!("not recorded in {}: the run failed", path.display()),
        None => {}
    }
    Ok(good)
}

fn plan(args: &Live) -> Result<Plan> {
    if let Some(path) = &args.plan {
        let text = std::fs::read_to_string(path);
        let text = text.with_context(|| format!("reading {}", path.display()))?;
        return Plan::read(&text).with_context(|| path.display().to_string());
    }
    let name = args.scenario.as_deref().unwrap_or_default();
    let Some(scenario) = scenarios::find(name) else {
        let known: Vec<String> = scenarios::all()
            .into_iter()
            .map(|scenario| scenario.name)
            .collect();
        bail!("unknown scenario '{name}'; there are: {}", known.join(", "));
    };
    anyhow::ensure!(
        scenario.sites.is_none(),
        "{name} has two sites, and a live run only one"
    );
    anyhow::ensure!(
        scenario.procedure.is_empty(),
        "{name} has a procedure, which only the simulator follows"
    );
    Ok(Plan::draw(&scenario, args.seed))
}

/// Returns the program for all nodes.
fn program(args: &Live) -> Result<PathBuf> {
    if let Some(program) = &args.program {
        // Nodes run in another working directory.
        let found = std::path::absolute(program)?;
        anyhow::ensure!(found.is_file(), "there is no program {}", found.display());
        return Ok(found);
    }
    let own = std::env::current_exe().context("cannot determine the path of this program")?;
    let beside = own.with_file_name("seaworthy");
    anyhow::ensure!(
        beside.is_file(),
        "{} not found: build it with `cargo build -p seaworthy`, or pass --program",
        beside.display()
    );
    Ok(beside)
}

/// Returns the build profile, derived from cargo's output directory.
fn build_of(program: &Path) -> &'static str {
    let folder = program.parent().and_then(Path::file_name);
    match folder.and_then(|name| name.to_str()) {
        Some("release" | "dist") => "release",
        Some("debug") => "debug",
        _ => "unknown build",
    }
}

/// Runs the plan until it ends, times out, or this program gets a signal. Its processes end with
/// it.
async fn run_until_signal(plan: &Plan, program: PathBuf, home: &Path) -> Result<Report> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        biased; // If the run has ended, report it, even if a signal came too.
        report = run(plan, program, home) => report,
        () = tokio::time::sleep(plan.time_limit()) => bail!("the run did not end within {:?}", plan.time_limit()),
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
    }
}
