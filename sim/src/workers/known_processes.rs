//! Checks that a worker knows every process of its machine. It would never stop another one.

use super::machine::Machine;
use crate::trace::Recorder;
use scenarios::failure;
use std::collections::BTreeMap;
use std::time::Duration;
use worker::RunningWorker;

const CHECK_PAUSE: Duration = Duration::from_millis(500);
/// A process may be unknown for this long: until its start has returned, or it is killed as an
/// orphan.
const UNKNOWN_MAX: Duration = Duration::from_secs(2);

/// Compares the process table with the status of the worker, again and again.
pub(super) async fn check(worker: &RunningWorker, machine: &Machine, recorder: &Recorder) {
    let mut unknown_since = BTreeMap::new();
    loop {
        madsim::time::sleep(CHECK_PAUSE).await;
        let Some(status) = worker.status().await else {
            continue;
        };
        let mut unknown = machine.processes();
        unknown.retain(|process| {
            let mut known = status.tasks.iter().map(|task| task.process.as_ref());
            !known.any(|handle| handle == Some(&process.handle))
        });
        for process in unknown {
            let now = recorder.now();
            if now - *unknown_since.entry(process.handle.0).or_insert(now) >= UNKNOWN_MAX {
                return recorder.fail(failure!(
                    KnownProcesses,
                    "process_unknown: task {}.{} runs on {}, and its worker does not know it",
                    process.task,
                    process.attempt,
                    status.name
                ));
            }
        }
    }
}
