//! Has the managers restore the releases and secrets that are newer than the backup.

use super::TotalLoss;
use super::plan::{LaterRelease, Plan};
use crate::backups::reason;
use crate::local;
use api_types::Call;
use api_types::operations::{RestoreStack, ShowStack};
use api_types::params::STACK;
use api_types::stacks::{StackInfo, StackRestoreRequest};
use base::error::Code;
use client::remote::Error;
use service::restore::{RestoreScope, RestoreStatus};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The managers retry a restore for ever. After this many failures, the command reports them.
const FAILURES_MAX: u32 = 4;

impl TotalLoss<'_> {
    /// Takes the restored releases off the plan. Returns a line for each failure.
    pub(super) async fn restore_releases(&self, plan: &mut Plan) -> Vec<String> {
        let mut failures = Vec::new();
        for (stack, release) in plan.releases.clone() {
            match self.restore_release(&stack, &release).await {
                Ok(()) => _ = plan.releases.remove(&stack),
                Err(error) => failures.push(format!(
                    "stack {stack} does not run the release of point {}: {}",
                    release.point,
                    reason(&error)
                )),
            }
        }
        failures
    }

    async fn restore_release(&self, stack: &str, release: &LaterRelease) -> Result<(), Error> {
        let point = release.point;
        let state = self.show_stack(stack).await?;
        let newest = state.as_ref().and_then(|it| it.releases.last());
        let is_untouched = newest.map(|info| info.number) == release.replaces;

        // An interrupted run may have submitted it, and the operator may have acted since.
        let restore = state.and_then(|state| state.restore);
        let restore = restore.filter(|restore| restore.id > self.restored.index.0);
        let is_submitted = restore.as_ref().is_some_and(|restore| {
            let is_given_up = matches!(
                restore.status,
                RestoreStatus::Failed | RestoreStatus::Aborted
            );
            restore.point == point && !is_given_up
        });

        if !is_submitted {
            if !is_untouched || restore.is_some_and(|restore| restore.point != point) {
                (self.progress)(&format!(
                    "WARNING: stack {stack} was changed after the restore began, and stays as it \
                     is; `seaworthy stack restore {stack} --point {point}` has its last state"
                ));
                return Ok(());
            }
            self.submit_restore(stack, release).await?;
        }

        self.wait_for_restore(stack).await?;
        (self.progress)(&format!(
            "stack {stack}: release and secrets restored from point {point}"
        ));
        Ok(())
    }

    async fn submit_restore(&self, stack: &str, release: &LaterRelease) -> Result<(), Error> {
        let request = StackRestoreRequest {
            point: Some(release.point),
            scope: release.scope.clone(),
            // That point would have the newest data with an earlier release.
            no_restore_point: release.scope == RestoreScope::Release,
            ..StackRestoreRequest::default()
        };
        let call = Call::<RestoreStack>::new().with(&STACK, stack);
        self.patient_remote().call(call.body(&request)).await?;
        Ok(())
    }

    async fn wait_for_restore(&self, stack: &str) -> Result<(), Error> {
        loop {
            let state = self.show_stack(stack).await?;
            let state = state.ok_or_else(|| local("it was removed"))?;
            let restore = state.restore.unwrap_or_default();
            let failures = state.point_failure.map_or(0, |failure| failure.count);

            if restore.status == RestoreStatus::Succeeded {
                return Ok(());
            }
            if restore.status.has_ended() || failures >= FAILURES_MAX {
                return Err(local(restore.error.unwrap_or_default()));
            }
            self.remote.clock.sleep(POLL_INTERVAL).await;
        }
    }

    async fn show_stack(&self, stack: &str) -> Result<Option<StackInfo>, Error> {
        let call = Call::<ShowStack>::new().with(&STACK, stack);
        match self.remote.call(call).await {
            Ok((response, _)) => Ok(Some(response.stack)),
            Err(Error::Remote(error)) if error.code == Code::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}
