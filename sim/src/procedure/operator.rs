//! The operator's commands in a procedure.

use super::{Run, bugs};
use crate::cluster::operator::{HOST, must_repeat};
use crate::cluster::shell::{KEY_FILE, Printed, Shell};
use crate::trace::Level;
use scenarios::{Failure, failure};
use std::sync::Arc;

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
        let mut printed = self.command(line).await;
        // A disk stall can cause an election, during which the refusal has another reason.
        for _ in 0..3 {
            let is_leaderless = printed.exit != 0 && printed.text.contains("there is no leader");
            if !is_leaderless || printed.text.contains(reason) {
                break;
            }
            self.pause(3_500..4_500).await;
            printed = self.command(line).await;
        }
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
        let mut shell = Shell::new(&[&self.cluster], self.storage.open())
            .with_configs(&self.cluster)
            .with_file(KEY_FILE, self.state().recovery_key.clone());
        let (began, run) = (self.now(), self.clone());
        shell.host = host.to_owned();
        shell.intercept = Arc::new(move |command| bugs::change_command(&run, command));
        let typed = format!("seaworthy {line}");
        let mut args = typed.split(' ').map(str::to_owned).collect();
        bugs::change_arguments(self, &mut args);
        self.recorder.log(host, Level::Story, typed);
        let mut printed = shell.run_until(&args[1..].join(" "), stop).await;
        bugs::change_result(self, &mut printed.text, &printed.json);
        self.record_command(line, began, printed.exit, &printed.text);
        printed
    }
}
