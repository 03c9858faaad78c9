//! The processor time and memory of this worker's tasks, for managers and for Prometheus.

use super::http_server::{Server, worker_status};
use api_types::usage::{TaskUsage, UsageAnswer};
use base::error::{Code, Error};

pub(super) async fn measure(server: &Server) -> Result<UsageAnswer, Error> {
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

/// The part of the metrics page.
pub(super) fn metrics(usage: &UsageAnswer) -> String {
    let family = |name: &str, kind: &str, help: &str, value: fn(&TaskUsage) -> f64| {
        let mut text = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        for one in &usage.tasks {
            let TaskUsage {
                service,
                slot,
                task,
                ..
            } = one;
            text += &format!(
                "{name}{{service=\"{service}\",slot=\"{slot}\",task=\"{task}\"}} {}\n",
                value(one)
            );
        }
        text
    };
    let cpu = family(
        "seaworthy_task_cpu_seconds_total",
        "counter",
        "Processor time of the task's current attempt.",
        |one| one.cpu_ms as f64 / 1_000.0,
    );
    cpu + &family(
        "seaworthy_task_memory_bytes",
        "gauge",
        "Resident memory of the task's processes.",
        |one| one.memory_bytes as f64,
    )
}
