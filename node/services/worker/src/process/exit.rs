//! Exit codes of tasks, also of those that ended while the worker was away.

use super::{Exit, ProcessExecutor, TaskId, processes};
use std::path::PathBuf;

impl ProcessExecutor {
    pub(crate) fn exit_file(&self, task: TaskId) -> PathBuf {
        self.task_dir(task).join("exit")
    }

    /// How the attempt of `task` with the marker `mark` has ended: as `ended` says, or else as its
    /// keeper or shim has recorded.
    pub(crate) async fn exit(
        &self,
        task: TaskId,
        mark: String,
        ended: processes::ExitInfo,
    ) -> Exit {
        let (path, mut known) = (self.exit_file(task), ended);
        if (ended.code, ended.signal) == (None, None) {
            let text = self
                .io_thread
                .run(move || std::fs::read_to_string(path).ok());
            let text = text.await.ok().flatten().unwrap_or_default();
            known = processes::ExitInfo::from_record(&text, &mark).unwrap_or(ended);
        }
        Exit {
            code: known.code,
            signal: known.signal,
            oom: ended.oom && known.code != Some(0),
            evicted: false,
        }
    }
}
