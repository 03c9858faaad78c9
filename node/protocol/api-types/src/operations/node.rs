//! Operations on one node, aliases for the runbooks, and messages of workers.

#[rustfmt::skip]
macro_rules! node_rows { ($($earlier:tt)*) => { collect_rows! { $($earlier)*
    // This node.

    /// Returns the health of the node and its components. The status is 503 if the node is
    /// unhealthy.
    ShowHealth: GET "/health" -> Json<HealthAnswer>,
        Node, Anyone, [], [];
    /// Readiness check: succeeds if the node knows a leader and has caught up.
    CheckReady: GET "/health/ready" -> Json<ReadyAnswer>,
        Node, Anyone, [], [NoLeader, TooStale, ShuttingDown, Poisoned];
    /// Check for load balancers: succeeds if the node is ready, and its site accepts writes.
    CheckPrimary: GET "/health/primary" -> Json<PrimaryAnswer>,
        Node, Anyone, [], [NotLeader, NoLeader, TooStale, ShuttingDown, Poisoned];
    /// Liveness check: fails if the process must be restarted.
    CheckLive: GET "/health/live" -> Json<LiveAnswer>,
        Node, Anyone, [], [Poisoned];
    /// Returns metrics in the Prometheus text format.
    ShowMetrics: GET "/metrics" -> Metrics,
        Node, Read, [], [];
    /// Returns all statistics as JSON.
    ShowStats: GET "/stats" -> Json<StatsAnswer>,
        Node, Read, [], [];
    /// Lists recent requests to this node that took at least half a second, newest first.
    ListSlowRequests: GET "/v1/requests/slow" -> Json<SlowRequestsAnswer>,
        Node, Admin, [], [];
    /// Returns the latest lines of this node's log, which it keeps in memory.
    ShowManagerLog: GET "/v1/admin/log" -> Json<ManagerLogAnswer>,
        Node, Admin, [], [];
    /// Measures the CPU time of each thread of this node. One profile runs at a time.
    ShowProfile: GET "/v1/admin/profile" -> Json<ProfileAnswer>,
        Node, Admin, [PROFILE_MS], [Conflict, ShuttingDown];
    /// Samples the stacks of this node's busy threads, for `pprof`. One profile runs at a time.
    ShowCpuProfile: GET "/debug/pprof/profile" -> Raw,
        Node, Admin, [PROFILE_SECONDS], [Conflict, ShuttingDown];
    /// Returns a heap profile of this node, for `pprof`. The node must have been started with the
    /// environment variable `PPROF_ALLOC_SAMPLE_RATE` set, for example to 524288.
    ShowHeapProfile: GET "/debug/pprof/heap" -> Raw,
        Node, Admin, [], [Conflict, ShuttingDown];
    /// Returns this document.
    ShowOpenapi: GET "/openapi.json" -> Json<serde_json::Value>,
        Node, Anyone, [], [];

    // Aliases for the runbooks (docs/reference/runbooks.md).

    /// Lists the members, in the format of the runbooks.
    RunbookListNodes: GET "/cluster/nodes" -> Json<RunbookNodes>,
        Node, Read, [], [NoLeader];
    /// Returns the leader's HTTP address and this node's role, in the format of the runbooks.
    RunbookShowLeader: GET "/cluster/leader" -> Json<RunbookLeader>,
        Node, Read, [], [NoLeader];
    /// Alias of `/v1/admin/snapshot`.
    RunbookTakeSnapshot: POST "/admin/snapshot" -> Json<SnapshotAnswer>,
        Node, Admin, [], [Timeout, Conflict, ReadOnly, ShuttingDown, Poisoned];
    /// Alias of `/v1/requests/slow`.
    RunbookListSlowRequests: GET "/admin/slow-queries" -> Json<SlowRequestsAnswer>,
        Node, Admin, [], [];
    /// Returns the Raft state of this node.
    RunbookShowRaft: GET "/raft/state" -> Json<RaftState>,
        Node, Read, [], [];

    /// Alias of `/raft/state`.
    RunbookShowRaftStatus: GET "/admin/raft/status" -> Json<RaftState>,
        Node, Read, [], [];
    /// Alias of `/v1/admin/snapshot`.
    RunbookTakeRaftSnapshot: POST "/admin/raft/snapshot" -> Json<SnapshotAnswer>,
        Node, Admin, [], [Timeout, Conflict, ReadOnly, ShuttingDown, Poisoned];
    /// Alias of `/v1/cluster`.
    RunbookListMembers: GET "/admin/cluster/members" -> Json<ClusterAnswer>,
        Node, Read, [LINEARIZABLE], [NoLeader, NotLeader, Timeout];
    /// Lists the partitions with a replica on a manager. The list is empty once it is drained.
    RunbookListPartitionsOf: GET "/admin/brokers/{id}/partitions" -> Json<RunbookPartitions>,
        Node, Read, [MEMBER], [Conflict];
    /// Alias of `/v1/brokers/{id}/drain`.
    RunbookDrainBroker: POST "/admin/brokers/{id}/drain" -> Json<WriteHeader>,
        Write, Admin, [MEMBER], [NotFound, Conflict];
    /// Alias of `POST /v1/brokers/rebalance`.
    RunbookStartRebalance: POST "/admin/partitions/rebalance" (Optional<RebalanceRequest>) -> Json<RebalanceAnswer>,
        Write, Admin, [], [Conflict];
    /// Alias of `GET /v1/brokers/rebalance`.
    RunbookShowRebalance: GET "/admin/partitions/rebalance-status" -> Json<RebalanceAnswer>,
        Read, Read, [], [];
    /// Alias of `/v1/topics`.
    RunbookListTopics: GET "/admin/topics" -> Json<TopicsAnswer>,
        Read, Read(Topic), [LIMIT, CONTINUE, NAME_PREFIX], [Conflict];
    /// Lists the partitions of all topics, in the format of the runbooks.
    RunbookListPartitions: GET "/admin/partitions" -> Json<RunbookPartitions>,
        Node, Read, [], [Conflict];
    /// Lists the partitions that are not healthy, in the format of the runbooks.
    RunbookShowPartitionHealth: GET "/admin/partitions/health" -> Json<RunbookPartitionHealth>,
        Node, Read, [], [Conflict];

    /// Returns the brokers, and all topics with their settings and replicas. This is not a backup.
    RunbookExportMetadata: GET "/admin/metadata/export" -> Json<RunbookMetadata>,
        Read, Read, [], [];
    /// Moves a manager's replicas to other managers and removes it, like
    /// `/v1/cluster/members/{id}`.
    RunbookRemoveMember: POST "/admin/cluster/leave" (Json<RunbookLeave>) -> Json<MemberAnswer>,
        Write, Admin + Tokens, [], [NotFound, Conflict];
    /// Makes the whole cluster read-only. Use `/v1/cluster/read-only` to make it writable again.
    RunbookSetReadOnly: POST "/admin/readonly" -> Json<WriteHeader>,
        Write, Admin, [], [];

    // Messages of workers.

    /// Registers a worker and its tasks with the leader.
    RegisterWorker: POST "/v1/workers/register" (Json<RegisterCall>) -> Json<Reply>,
        Write, Worker, [], [Forbidden, NotFound, Conflict];
    /// Sends a heartbeat of a worker to the leader, which may grant a lease.
    SendHeartbeat: POST "/v1/workers/heartbeat" (Json<HeartbeatCall>) -> Json<Reply>,
        Write, Worker, [CLUSTER], [NotFound, Conflict];
    /// Reports task states of a worker to the leader.
    SendReports: POST "/v1/workers/report" (Json<WorkerReports>) -> Json<Reply>,
        Write, Worker, [CLUSTER], [NotFound, Conflict];
    /// Registers the machine of a worker, and returns the roles that it should have.
    SyncMachine: POST "/v1/workers/machine" (Json<SyncRequest>) -> Json<SyncAnswer>,
        Write, Worker, [], [Forbidden, Conflict];
    /// Waits for newer assignments of a worker. A `conflict` error means that the worker must
    /// register again.
    PollAssignments: GET "/v1/workers/{id}/assignments" -> Json<AssignmentsAnswer>,
        Node, Worker, [WORKER, CLUSTER, EPOCH, INCARNATION, ASSIGNMENTS_VERSION, WAIT_MS],
        [Conflict, NoLeader, ShuttingDown];
    /// Waits until healthy tasks behind published ports change.
    PollEndpoints: GET "/v1/workers/{id}/endpoints" -> Json<EndpointsAnswer>,
        Node, Worker, [WORKER, CLUSTER, ENDPOINTS_INDEX, WAIT_MS],
        [Conflict, NoLeader, ShuttingDown];
} } }
