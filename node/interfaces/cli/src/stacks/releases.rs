//! `stack history` and `stack rollback`, and what they share with `apply`: the report of a
//! release's changes, and the wait for its end.

use crate::services::reasons::Reasons;
use crate::services::{POLL_INTERVAL, progress, show, wait_until_removed};
use crate::stacks::args::{ReleaseWait, Rollback};
use crate::stacks::of_stack;
use crate::{CommandOutput, Context, Error, Exit, Output, printable, table};
use api_types::operations::{RollBackStack, ShowRelease, ShowStack};
use api_types::params::RELEASE;
use api_types::stacks::{ReleaseSubmitted, RollbackRequest, StackInfo};
use client::remote::Remote;
use rt::Instant;
use serde_json::{Value, json};
use service::release::{ReleaseInfo, ReleaseOrigin, ReleaseStatus, ServiceAction, ServiceChange};
use service::restore::RestoreStatus;
use std::collections::BTreeMap;
use std::time::Duration;

/// Services that a wait watches at the same time.
pub(super) const WATCHED_MAX: usize = 16;
/// A release is polled more often at first: most are written at once.
const EAGER_POLL_INTERVAL: Duration = Duration::from_millis(40);
const EAGER_PERIOD: Duration = Duration::from_millis(200);
/// A command says so if its release waits longer than this for its restore point.
const QUICK_POINT: Duration = Duration::from_secs(10);
const SHORT_COMMIT_LEN: usize = 8;

/// How far a command follows its release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Submitted,
    /// All services have their new specification. `docker compose up -d` waits this long, too.
    Written,
    Ended,
}

/// Prints changes as they happen, or all of them as JSON at the end.
pub(super) struct Report<'a> {
    stack: String,
    is_dry_run: bool,
    output: Output,
    context: &'a Context,
    changes: Vec<Value>,
    release: Option<u64>,
}

pub(super) async fn history(
    stack: &str,
    number: Option<u64>,
    remote: &Remote,
) -> Result<CommandOutput, Error> {
    if let Some(number) = number {
        return details(stack, number, remote).await;
    }

    let (response, json) = remote.call(of_stack::<ShowStack>(stack)).await?;
    let releases = &response.stack.releases;
    let rows = releases.iter().map(|release| {
        let is_current = response.stack.current_release == Some(release.number);
        let commit = release.commit.as_ref();
        vec![
            format!("{}{}", release.number, if is_current { " *" } else { "" }),
            table::time(release.created_ms),
            release.status.to_string(),
            release.describe_origin(),
            table::or_dash(release.user.as_ref()),
            table::or_dash(commit.map(|id| format!("{id:.SHORT_COMMIT_LEN$}"))),
        ]
    });
    let heading = ["release", "created", "status", "origin", "user", "commit"];
    let mut text = table::table(&heading, rows);

    for release in releases.iter().filter(|release| release.failure.is_some()) {
        let phrases = printable(&release.describe_failure().join("; "));
        text += &format!("\nrelease {}: {phrases}\n", release.number);
    }
    let restore = response.stack.restore.as_ref();
    if let Some(restore) = restore.filter(|it| it.status != RestoreStatus::Succeeded) {
        let error = restore.error.as_ref().map(|why| format!(": {why}"));
        let error = printable(&error.unwrap_or_default()).to_string();
        text += &format!(
            "\nrestore of point {}: {}{error}\n",
            restore.point, restore.status
        );
    }
    Ok(CommandOutput::new(json, text))
}

async fn details(stack: &str, number: u64, remote: &Remote) -> Result<CommandOutput, Error> {
    let call = of_stack::<ShowRelease>(stack).with(&RELEASE, number);
    let (response, json) = remote.call(call).await?;
    let release = &response.release;

    let mut rows = vec![
        ("release", release.number.to_string()),
        ("status", release.status.to_string()),
        ("origin", release.describe_origin()),
        ("user", table::or_dash(release.user.as_ref())),
        ("commit", table::or_dash(release.commit.as_ref())),
        ("restore point", table::or_dash(release.point)),
        ("created", table::time(release.created_ms)),
        ("ended", table::or_dash(release.ended_ms.map(table::time))),
    ];
    if release.failure.is_some() {
        rows.push(("failure", printable(&release.describe_failure().join("; "))));
    }

    let mut text = table::pairs(&rows) + "\n";
    for change in &response.changes {
        text += &format!("service {} {}\n", change.name, change.action);
        text.extend(
            change
                .diff
                .iter()
                .map(|line| format!("  {}\n", printable(line))),
        );
    }
    Ok(CommandOutput::new(json, text))
}

pub(super) async fn export(
    stack: &str,
    number: Option<u64>,
    remote: &Remote,
) -> Result<CommandOutput, Error> {
    let info = remote.call(of_stack::<ShowStack>(stack)).await?.0.stack;
    let newest = info.releases.last().map(|release| release.number);
    let number = number.or(info.current_release).or(newest).unwrap_or(0);

    let call = of_stack::<ShowRelease>(stack).with(&RELEASE, number);
    let text = compose::export(stack, &remote.call(call).await?.0.services);
    let json = json!({ "release": number, "compose_file": text });
    Ok(CommandOutput::new(json, text))
}

pub(super) async fn roll_back(
    options: &Rollback,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let stack = &options.name;
    let mut report = Report::new(stack, options.dry_run, output, context);
    let call =
        |to, dry_run| of_stack::<RollBackStack>(stack).body(&RollbackRequest { to, dry_run });

    // With an explicit target, a repeated request cannot undo the first one.
    let (mut response, _) = remote.call(call(options.to, true)).await?;
    let target = response.restores;
    if !options.dry_run {
        let submitted = remote.call(call(target, false)).await;
        (response, _) = submitted.inspect_err(|_| {
            let target = target.unwrap_or_default();
            context.note(&format!("note: to repeat this rollback, add --to {target}"));
        })?;
    }
    report.release(&response);
    report.finish()?;

    if !options.dry_run {
        let deadline = remote.clock.now().plus(options.wait.wait_timeout);
        let goal = Goal::of(&options.wait);
        wait(stack, &response, goal, deadline, remote, context).await?;
    }
    Ok(Exit::Ok)
}

/// An error if the release fails before `goal`. The wait outlasts an election.
pub(super) async fn wait(
    stack: &str,
    submitted: &ReleaseSubmitted,
    goal: Goal,
    deadline: Instant,
    remote: &Remote,
    context: &Context,
) -> Result<(), Error> {
    let Some(number) = submitted.release.filter(|_| goal != Goal::Submitted) else {
        return Ok(());
    };
    let eager_until = remote.clock.now().plus(EAGER_PERIOD);
    let mut watcher = Watcher::default();
    let needs_point = submitted.point_lacks.is_some();
    let mut point_due = needs_point.then(|| remote.clock.now().plus(QUICK_POINT));

    loop {
        let state = match remote.call(of_stack::<ShowStack>(stack)).await {
            Ok((response, _)) => Some(response.stack),
            Err(error) if Exit::of(&error) == Exit::Unavailable => None,
            Err(error) => return Err(error),
        };
        if let Some(state) = &state {
            let mut releases = state.releases.iter();
            let Some(release) = releases.find(|release| release.number == number) else {
                let message = format!("release {number} of stack {stack} is no longer kept");
                return Err(Error::local(message, history_hint(stack)));
            };
            if release.point.is_none()
                && point_due
                    .take_if(|due| remote.clock.now() >= *due)
                    .is_some()
            {
                context.note(
                    "still waiting for the restore point; --no-restore-point goes on without one",
                );
            }
            match release.status {
                ReleaseStatus::Succeeded => break,
                ReleaseStatus::Failed => return Err(failure(stack, release)),
                ReleaseStatus::Deploying if goal == Goal::Written && state.pending.is_empty() => {
                    return Ok(());
                }
                _ if remote.clock.now() < eager_until => {}
                _ => watcher.print(state, release, remote, context).await,
            }
        }

        let now = remote.clock.now();
        if now >= deadline {
            return Err(timeout(stack, number, state.as_ref()));
        }
        let pause = if now < eager_until {
            EAGER_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        };
        remote.clock.sleep(pause).await;
    }

    if goal == Goal::Ended {
        let changes = submitted.changes.iter();
        for change in changes.filter(|change| change.action == ServiceAction::Removed) {
            wait_until_removed(&change.name, deadline, remote).await?;
        }
        context.note(&format!("release {number} of stack {stack} succeeded"));
    }
    Ok(())
}

/// Prints what has changed since the last poll.
#[derive(Default)]
struct Watcher {
    /// The last line and the reasons, by service.
    services: BTreeMap<String, (String, Reasons)>,
    has_seen_failure: bool,
}

impl Watcher {
    async fn print(
        &mut self,
        state: &StackInfo,
        release: &ReleaseInfo,
        remote: &Remote,
        context: &Context,
    ) {
        if release.failure.is_some() && !self.has_seen_failure {
            self.has_seen_failure = true;
            context.note(&printable(&release.describe_failure().join("; ")));
        }

        for name in state.waiting_for.iter().take(WATCHED_MAX) {
            let Ok(service) = show(name, remote).await else {
                continue;
            };
            let (printed, reasons) = self.services.entry(name.clone()).or_default();
            let line = progress(&service);
            if line != *printed {
                context.err(&format!("{line}\n"));
                *printed = line;
            }
            if !service.converged {
                reasons.poll(name, remote, context).await;
            }
        }
    }
}

fn failure(stack: &str, release: &ReleaseInfo) -> Error {
    let phrases = release.describe_failure().into_iter();
    let lines = String::from_iter(phrases.map(|line| format!("\n  {}", printable(&line))));
    let message = format!("release {} of stack {stack} failed:{lines}", release.number);

    let failure = release.failure.clone().unwrap_or_default();
    let mut hints = Vec::new();
    if let Some(service) = &failure.service {
        hints.push(format!("see `seaworthy service logs {service} --all`"));
    }
    let has_changed_data = !failure.held_back.is_empty() || !failure.jobs.is_empty();
    if has_changed_data && release.origin == ReleaseOrigin::Apply && release.point.is_some() {
        hints.push(format!(
            "to undo its changes to the data that its restore point has, run \
             `seaworthy stack restore {stack} --before-release {}`",
            release.number
        ));
    }
    if !failure.held_back.is_empty() {
        hints.push(format!(
            "apply a corrected file; or, if the old image can read the data or you have restored it, run `seaworthy stack rollback {stack}`"
        ));
    }
    if hints.is_empty() {
        hints.push(history_hint(stack));
    }
    Error::local(message, hints.join("; "))
}

fn timeout(stack: &str, number: u64, state: Option<&StackInfo>) -> Error {
    let detail = match state {
        None => "its state cannot be read".to_owned(),
        Some(state) if state.awaits_point => "it is waiting for its restore point".to_owned(),
        Some(state) => {
            let names = [state.waiting_for.as_slice(), state.pending.as_slice()].concat();
            format!("it is waiting for {}", names.join(", "))
        }
    };
    let message = format!("timeout: release {number} of stack {stack} has not ended; {detail}");
    Error::local(
        message,
        format!("the cluster continues; {}", history_hint(stack)),
    )
}

fn history_hint(stack: &str) -> String {
    format!("see `seaworthy stack history {stack}`")
}

impl Goal {
    pub(super) fn of(options: &ReleaseWait) -> Self {
        if options.wait {
            Goal::Ended
        } else if options.detach {
            Goal::Submitted
        } else {
            Goal::Written
        }
    }
}

impl<'a> Report<'a> {
    pub(super) fn new(stack: &str, is_dry_run: bool, output: Output, context: &'a Context) -> Self {
        Report {
            stack: stack.to_owned(),
            is_dry_run,
            output,
            context,
            changes: Vec::new(),
            release: None,
        }
    }

    pub(super) fn release(&mut self, submitted: &ReleaseSubmitted) {
        self.adoptions(submitted);
        for change in &submitted.changes {
            self.service(change);
        }

        if let Some(lacks) = &submitted.point_lacks {
            let is = if self.is_dry_run { "would be" } else { "is" };
            self.print(&format!("a restore point {is} taken first\n"));
            for what in lacks {
                self.detail(&format!("it lacks {what}"));
            }
        }

        self.release = submitted.release;
        let stack = &self.stack;
        let restores = submitted
            .restores
            .map(|to| format!(", a rollback to release {to}"));
        let restores = restores.unwrap_or_default();
        self.print(&match submitted.release {
            Some(number) if submitted.place.is_some() => {
                format!("release {number} of stack {stack} submitted{restores}\n")
            }
            Some(number) => format!("release {number} of stack {stack} already has this\n"),
            None => format!("stack {stack} would get a new release{restores}\n"),
        });
    }

    pub(super) fn adoptions(&mut self, submitted: &ReleaseSubmitted) {
        for volume in &submitted.adopted_volumes {
            self.object("volume", volume, "added to the stack");
        }
    }

    pub(super) fn service(&mut self, change: &ServiceChange) {
        self.object("service", &change.name, &change.action.to_string());
        if let Some(json) = self.changes.last_mut() {
            json["effects"] = json!(change.effects);
            json["diff"] = json!(change.diff);
        }

        // The values of variables do not belong into the log of a deployment.
        let diff = change.diff.iter().filter(|_| self.is_dry_run);
        for line in change.effects.iter().chain(diff) {
            self.detail(line);
        }
    }

    pub(super) fn object(&mut self, kind: &str, name: &str, action: &str) {
        self.changes
            .push(json!({ "kind": kind, "name": name, "action": action, "diff": [] }));
        let would = if self.is_dry_run { "would be " } else { "" };
        self.print(&format!("{kind} {name} {would}{action}\n"));
    }

    /// Adds the scheduler's plan to the last change.
    pub(super) fn placement(&mut self, plan: Value) {
        if let Some(change) = self.changes.last_mut() {
            change["plan"] = plan;
        }
    }

    pub(super) fn detail(&self, text: &str) {
        for line in text.lines() {
            self.print(&format!("  {}\n", printable(line)));
        }
    }

    pub(super) fn finish(&self) -> Result<(), Error> {
        if self.output != Output::Json {
            return Ok(());
        }
        let json = json!({
            "stack": self.stack,
            "dry_run": self.is_dry_run,
            "release": self.release,
            "changes": self.changes,
        });
        self.context.out(&format!("{json:#}\n"))
    }

    fn print(&self, text: &str) {
        if self.output == Output::Table {
            // A closed output (`| head`) must not end the command before its submission.
            drop(self.context.out(text));
        }
    }
}
