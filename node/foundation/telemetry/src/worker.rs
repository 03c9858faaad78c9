//! The metrics of a worker. Its proxy counts the latency of calls, and chooses the buckets.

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
    /// Disks that are full or fail; ports, routes and networks that do not work; a crash loop.
    PROBLEMS: Gauge "seaworthy_worker_problems";
    /// Processor time of the task's current attempt.
    TASK_CPU_SECONDS: Counter "seaworthy_task_cpu_seconds_total";
    /// Resident memory of the task's processes.
    TASK_MEMORY_BYTES: Gauge "seaworthy_task_memory_bytes";
    /// Open connections to a task through this worker.
    OPEN: Gauge "seaworthy_traffic_open";
    /// Connections that a task accepted.
    CONNECTIONS: Counter "seaworthy_traffic_connections_total";
    /// Connections that a task refused or ended without a response.
    ERRORS: Counter "seaworthy_traffic_errors_total";
    /// Bytes from clients.
    RECEIVED_BYTES: Counter "seaworthy_traffic_received_bytes_total";
    /// Bytes to clients.
    SENT_BYTES: Counter "seaworthy_traffic_sent_bytes_total";
    /// Time for connecting to a task.
    CONNECT_SECONDS: Counter "seaworthy_traffic_connect_seconds_total";
    /// 1 if a task gets connections, else 0.
    IS_REACHABLE: Gauge "seaworthy_traffic_is_reachable";
    /// Connections that wait because of a limit.
    WAITING: Gauge "seaworthy_traffic_waiting";
    /// Connections that were closed because of a limit.
    REFUSED: Counter "seaworthy_traffic_refused_total";
    /// Calls that were refused before a limit, because of their class.
    SHED: Counter "seaworthy_traffic_shed_total";
    /// Requests that were sent again.
    RETRIES: Counter "seaworthy_traffic_retries_total";
    /// Tries that got no response in time.
    TIMEOUTS: Counter "seaworthy_traffic_timeouts_total";
    /// Times that a task was ejected as an outlier.
    EJECTIONS: Counter "seaworthy_traffic_ejections_total";
    /// Connections that were closed because no task could be reached.
    UNSERVED: Counter "seaworthy_traffic_unserved_total";
    /// Calls that have got a response or have failed.
    CALLS: Counter "seaworthy_traffic_calls_total";
    /// Calls that have failed for their caller.
    CALL_ERRORS: Counter "seaworthy_traffic_call_errors_total";
    /// Errors that an admitted share, the degradation level or a feature switch has caused.
    SWITCHED_OFF: Counter "seaworthy_traffic_switched_off_total";
    /// Time until the head of an HTTP response, or until the first byte of a connection.
    CALL_DURATION_SECONDS: Histogram(&[]) "seaworthy_traffic_call_duration_seconds";
    /// Tasks whose breaker is not closed, by its state.
    BREAKERS: Gauge "seaworthy_traffic_breakers";
    /// Share of the calls that must be good.
    SLO_OBJECTIVE_RATIO: Gauge "seaworthy_traffic_slo_objective_ratio";
    /// Calls that count for the objective.
    SLO_CALLS: Counter "seaworthy_traffic_slo_calls_total";
    /// Calls that have failed, or were too slow for the objective.
    SLO_BAD_CALLS: Counter "seaworthy_traffic_slo_bad_calls_total";
    /// Calls in the window of the objective.
    SLO_WINDOW_CALLS: Gauge "seaworthy_traffic_slo_window_calls";
    /// Bad calls in the window of the objective.
    SLO_WINDOW_BAD_CALLS: Gauge "seaworthy_traffic_slo_window_bad_calls";
    /// Share of the error budget that is left, for the calls through this worker.
    SLO_BUDGET_LEFT_RATIO: Gauge "seaworthy_traffic_slo_budget_left_ratio";
    /// Share of bad calls through this worker, divided by the allowed share.
    SLO_BURN_RATE: Gauge "seaworthy_traffic_slo_burn_rate";
}
