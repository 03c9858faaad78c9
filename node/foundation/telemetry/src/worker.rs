//! The metrics of a worker. Its proxy measures request latency, and chooses the buckets.

crate::page::table! {
    /// Tasks of this worker by state.
    TASKS: Gauge "seaworthy_worker_tasks";
    /// Attempts started by the current tasks of this worker.
    ATTEMPTS: Gauge "seaworthy_worker_attempts";
    /// 1 if this worker is registered with managers, else 0.
    REGISTERED: Gauge "seaworthy_worker_registered";
    /// Epoch of this worker's registration.
    EPOCH: Gauge "seaworthy_worker_epoch";
    /// Remaining time of this worker's lease, for services that ask for one.
    LEASE_SECONDS: Gauge "seaworthy_worker_lease_seconds";
    /// Reports that no manager has acknowledged.
    REPORTS_WAITING: Gauge "seaworthy_worker_reports_waiting";
    /// Starts and reports that wait until this worker's state is written.
    EFFECTS_HELD: Gauge "seaworthy_worker_effects_held";
    /// 1 if this worker's state cannot be written, else 0.
    IS_UNSAVED: Gauge "seaworthy_worker_is_unsaved";
    /// Current problems: full or failing disks, broken ports, routes or networks, and crash loops.
    PROBLEMS: Gauge "seaworthy_worker_problems";
    /// CPU time of the task's current attempt.
    TASK_CPU_SECONDS: Counter "seaworthy_task_cpu_seconds_total";
    /// Resident memory of the task's processes.
    TASK_MEMORY_BYTES: Gauge "seaworthy_task_memory_bytes";
    /// Open connections to a task through this worker.
    OPEN: Gauge "seaworthy_traffic_open";
    /// Connections that a task accepted.
    CONNECTIONS: Counter "seaworthy_traffic_connections_total";
    /// Connections that a task refused or closed without a response.
    ERRORS: Counter "seaworthy_traffic_errors_total";
    /// Bytes received from clients.
    RECEIVED_BYTES: Counter "seaworthy_traffic_received_bytes_total";
    /// Bytes sent to clients.
    SENT_BYTES: Counter "seaworthy_traffic_sent_bytes_total";
    /// Total time spent connecting to a task.
    CONNECT_SECONDS: Counter "seaworthy_traffic_connect_seconds_total";
    /// 1 if a task receives connections, else 0.
    IS_REACHABLE: Gauge "seaworthy_traffic_is_reachable";
    /// Connections queued because of a limit.
    WAITING: Gauge "seaworthy_traffic_waiting";
    /// Connections that were closed because of a limit.
    REFUSED: Counter "seaworthy_traffic_refused_total";
    /// Requests shed because of their class, before a limit was reached.
    SHED: Counter "seaworthy_traffic_shed_total";
    /// Requests that were retried.
    RETRIES: Counter "seaworthy_traffic_retries_total";
    /// Attempts that timed out waiting for a response.
    TIMEOUTS: Counter "seaworthy_traffic_timeouts_total";
    /// Times that a task was ejected as an outlier.
    EJECTIONS: Counter "seaworthy_traffic_ejections_total";
    /// Connections that were closed because no task could be reached.
    UNSERVED: Counter "seaworthy_traffic_unserved_total";
    /// Requests that received a response or failed.
    CALLS: Counter "seaworthy_traffic_calls_total";
    /// Requests that failed from the caller's point of view.
    CALL_ERRORS: Counter "seaworthy_traffic_call_errors_total";
    /// Errors caused by the admitted percentage, the degradation level or a feature switch.
    SWITCHED_OFF: Counter "seaworthy_traffic_switched_off_total";
    /// Time to the headers of an HTTP response, or to the first byte of a connection.
    CALL_DURATION_SECONDS: Histogram(&[]) "seaworthy_traffic_call_duration_seconds";
    /// Tasks whose circuit breaker is not closed, by breaker state.
    BREAKERS: Gauge "seaworthy_traffic_breakers";
    /// Fraction of requests that must be good to meet the SLO.
    SLO_OBJECTIVE_RATIO: Gauge "seaworthy_traffic_slo_objective_ratio";
    /// Requests that count towards the SLO.
    SLO_CALLS: Counter "seaworthy_traffic_slo_calls_total";
    /// Requests that failed or were too slow for the SLO.
    SLO_BAD_CALLS: Counter "seaworthy_traffic_slo_bad_calls_total";
    /// Requests in the SLO window.
    SLO_WINDOW_CALLS: Gauge "seaworthy_traffic_slo_window_calls";
    /// Bad requests in the SLO window: those that failed or were too slow.
    SLO_WINDOW_BAD_CALLS: Gauge "seaworthy_traffic_slo_window_bad_calls";
    /// Fraction of the error budget that remains, for requests through this worker.
    SLO_BUDGET_LEFT_RATIO: Gauge "seaworthy_traffic_slo_budget_left_ratio";
    /// Fraction of bad requests through this worker, divided by the fraction that the SLO allows.
    SLO_BURN_RATE: Gauge "seaworthy_traffic_slo_burn_rate";
}
