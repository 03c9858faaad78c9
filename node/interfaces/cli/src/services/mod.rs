//! `service`: creates, updates, shows and removes services.

pub mod args;
mod container_flags;
mod copy;
pub mod events;
mod exec;
pub(crate) mod explain;
pub(crate) mod image_config;
mod image_volumes;
pub(crate) mod logs;
mod one_off;
pub mod pin;
mod port_forward;
pub(crate) mod reasons;
mod session;
mod short_names;
mod silent_workers;
mod slo_flags;
pub(crate) mod spec_flags;
pub(crate) mod top;
mod wait;

#[cfg(test)]
mod pin_tests;
#[cfg(test)]
mod reasons_tests;
#[cfg(test)]
mod tests;

pub(crate) use wait::{progress, wait_until_converged, wait_until_ready};

use crate::services::args::{Apply, Create, Files, Scale, Service, Update, Wait};
use crate::table::{self, ago, field};
use crate::traffic::switches;
use crate::{CommandOutput, Context, Error, Exit, Output};
use api_types::etag::{ETag, IfMatch};
use api_types::operations::{
    ContinueService, CreateService, ListServiceTasks, ListServices, ListTasks, PauseService,
    PutService, RebalanceService, RemoveService, RestartService, RollBackService, ScaleService,
    ShowService,
};
use api_types::params::{IF_MATCH, SERVICE, TO_VERSION};
use api_types::services::{ScaleRequest, ServiceInfo, TaskInfo};
use api_types::{Call, Operation};
use base::error;
use client::remote::Remote;
use rt::Instant;
use serde_json::{Value, json};
use service::Spec;
use service::spec::Mode;
use service::status::Phase;
use std::collections::BTreeSet;
use std::time::Duration;
use worker_protocol::report::exit_reason;

/// Poll interval of `--wait`.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A service that a command has changed. `--wait` waits until the change has taken effect.
struct Written {
    name: String,
    /// The response, and what is printed for it.
    json: Value,
    line: String,
}

pub async fn run(
    mut verb: Service,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    short_names::expand(&mut verb, remote, context).await?;

    let print = |answer: CommandOutput| context.print(output, &answer);
    let (written, wait) = match verb {
        Service::Create(options) => (create(&options, remote, context).await?, options.wait),
        Service::Apply(options) => (apply(&options, remote, context).await?, options.wait),
        Service::Update(options) => (vec![update(&options, remote, context).await?], options.wait),
        Service::Scale(options) => (scale(&options, remote).await?, options.wait),
        Service::Rollback {
            name,
            to_version,
            wait,
        } => {
            let call = of::<RollBackService>(&name).with_some(&TO_VERSION, to_version);
            let json = remote.send(call).await?;
            let line = format!("{name} rolled back (version {})\n", field(&json, "version"));
            (vec![Written { name, json, line }], wait)
        }
        Service::Rebalance { name, wait } => {
            let json = remote.send(of::<RebalanceService>(&name)).await?;
            let line = format!("rebalancing {name}\n");
            (vec![Written { name, json, line }], wait)
        }
        Service::Restart { name, wait } => {
            let json = remote.send(of::<RestartService>(&name)).await?;
            let line = format!("restarting {name} (version {})\n", field(&json, "version"));
            (vec![Written { name, json, line }], wait)
        }
        Service::Rm { names, wait } => return print(remove(&names, wait, remote).await?),
        Service::Exec(options) => return exec::run(options, remote, output, context).await,
        Service::Run(options) => return one_off::run(options, remote, output, context).await,
        Service::Cp(options) => return copy::run(&options, remote, output, context).await,
        Service::PortForward(options) => {
            return port_forward::run(&options, remote, output, context).await;
        }
        Service::Logs(options) => return logs::run(&options, remote, output, context).await,
        Service::Traffic(options) => return print(switches::traffic(options, remote).await?),
        Service::Explain(options) => return print(explain::explain(&options, remote).await?),
        Service::Plan(options) => return print(explain::plan(&options, remote, context).await?),
        Service::Convert {
            file,
            ignore_unsupported,
        } => return explain::convert(&file, ignore_unsupported, output, context),
        Service::Ls => return print(list(remote).await?),
        Service::Inspect { name } => return print(inspect(&name, remote).await?),
        Service::Ps { name, all } => return print(tasks(name, all, remote, context).await?),
        Service::Pause { name } => {
            let json = remote.send(of::<PauseService>(&name)).await?;
            let text = format!(
                "rollout of {name} paused; to resume it run: seaworthy service continue {name}\n"
            );
            return print(CommandOutput::new(json, text));
        }
        Service::Continue { name } => {
            let json = remote.send(of::<ContinueService>(&name)).await?;
            let text = format!("rollout of {name} resumed\n");
            return print(CommandOutput::new(json, text));
        }
    };
    let json = one_or_all(written.iter().map(|service| service.json.clone()).collect());
    let text = written.iter().map(|service| &*service.line).collect();
    print(CommandOutput::new(json, text))?;
    let deadline = remote.clock.now().plus(wait.wait_timeout);
    for Written { name, json, .. } in written.iter().filter(|_| wait.wait) {
        let version = json["version"].as_u64().unwrap_or(0);
        let waited = wait_until_converged(name, version, deadline, remote, context).await;
        waited.map_err(|error| failed_wait(name, error))?;
    }
    Ok(Exit::Ok)
}

/// A request for the service `name`.
pub(crate) fn of<O: Operation>(name: &str) -> Call<O> {
    Call::new().with(&SERVICE, name)
}

/// Reads the specifications in a file, and prints notes about ignored keys on standard error.
pub(crate) fn read_specs(
    name: &str,
    ignore_unsupported: bool,
    context: &Context,
) -> Result<Vec<Spec>, Error> {
    Ok(read_file(name, &context.project(ignore_unsupported), context)?.specs)
}

pub(crate) fn read_file(
    name: &str,
    project: &compose::project::Project<'_>,
    context: &Context,
) -> Result<compose::ParsedFile, Error> {
    let bytes = context.read(name)?;
    let text = String::from_utf8(bytes)
        .map_err(|_| Error::usage(format!("{name} is not text"), "use a file in UTF-8"))?;
    let read = compose::read_in(name, &text, project)
        .map_err(|faults| Error::usage(faults.join("\n       "), "nothing was changed"))?;
    for note in &read.notes {
        context.err(&format!("note: {note}\n"));
    }
    Ok(read)
}

/// The specification file on the command line, if any.
fn file_of<'a>(what: Option<&'a str>, files: &'a Files) -> Option<&'a str> {
    let named = what.filter(|what| compose::is_file_name(what));
    files.file.as_deref().or(named)
}

async fn create(
    options: &Create,
    remote: &Remote,
    context: &Context,
) -> Result<Vec<Written>, Error> {
    let what = options.what.as_deref();
    let named = what.filter(|what| !compose::is_file_name(what));
    let mut specs = match file_of(what, &options.files) {
        Some(file) => read_specs(file, options.files.ignore_unsupported, context)?,
        None => vec![Spec::new(named.unwrap_or_default(), &[])],
    };
    if let Some(name) = named.filter(|_| options.files.file.is_some()) {
        select_service(&mut specs, name)?;
    }
    for spec in &mut specs {
        spec_flags::apply(&options.spec, spec)?;
        check(spec, file_of(what, &options.files))?;
    }
    options.pin.pin(&mut specs, remote, context).await?;
    let mut written = Vec::new();
    for spec in specs {
        let call = Call::<CreateService>::new().body(&spec);
        let name = spec.name;
        let mut created = remote.send(call.clone()).await;
        let is_taken = matches!(&created, Err(error) if error.code == error::Code::Conflict);
        if is_taken && becomes_free(&name, options.wait, remote, context).await? {
            created = remote.send(call).await;
        }
        let json = created?;
        let line = format!("{name} created (version {})\n", field(&json, "version"));
        written.push(Written { name, json, line });
    }
    Ok(written)
}

/// Whether no service has `name`. Waits for the end of one that is being removed.
async fn becomes_free(
    name: &str,
    wait: Wait,
    remote: &Remote,
    context: &Context,
) -> Result<bool, Error> {
    match show(name, remote).await {
        Ok(old) if old.removing => {
            context.note(&format!(
                "waiting for the tasks of the removed service {name} to stop"
            ));
            let deadline = remote.clock.now().plus(wait.wait_timeout);
            wait_until_removed(name, deadline, remote)
                .await
                .map(|()| true)
        }
        shown => Ok(shown.is_err_and(|error| Exit::of(&error) == Exit::NotFound)),
    }
}

/// Creates the services of a file, or updates those that exist.
async fn apply(options: &Apply, remote: &Remote, context: &Context) -> Result<Vec<Written>, Error> {
    let mut specs = read_specs(&options.file, options.ignore_unsupported, context)?;
    for spec in &specs {
        check(spec, Some(&options.file))?;
    }
    options.pin.pin(&mut specs, remote, context).await?;
    let mut written = Vec::new();
    for spec in specs {
        let call = of::<PutService>(&spec.name).body(&spec);
        let (service, json) = remote.call(call).await?;
        let verb = if service.is_new() {
            "created"
        } else {
            "applied"
        };
        let name = spec.name;
        let line = format!("{name} {verb} (version {})\n", service.version);
        written.push(Written { name, json, line });
    }
    Ok(written)
}

/// Reports all errors of a specification before any request is sent.
pub(crate) fn check(spec: &Spec, file: Option<&str>) -> Result<(), Error> {
    spec.check().map_err(|faults| {
        let place = match (file, spec.name.as_str()) {
            (Some(file), "") => file.to_owned(),
            (Some(file), name) => format!("{file}, service {name}"),
            (None, "") => "the service".to_owned(),
            (None, name) => format!("service {name}"),
        };
        let lines = faults.iter().map(|fault| format!("{place}: {fault}"));
        let message = lines.collect::<Vec<_>>().join("\n       ");
        Error::usage(message, "nothing was changed")
    })
}

/// Selects the service called `name` in a file. A file with a single service matches any name.
fn select_service(specs: &mut Vec<Spec>, name: &str) -> Result<(), Error> {
    if let [only] = &mut specs[..] {
        only.name = name.to_owned();
        return Ok(());
    }
    let names: Vec<String> = specs.iter().map(|spec| spec.name.clone()).collect();
    specs.retain(|spec| spec.name == name);
    if specs.is_empty() {
        return Err(Error::usage(
            format!("the file has no service named {name}"),
            format!("its services are {}", names.join(", ")),
        ));
    }
    Ok(())
}

async fn update(options: &Update, remote: &Remote, context: &Context) -> Result<Written, Error> {
    let name = options.name.clone();
    let now = show(&name, remote).await?;
    let file = options.files.file.as_deref().or(options.what.as_deref());
    let mut spec = match file {
        Some(file) => {
            let mut specs = read_specs(file, options.files.ignore_unsupported, context)?;
            select_service(&mut specs, &name)?;
            specs.swap_remove(0).replacing(&now.spec)
        }
        None => now.spec.clone(),
    };
    spec_flags::apply(&options.spec, &mut spec)?;
    check(&spec, file)?;
    if file.is_some() || options.spec.image.is_some() {
        let specs = std::slice::from_mut(&mut spec);
        options.pin.pin(specs, remote, context).await?;
    }
    let version = options.expect_version.unwrap_or(now.version);
    if spec == now.spec && version == now.version {
        let line = format!("{name} unchanged (version {version})\n");
        let json = json!({ "id": now.id, "name": name, "version": version });
        return Ok(Written { name, json, line });
    }
    // Neither a later version nor a successor of the same name is overwritten.
    let seen = IfMatch::Version(ETag {
        id: now.id,
        version,
    });
    let call = of::<PutService>(&name).with(&IF_MATCH, seen);
    let json = remote.send(call.body(&spec)).await?;
    let line = format!("{name} updated (version {})\n", field(&json, "version"));
    Ok(Written { name, json, line })
}

async fn scale(options: &Scale, remote: &Remote) -> Result<Vec<Written>, Error> {
    let mut written = Vec::new();
    for (name, replicas) in parse_scales(&options.what)? {
        let call = of::<ScaleService>(&name).body(&ScaleRequest { replicas });
        let json = remote.send(call).await?;
        let line = format!("{name} scaled to {replicas}\n");
        written.push(Written { name, json, line });
    }
    Ok(written)
}

/// Parses names and replica counts of `NAME N` or `NAME=N ...`.
fn parse_scales(args: &[String]) -> Result<Vec<(String, u32)>, Error> {
    let wrong = |word: &str| {
        Error::usage(
            format!("invalid replica count in \"{word}\""),
            "use: seaworthy service scale web 3, or: seaworthy service scale web=3 api=2",
        )
    };
    let copies = |word: &str| word.parse().map_err(|_| wrong(word));
    if let [name, count] = args
        && !name.contains('=')
    {
        return Ok(vec![(name.clone(), copies(count)?)]);
    }
    let each = args.iter().map(|word| {
        let (name, count) = word.split_once('=').ok_or_else(|| wrong(word))?;
        Ok((name.to_owned(), copies(count)?))
    });
    each.collect()
}

async fn remove(names: &[String], wait: Wait, remote: &Remote) -> Result<CommandOutput, Error> {
    let mut answers = Vec::new();
    let mut text = String::new();
    for name in names {
        answers.push(remote.send(of::<RemoveService>(name)).await?);
        text += &format!("{name} removed; its tasks are being stopped\n");
    }
    let deadline = remote.clock.now().plus(wait.wait_timeout);
    for name in names.iter().filter(|_| wait.wait) {
        let waited = wait_until_removed(name, deadline, remote).await;
        waited.map_err(|error| failed_wait(name, error))?;
    }
    let json = one_or_all(answers);
    Ok(CommandOutput::new(json, text))
}

/// Waits until the last task of a removed service has ended.
pub(crate) async fn wait_until_removed(
    name: &str,
    deadline: Instant,
    remote: &Remote,
) -> Result<(), Error> {
    loop {
        match remote.send(of::<ShowService>(name)).await {
            Err(error) if error.code == error::Code::NotFound => return Ok(()),
            Err(error) => return Err(error.into()),
            Ok(_) if remote.clock.now() >= deadline => {
                let message = format!("timeout: tasks of {name} are still running");
                let hint = format!("to list them run: seaworthy service ps {name}");
                return Err(Error::local(message, hint));
            }
            Ok(_) => remote.clock.sleep(POLL_INTERVAL).await,
        }
    }
}

/// The error of a wait after a write. The exit code of an unavailable cluster would say that
/// nothing has changed, and a repeated restart or rollback is not harmless.
fn failed_wait(name: &str, error: Error) -> Error {
    match &error {
        Error::Remote(cause) if Exit::of(&error) == Exit::Unavailable => Error::local(
            format!(
                "{name} was changed, but its state cannot be read: {}",
                cause.message
            ),
            format!(
                "do not repeat the change; to see its progress run: seaworthy service ps {name}"
            ),
        ),
        _ => error,
    }
}

/// A single response as it is, several as an array.
pub(crate) fn one_or_all(mut answers: Vec<Value>) -> Value {
    match answers.len() {
        1 => answers.swap_remove(0),
        _ => Value::Array(answers),
    }
}

/// The phase of a rollout; none if there was no rollout.
fn phase(phase: Phase) -> Option<&'static str> {
    match phase {
        Phase::None => None,
        Phase::Running => Some("rolling out"),
        Phase::Paused => Some("paused"),
        Phase::Completed => Some("rolled out"),
        Phase::RollingBack => Some("rolling back"),
        Phase::RolledBack => Some("rolled back"),
    }
}

pub(crate) async fn show(name: &str, remote: &Remote) -> Result<ServiceInfo, Error> {
    let (answer, _) = remote.call(of::<ShowService>(name)).await?;
    Ok(answer.service)
}

async fn list(remote: &Remote) -> Result<CommandOutput, Error> {
    let (answer, json) = remote.list(Call::<ListServices>::new()).await?;
    let rows = answer.services.iter().map(|service| {
        vec![
            service.name.clone(),
            mode(service.spec.mode).to_owned(),
            format!("{}/{}", service.running_tasks, service.desired_tasks),
            service.version.to_string(),
            state_text(service).to_owned(),
            image_and_command(&service.spec),
        ]
    });
    let heading = [
        "name",
        "mode",
        "running",
        "version",
        "state",
        "image/command",
    ];
    let text = table::table(&heading, rows);
    Ok(CommandOutput::new(json, text))
}

fn mode(mode: Mode) -> &'static str {
    match mode {
        Mode::Replicated => "replicated",
        Mode::Global => "global",
    }
}

fn state_text(service: &ServiceInfo) -> &'static str {
    match service.rollout.phase {
        _ if service.removing => "removing",
        _ if service.rebalancing => "rebalancing",
        _ if service.spec.stopped && service.converged => "stopped",
        _ if service.spec.stopped => "stopping",
        _ if service.spec.schedule.is_some() => "scheduled",
        _ if service.spec.one_off.is_some() && service.desired_tasks > 0 => "one-off",
        _ if service.spec.one_off.is_some() => "one-off, ended",
        _ if service.spec.builtin.is_some() => "built-in",
        _ if service.converged && service.crash_loop.is_none() => "converged",
        Phase::Running | Phase::Paused | Phase::RollingBack => {
            phase(service.rollout.phase).unwrap_or("converging")
        }
        _ if service.crash_loop.is_some() => "crash loop",
        _ => "converging",
    }
}

/// Image and command, for a table cell.
fn image_and_command(spec: &Spec) -> String {
    let image = spec
        .image
        .as_deref()
        .map(crate::services::pin::short)
        .into_iter();
    let words: Vec<String> = image
        .chain(spec.command.iter().chain(&spec.container.args).cloned())
        .collect();
    table::cell(Some(words.join(" ").into_bytes()))
}

async fn inspect(name: &str, remote: &Remote) -> Result<CommandOutput, Error> {
    let (answer, json) = remote.call(of::<ShowService>(name)).await?;
    let service = answer.service;
    let states: Vec<String> = service
        .tasks_by_state
        .iter()
        .map(|(state, n)| format!("{n} {state}"))
        .collect();
    let mut rows = vec![
        ("name", service.name.clone()),
        ("id", service.id.to_string()),
        ("version", service.version.to_string()),
        ("state", state_text(&service).to_owned()),
        (
            "running",
            format!("{} of {}", service.running_tasks, service.desired_tasks),
        ),
        ("tasks", states.join(", ")),
        (
            "rollout",
            phase(service.rollout.phase).unwrap_or("-").to_owned(),
        ),
        ("failures", service.rollout.failures.to_string()),
        ("created", table::time(service.created_ms)),
        ("updated", table::time(service.updated_ms)),
    ];
    if let Some(schedule) = &service.spec.schedule {
        let schedule = service::schedule::Schedule::parse(schedule).ok();
        let next_ms = schedule.and_then(|schedule| schedule.next_ms(remote.clock.wall_ms()));
        rows.extend(next_ms.map(|at_ms| ("next run", table::time(at_ms))));
    }
    if let Some(share) = service.admitted {
        rows.push(("traffic admitted", format!("{} %", share.percent)));
    }
    if service.versions.len() > 1 {
        let versions: Vec<String> = service.versions.iter().map(u64::to_string).collect();
        rows.push(("kept versions", versions.join(", ")));
    }
    if let Some(version) = service.previous_version {
        rows.push(("rollback to", format!("version {version}")));
    }
    let spec =
        toml::to_string(&service.spec).map_err(|error| Error::local(error.to_string(), ""))?;
    let text = format!("{}\n{spec}", table::pairs(&rows));
    Ok(CommandOutput::new(json, text))
}

async fn tasks(
    name: Option<String>,
    all: bool,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let (answer, json) = match name {
        Some(name) => remote.list(of::<ListServiceTasks>(&name)).await?,
        None => remote.list(Call::<ListTasks>::new()).await?,
    };
    let text = task_table(&visible_tasks(answer.tasks, all), context);
    Ok(CommandOutput::new(json, text))
}

/// Tasks that have not ended; for slots where all have ended, the newest one.
pub(crate) fn visible_tasks(mut tasks: Vec<TaskInfo>, all: bool) -> Vec<TaskInfo> {
    let slot = |task: &TaskInfo| (task.service_id, task.slot);
    let alive = tasks.iter().filter(|task| !task.state.is_end());
    let mut seen: BTreeSet<_> = alive.map(slot).collect();
    tasks.retain(|task| all || !task.state.is_end() || seen.insert(slot(task)));
    tasks
}

pub(crate) fn task_table(tasks: &[TaskInfo], context: &Context) -> String {
    let now_ms = context.env.clock.wall_ms();
    let rows = tasks.iter().map(|task| {
        let state = if task.restarting {
            "restarting".to_owned()
        } else {
            task.state.to_string()
        };
        let state = match (task.lost_ms, task.node_last_seen_ms_ago) {
            (Some(_), _) => format!("{state} (lost)"),
            (None, Some(ms)) => format!("{state} (node last seen {}s ago)", ms / 1_000),
            (None, None) => state,
        };
        vec![
            task.id.to_string(),
            task.service.clone(),
            task.slot.to_string(),
            task.version.to_string(),
            table::or_dash(task.node.as_ref()),
            state,
            ago(now_ms, task.changed_ms),
            task.attempts.to_string(),
            exit_text(task),
        ]
    });
    let heading = [
        "task", "service", "slot", "version", "node", "state", "since", "attempts", "reason",
    ];
    table::table(&heading, rows)
}

/// The last exit and message of a task.
fn exit_text(task: &TaskInfo) -> String {
    let reason = exit_reason(task.exit, &task.message);
    if reason.is_empty() {
        "-".to_owned()
    } else {
        table::cell(Some(reason.into_bytes()))
    }
}
