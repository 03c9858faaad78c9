//! The processor time and memory of this worker's tasks, for managers and for Prometheus.

use crate::http_server::{Server, worker_status};
use api_types::usage::{TaskUsage, UsageAnswer};
use base::error::{Code, Error};

pub(crate) async fn measure(server: &Server) -> Result<UsageAnswer, Error> {
    let status = worker_status(server).await?;
    let running = status
        .tasks
        .iter()
        .filter_map(|task| Some((task, task.process.clone()?)));
    let (tasks, handles): (Vec<_>, Vec<_>) = running.unzip();
    let measured = server.executor.usage(handles).await;
    let measured = measured.map_err(|error| {
        Error::new(
            Code::Overloaded,
            format!("{} cannot measure its tasks: {error}", status.name),
        )
    })?;
    let tasks = tasks.into_iter().zip(measured).filter_map(|(task, usage)| {
        usage.map(|usage| TaskUsage {
            task: task.task,
            service: task.service_name.clone(),
            slot: task.slot,
            node: status.name.clone(),
            measured_ms: server.clock.wall_ms(),
            cpu_ms: usage.cpu_ms,
            memory_bytes: usage.memory_bytes,
            processes: usage.processes,
        })
    });
    Ok(UsageAnswer {
        tasks: tasks.collect(),
        errors: Vec::new(),
    })
}
