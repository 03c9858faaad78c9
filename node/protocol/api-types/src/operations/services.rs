//! Operations on services and what they use.

#[rustfmt::skip]
macro_rules! services_rows { ($($earlier:tt)*) => { collect_rows! { $($earlier)*
    // Services and tasks.

    /// Creates a service.
    CreateService: POST "/v1/services" (Json<Spec>) -> Created<ServiceWritten>,
        Write, Operate(Service) + Spec, [ETAG], [Conflict];
    /// Lists services with their status, by id.
    ListServices: GET "/v1/services" -> Json<ServicesAnswer>,
        Read, Read(Service), [LIMIT, CONTINUE, NAME_PREFIX, WITH_LABEL], [];
    /// Watches services. Streams server-sent events: `put` with a service and its status, `delete`,
    /// `progress` and `error`.
    WatchServices: GET "/v1/watch/services" -> Events,
        Stream, Read(Service),
        [AFTER_INDEX, LAST_EVENT_ID, NAME_PREFIX, WITH_LABEL, CONSISTENCY, MAX_AGE_MS],
        [Compacted, NotLeader, Timeout, TooStale];
    /// Dry run: shows which tasks a new or changed service would start and stop on each node.
    PlanService: POST "/v1/plan" (Json<Spec>) -> Json<PlanAnswer>,
        Read, Read(Service), [], [TooLarge, Conflict];
    /// Dry run: checks a list of writes, and returns the error of the first one that would fail.
    CheckChanges: POST "/v1/check" (Json<ChangesRequest>) -> Json<ReadHeader>,
        Read, Operate(Service) + SpecsOfChanges, [], [NotFound, TooLarge, Conflict, ReadOnly];
    /// Returns a service with its specification and status.
    ShowService: GET "/v1/services/{name}" -> Json<ServiceAnswer>,
        Read, Read(Service), [SERVICE, ETAG], [NotFound];
    /// Creates a service, or updates its specification. Starts a rollout if its tasks must be
    /// replaced.
    PutService: PUT "/v1/services/{name}" (Json<Spec>) -> Stored<ServiceWritten>,
        Write, Operate(Service) + Spec, [SERVICE, IF_MATCH, IF_NONE_MATCH, ETAG],
        [Conflict, PreconditionFailed];
    /// Removes a service and stops its tasks.
    RemoveService: DELETE "/v1/services/{name}" -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, IF_MATCH], [NotFound, PreconditionFailed];
    /// Sets the number of replicas of a replicated service.
    ScaleService: POST "/v1/services/{name}/scale" (Json<ScaleRequest>) -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, ETAG], [NotFound, Conflict];
    /// Pauses a running rollout.
    PauseService: POST "/v1/services/{name}/pause" -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, ETAG], [NotFound, Conflict];
    /// Continues a paused rollout.
    ContinueService: POST "/v1/services/{name}/continue" -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, ETAG], [NotFound, Conflict];
    /// Rolls a service back to its previous specification, or to an earlier one. It keeps its
    /// replica count, and any request limits that were set without a rollout.
    RollBackService: POST "/v1/services/{name}/rollback" -> Json<ServiceWritten>,
        Write, Operate(Service) + PreviousSpec, [SERVICE, TO_VERSION, ETAG],
        [NotFound, Conflict, PreconditionFailed];
    /// Moves replicas one at a time, within the service's update limits, until they are spread
    /// evenly.
    RebalanceService: POST "/v1/services/{name}/rebalance" -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, ETAG], [NotFound, Conflict];
    /// Performs a rolling restart of a service's tasks, or runs a job again.
    RestartService: POST "/v1/services/{name}/restart" -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, ETAG], [NotFound, Conflict, PreconditionFailed];
    /// Creates a one-off run: a service with one task, which has the image, variables and volumes
    /// of this one. Remove it to stop it. It is removed ten minutes after its end.
    RunService: POST "/v1/services/{name}/run" (Optional<RunOptions>) -> Json<ServiceWritten>,
        Write, Operate(Service) + Exec, [SERVICE], [NotFound, Conflict, PreconditionFailed];
    /// Explains why tasks of a service are pending, moved or failed.
    ExplainService: GET "/v1/services/{name}/explain" -> Json<ExplainAnswer>,
        Read, Read(Service), [SERVICE], [NotFound];
    /// Returns the connections to a service by worker and task, and its requests by service.
    ShowServiceTraffic: GET "/v1/services/{name}/traffic" -> Json<TrafficAnswer>,
        Read, Read(Service), [SERVICE], [NotFound];
    /// Sets a service's open circuit breakers to half-open and clears its ejections, on all
    /// workers.
    ResetServiceBreakers: POST "/v1/services/{name}/traffic/reset" -> Json<WriteHeader>,
        Write, Operate(Service), [SERVICE], [NotFound, Conflict];
    /// Sets the open circuit breakers of all services to half-open and clears their ejections.
    ResetBreakers: POST "/v1/traffic/reset" -> Json<WriteHeader>, Write, Operate, [], [];
    /// Returns the traffic between services, as counted by the proxies of all workers.
    ShowTraffic: GET "/v1/traffic" -> Json<CallsAnswer>,
        Read, Read, [], [];
    /// Sets the percentage of a service's requests that the proxies admit.
    AdmitCalls: PUT "/v1/services/{name}/admitted" (Json<AdmitRequest>) -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, ETAG], [NotFound, Conflict];
    /// Ramps the percentage of admitted requests up to 100, with a check at each step.
    ResumeCalls: POST "/v1/services/{name}/admitted/ramp" -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, ETAG], [NotFound, Conflict];
    /// Returns the degradation level and the feature switches.
    ShowSwitches: GET "/v1/switches" -> Json<SwitchesAnswer>,
        Read, Read, [], [];
    /// Watches the degradation level and the feature switches. Streams server-sent events: `put`
    /// with all of them, `progress` and `error`.
    WatchSwitches: GET "/v1/watch/switches" -> Events,
        Stream, Read, [CONSISTENCY, MAX_AGE_MS], [NotLeader, Timeout, TooStale];
    /// Sets the degradation level: proxies reject requests to services of lower classes.
    SetDegradation: PUT "/v1/switches/degradation" (Json<DegradationRequest>) -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Switches a feature or a category on or off.
    SetFeature: PUT "/v1/switches/features" (Json<FeatureRequest>) -> Json<WriteHeader>,
        Write, Operate, [], [Conflict];
    /// Lists the tasks of a service, including recently finished ones.
    ListServiceTasks: GET "/v1/services/{name}/tasks" -> Json<TasksAnswer>,
        Read, Read(Service), [SERVICE, LIMIT, CONTINUE, ON_NODE, IN_STATE], [NotFound];
    /// Lists tasks, including recently finished ones.
    ListTasks: GET "/v1/tasks" -> Json<TasksAnswer>,
        Read, Read(Service), [LIMIT, CONTINUE, OF_SERVICE, ON_NODE, IN_STATE], [NotFound];
    /// Watches tasks. Streams server-sent events: `put` with a task, `delete`, `progress` and
    /// `error`.
    WatchTasks: GET "/v1/watch/tasks" -> Events,
        Stream, Read(Service),
        [AFTER_INDEX, LAST_EVENT_ID, OF_SERVICE, ON_NODE, CONSISTENCY, MAX_AGE_MS],
        [NotFound, Compacted, NotLeader, Timeout, TooStale];
    /// Returns a task.
    ShowTask: GET "/v1/tasks/{id}" -> Json<TaskAnswer>,
        Read, Read(Service), [TASK], [NotFound];
    /// Returns a part of a task's output, read from its worker.
    ShowTaskLogs: GET "/v1/tasks/{id}/logs" -> Json<LogsAnswer>,
        Read, Read(Service), [TASK, STREAM, TAIL, SINCE_OFFSET, SINCE_MS_AGO, TIMESTAMPS], [NotFound, Unreachable];
    /// Lists the logs that workers keep of deleted tasks, by the names of their services.
    ListKeptLogs: GET "/v1/logs" -> Json<KeptLogsResponse>,
        Read, Read(Service), [NAME_PREFIX, OF_TASK], [];
    /// Returns a part of the log that a worker keeps of a deleted task.
    ShowKeptLog: GET "/v1/logs/{name}/{id}" -> Json<LogsAnswer>,
        Read, Read(Service), [NODE, TASK, STREAM, TAIL, SINCE_OFFSET, SINCE_MS_AGO, TIMESTAMPS],
        [NotFound, Conflict, Unreachable];
    /// Starts a command in a running task. It is killed if its output is not polled for 30 s.
    StartExec: POST "/v1/tasks/{id}/exec" (Json<ExecRequest>) -> Json<ExecStarted>,
        Write, Operate(Service) + Exec, [TASK], [NotFound, Conflict, Unreachable];
    /// Starts an exec session that connects to a port of a running container.
    StartConnection: POST "/v1/tasks/{id}/connect" (Json<ConnectRequest>) -> Json<ExecStarted>,
        Write, Operate(Service) + Exec, [TASK], [NotFound, Conflict, Unreachable];
    /// Starts an exec session that copies files out of a running container, or into it.
    StartCopy: POST "/v1/tasks/{id}/copy" (Json<CopyRequest>) -> Json<ExecStarted>,
        Write, Operate(Service) + Exec, [TASK], [NotFound, Conflict, Unreachable];
    /// Sends input to a command started with exec. The request is safe to retry.
    WriteExecInput: POST "/v1/tasks/{id}/exec/{exec}" (Json<ExecInput>) -> Json<ExecInputWritten>,
        Read, Operate(Service) + Exec, [TASK, EXEC], [NotFound, Conflict, Unreachable];
    /// Returns the next output of a command started with exec, and finally its exit code. Waits
    /// up to a second for output.
    ShowExec: GET "/v1/tasks/{id}/exec/{exec}" -> Json<ExecOutput>,
        Read, Operate(Service) + Exec, [TASK, EXEC, STDOUT_OFFSET, STDERR_OFFSET],
        [NotFound, Conflict, Unreachable];
    /// Returns the CPU time and memory of tasks, read from their workers.
    ShowUsage: GET "/v1/usage" -> Json<UsageAnswer>,
        Read, Read(Service), [OF_SERVICE, ON_NODE], [NotFound];
    /// Returns the resource usage of machines, and the last hour's history for a service or a node.
    /// Queries the workers.
    ShowNodesUsage: GET "/v1/usage/nodes" -> Json<NodesUsageAnswer>,
        Read, Read, [OF_SERVICE, ON_NODE], [NotFound];

    // Stacks. Each operation needs its role for all services of the stack.

    /// Submits a release of a stack, or creates the stack. The managers then change its services in
    /// dependency order, and return them to the previous release if one fails.
    ApplyStack: POST "/v1/stacks/{name}/releases" (Json<ApplyRequest>) -> Json<ReleaseSubmitted>,
        Write, Operate(Service) + SpecsOfRelease, [STACK], [NotFound, Conflict, PreconditionFailed];
    /// Lists the stacks that have a release, each with its newest one.
    ListStacks: GET "/v1/stacks" -> Json<StacksResponse>,
        Read, Read(Service), [LIMIT, CONTINUE], [];
    /// Returns the kept releases of a stack, and the progress of the newest one.
    ShowStack: GET "/v1/stacks/{name}" -> Json<StackResponse>,
        Read, Read(Service), [STACK], [NotFound];
    /// Returns a release with its services, and what it has changed.
    ShowRelease: GET "/v1/stacks/{name}/releases/{release}" -> Json<ReleaseResponse>,
        Read, Read(Service), [STACK, RELEASE], [NotFound];
    /// Submits a release with the services of an earlier one. It runs no job again.
    RollBackStack: POST "/v1/stacks/{name}/rollback" (Optional<RollbackRequest>)
        -> Json<ReleaseSubmitted>,
        Write, Operate(Service) + SpecsOfRelease, [STACK], [NotFound, Conflict, PreconditionFailed];
    /// Lists the restore points of a stack, which may have been removed. Reads the backup storage.
    ListPoints: GET "/v1/stacks/{name}/points" -> Json<PointsResponse>,
        Read, Read(Service), [STACK], [Conflict];
    /// Requests a restore point of a stack. The stack's record shows the result.
    TakePoint: POST "/v1/stacks/{name}/points" -> Json<WriteHeader>,
        Write, Operate(Service), [STACK, FULL], [NotFound, Conflict];
    /// Returns a stack and its data to a restore point, after a point of the present was taken.
    RestoreStack: POST "/v1/stacks/{name}/restore" (Json<StackRestoreRequest>)
        -> Json<RestoreSubmitted>,
        Write, Operate(Service) + SpecsOfRelease, [STACK], [NotFound, Conflict, PreconditionFailed];
    /// Ends the restore in progress. If it has written data, its tasks stay stopped.
    AbortRestore: DELETE "/v1/stacks/{name}/restore" -> Json<WriteHeader>,
        Write, Operate(Service), [STACK], [NotFound, Conflict];
    /// Stops, starts or restarts the services of a stack. It runs no job again.
    ControlStack: POST "/v1/stacks/{name}/control" (Json<StackActionRequest>) -> Json<WriteHeader>,
        Write, Operate(Service), [STACK], [NotFound, Conflict];
    /// Returns what a stack holds of the cluster's limits and disks, and its quotas.
    ShowStackUsage: GET "/v1/stacks/{name}/usage" -> Json<crate::stacks::UsageResponse>,
        Read, Read(Service), [STACK], [];
    /// Removes the services and the releases of a stack. Its volumes are kept.
    RemoveStack: DELETE "/v1/stacks/{name}" -> Json<WriteHeader>,
        Write, Operate(Service), [STACK], [NotFound, Conflict];
    /// Sets or removes quotas of a stack, which need not exist yet.
    SetStackQuotas: POST "/v1/stack-quotas/{name}" (Json<crate::stacks::StackQuotasRequest>)
        -> Json<WriteHeader>,
        Write, Admin, [STACK], [Conflict];

    // Nodes, volumes, secrets, tokens and events.

    /// Lists nodes: managers, then workers.
    ListNodes: GET "/v1/nodes" -> Json<NodesAnswer>,
        Read, Read, [LIMIT, CONTINUE, OF_ROLE, NAME_PREFIX, WITH_LABEL], [];
    /// Returns a node and its tasks: the worker with this name, or else the manager.
    ShowNode: GET "/v1/nodes/{name}" -> Json<NodeAnswer>,
        Read, Read, [NODE], [NotFound];
    /// Lists a worker's tasks as reported by the worker itself. After a restore, the cluster may
    /// not know about them.
    ListWorkerTasks: GET "/v1/nodes/{name}/worker-tasks" -> Json<WorkerTasksAnswer>,
        Read, Read, [NODE], [NotFound, Conflict, Unreachable];
    /// Returns a worker's metrics in the Prometheus text format. It needs no quorum.
    ShowWorkerMetrics: GET "/v1/nodes/{name}/metrics" -> Metrics,
        Node, Read, [NODE], [NotFound, Conflict, Unreachable];
    /// Removes a worker that is down or has no tasks.
    RemoveNode: DELETE "/v1/nodes/{name}" -> Json<WriteHeader>,
        Write, Admin + ForcedRemoval, [NODE, FORCE], [NotFound, Conflict];
    /// Moves all tasks away from a worker and assigns it no new ones.
    DrainNode: POST "/v1/nodes/{name}/drain" -> Json<WriteHeader>,
        Write, Admin, [NODE], [NotFound, Conflict];
    /// Lets a drained worker receive tasks again.
    ActivateNode: POST "/v1/nodes/{name}/activate" -> Json<WriteHeader>,
        Write, Admin, [NODE], [NotFound, Conflict];
    /// Restarts a worker with the binary that is installed on its machine. Its tasks keep running,
    /// except those with a lease.
    RestartWorker: POST "/v1/nodes/{name}/restart" -> Json<RestartAnswer>,
        Write, Admin, [NODE], [NotFound, Conflict, Unreachable];
    /// Sets and removes labels of a worker. Labels that are not in the request stay unchanged.
    LabelNode: PUT "/v1/nodes/{name}/labels" (Json<LabelsRequest>) -> Json<WriteHeader>,
        Write, Admin, [NODE], [NotFound, Conflict];
    /// Starts promoting a machine to a manager. Its nodes show the progress.
    PromoteMachine: POST "/v1/machines/{name}/promote" -> Json<WriteHeader>,
        Write, Admin + AllPermissions, [NODE], [NotFound, Conflict];
    /// Starts removing the manager from a machine. Its worker keeps running.
    DemoteMachine: POST "/v1/machines/{name}/demote" -> Json<WriteHeader>,
        Write, Admin + Tokens, [NODE, LOSE_RECORDS], [NotFound, Conflict];
    /// Starts removing a machine's worker and manager. Removing a manager requires the `tokens`
    /// permission.
    RemoveMachine: DELETE "/v1/machines/{name}" -> Json<WriteHeader>,
        Write, Admin + ForcedRemoval, [NODE, FORCE, LOSE_RECORDS], [NotFound, Conflict];
    /// Adds a floating IP. The machines then check it: the list shows whether it has come up.
    AddFloatingIp: PUT "/v1/floating-ips/{address}" (Json<FloatingIpRequest>) -> Json<WriteHeader>,
        Write, Admin, [FLOATING_IP], [Conflict];
    /// Lists all floating IPs with their holders.
    ListFloatingIps: GET "/v1/floating-ips" -> Json<FloatingIpList>, Read, Read, [], [];
    /// Removes a floating IP. Its holder releases it.
    RemoveFloatingIp: DELETE "/v1/floating-ips/{address}" -> Json<WriteHeader>,
        Write, Admin, [FLOATING_IP], [NotFound, Conflict];
    /// Returns the images that workers have stored, read from the workers.
    ShowImages: GET "/v1/images" -> Json<ImagesAnswer>,
        Read, Read, [ON_NODE], [NotFound, Conflict];
    /// Returns the platforms to build an image for. The digest in `image` is ignored.
    ShowPlatforms: POST "/v1/images/platforms" (Json<PlatformsRequest>) -> Json<PlatformsAnswer>,
        Read, Operate(Service), [IMAGE], [TooLarge, Conflict];
    /// Uploads an image to several workers. Repeat the request until the upload is complete.
    PushImage: POST "/v1/images/uploads" (Json<PushRequest>) -> Json<PushAnswer>,
        Read, Operate(Service), [IMAGE], [TooLarge, Conflict];
    /// Uploads a chunk of a missing layer, at most 1 MiB. The request is safe to retry.
    WriteImageLayer: PUT "/v1/images/layers" (Raw) -> Json<ArchiveWritten>,
        Read, Operate(Service), [IMAGE, LAYER, ON_NODE, FROM_OFFSET, LAST_PART],
        [TooLarge, NotFound, Conflict, Unreachable];
    /// Returns a chunk of an uploaded image's uncompressed layer, or of its configuration.
    ReadImage: GET "/v1/images/layers" -> Json<ImagePart>,
        Read, Operate(Service), [IMAGE, LAYER, FROM_OFFSET], [NotFound, Conflict, Unreachable];
    /// Deletes the images that no task, rollback or failover needs. The request is safe to retry.
    PruneImages: POST "/v1/images/prune" -> Json<PruneAnswer>,
        Read, Admin, [ON_NODE], [NotFound, Conflict];
    /// Creates a volume on a given node, or on the node of its first task.
    CreateVolume: POST "/v1/volumes" (Json<VolumeRequest>) -> Created<WriteHeader>,
        Write, Operate(Volume), [], [NotFound, Conflict];
    /// Lists volumes, by name.
    ListVolumes: GET "/v1/volumes" -> Json<VolumesAnswer>,
        Read, Read(Volume), [LIMIT, CONTINUE, NAME_PREFIX, ON_NODE], [];
    /// Returns a volume, its node, and the services and tasks that use it.
    ShowVolume: GET "/v1/volumes/{name}" -> Json<VolumeAnswer>,
        Read, Read(Volume), [VOLUME], [NotFound];
    /// Starts moving a volume, and those that must stay with it. Their tasks stop during the move.
    MoveVolume: POST "/v1/volumes/{name}/move" (Json<MoveRequest>) -> Json<MoveStarted>,
        Write, Operate(Volume), [VOLUME], [NotFound, Conflict];
    /// Starts converting a volume to a replicated or a local one. Its tasks stop during the copy.
    ConvertVolume: POST "/v1/volumes/{name}/convert" (Json<ConvertVolumeRequest>)
        -> Json<WriteHeader>, Write, Operate(Volume), [VOLUME], [NotFound, Conflict];
    /// Recovers a volume from its last replica, after the others were removed or wiped.
    PromoteVolume: POST "/v1/volumes/{name}/promote" (Json<PromoteVolumeRequest>)
        -> Json<WriteHeader>, Write, Operate(Volume) + Consumers, [VOLUME], [NotFound, Conflict];
    /// Stops the tasks of a replicated volume, and starts to repair its file system in place. A
    /// repair can delete corrupt files, so take a restore point or an export first.
    CheckVolume: POST "/v1/volumes/{name}/check" -> Json<WriteHeader>,
        Write, Operate(Volume) + Consumers, [VOLUME], [NotFound, Conflict];
    /// Starts a crash-consistent export of a volume as a tar archive.
    StartExport: POST "/v1/volumes/{name}/exports" -> Json<ArchiveStarted>,
        Read, Operate(Volume), [VOLUME, WITH_EXPORT, MAX_PAUSE_MS, DUMP],
        [NotFound, Conflict, Unreachable];
    /// Returns the next chunk of an export, or repeats the previous one.
    ReadExport: GET "/v1/volumes/{name}/exports/{id}" -> Json<ArchivePart>,
        Read, Operate(Volume), [VOLUME, ARCHIVE, FROM_OFFSET], [NotFound, Conflict, Unreachable];
    /// Reads an export incrementally, for a backup. The bodies are protobuf messages that may
    /// change between releases. The request is safe to retry.
    ReadSegments: POST "/v1/volumes/{name}/exports/{id}/segments" (Raw) -> Raw,
        Read, Operate(Volume), [VOLUME, ARCHIVE], [NotFound, Conflict, Unreachable];
    /// Returns the files with which a directory of a project has seeded a volume.
    ShowSeed: GET "/v1/volumes/{name}/seed" -> Json<SeedResponse>,
        Read, Operate(Volume), [VOLUME], [NotFound];
    /// Starts importing a tar archive or an image, which replaces or creates a volume's files.
    StartImport: POST "/v1/volumes/{name}/imports" (Json<ImportRequest>) -> Json<ArchiveStarted>,
        Write, Operate(Volume) + Consumers, [VOLUME], [NotFound, Conflict];
    /// Uploads the next chunk of an import, at most 1 MiB. The request is safe to retry.
    WriteImport: PUT "/v1/volumes/{name}/imports/{id}" (Raw) -> Json<ArchiveWritten>,
        Read, Operate(Volume) + Consumers, [VOLUME, ARCHIVE, FROM_OFFSET, LAST_PART],
        [TooLarge, NotFound, Conflict, Unreachable];
    /// Cancels a move or an import. The volume is left unchanged.
    CancelTransfer: POST "/v1/volumes/{name}/transfers/{id}/cancel" -> Json<WriteHeader>,
        Write, Operate(Volume), [VOLUME, ARCHIVE], [NotFound, Conflict];
    /// Removes an unused volume. Its node deletes the files as soon as it is ready.
    RemoveVolume: DELETE "/v1/volumes/{name}" -> Json<WriteHeader>,
        Write, Operate(Volume), [VOLUME], [NotFound, Conflict];
    /// Creates a secret. Its value is encrypted and never returned.
    CreateSecret: POST "/v1/secrets" (Json<SecretRequest>) -> Created<SecretWritten>,
        Write, Operate(Secret) + Consumers, [], [Conflict];
    /// Lists secrets by name, without their values.
    ListSecrets: GET "/v1/secrets" -> Json<SecretsAnswer>,
        Read, Read(Secret), [LIMIT, CONTINUE, NAME_PREFIX], [];
    /// Returns a secret's version, length and users, but never its value.
    ShowSecret: GET "/v1/secrets/{name}" -> Json<SecretAnswer>,
        Read, Read(Secret), [SECRET], [NotFound];
    /// Sets a new value for a secret. Only tasks assigned afterwards receive it.
    UpdateSecret: PUT "/v1/secrets/{name}" (Json<SecretValue>) -> Json<SecretWritten>,
        Write, Operate(Secret) + Consumers, [SECRET], [NotFound, Conflict];
    /// Checks whether a secret has the given value.
    CompareSecret: POST "/v1/secrets/{name}/compare" (Json<SecretValue>) -> Json<SecretCompared>,
        Read, Operate(Secret) + SecretValue, [SECRET], [NotFound];
    /// Removes a secret that no service uses.
    RemoveSecret: DELETE "/v1/secrets/{name}" -> Json<WriteHeader>,
        Write, Operate(Secret), [SECRET], [NotFound, Conflict];
    /// Creates a join token for workers or managers. Only this response contains the token itself.
    CreateToken: POST "/v1/tokens" (Optional<TokenRequest>) -> Created<TokenCreated>,
        Write, Admin + TokenOfBody, [], [Conflict];
    /// Lists tokens by id, without the tokens themselves.
    ListTokens: GET "/v1/tokens" -> Json<TokensAnswer>,
        Read, Admin, [LIMIT, CONTINUE], [];
    /// Revokes a token. Nodes that joined with it stay in the cluster.
    RevokeToken: DELETE "/v1/tokens/{id}" -> Json<WriteHeader>,
        Write, Admin + Tokens, [TOKEN], [NotFound];
    /// Returns whether requests need permissions.
    ShowAuth: GET "/v1/auth" -> Json<AuthAnswer>,
        Read, Read, [], [];
    /// Sets whether requests need permissions. Unauthorized requests are logged if the mode is
    /// `warn`, and rejected if it is `required`.
    SetAuth: PUT "/v1/auth" (Json<AuthRequest>) -> Json<WriteHeader>,
        Write, Admin + AllPermissions, [], [Conflict];
    /// Rotates the CA and the key that encrypts secrets, without downtime. Nodes get new
    /// certificates within minutes.
    RotateKeys: POST "/v1/auth/rotate" (Optional<KeysRequest>) -> Json<WriteHeader>,
        Write, Admin + AllPermissions, [], [Conflict];
    /// Returns a short-lived JSON Web Token with the permissions of the caller's API key. Any API
    /// key may request one.
    IssueSignedToken: POST "/v1/auth/token" (Optional<SignedTokenRequest>) -> Json<SignedTokenIssued>,
        Node, Read, [], [Conflict, Timeout, TooStale, ReadOnly, ShuttingDown, Poisoned];
    /// Returns a client certificate with the permissions of the caller's API key. Any API key may
    /// request one.
    IssueCertificate: POST "/v1/auth/certificate" (Json<CertificateRequest>) -> Json<CertificateIssued>,
        Node, Read, [], [Conflict, Timeout, TooStale, ReadOnly, ShuttingDown, Poisoned];
    /// Creates an API key. Only this response contains the key itself.
    CreateApiKey: POST "/v1/api-keys" (Json<ApiKeyRequest>) -> Created<ApiKeyCreated>,
        Write, Admin + Tokens, [], [Conflict];
    /// Lists API keys by id, without the keys themselves.
    ListApiKeys: GET "/v1/api-keys" -> Json<ApiKeysAnswer>,
        Read, Admin, [LIMIT, CONTINUE], [];
    /// Rotates the secret of an API key. Only this response contains the key itself.
    RotateApiKey: POST "/v1/api-keys/{id}/rotate" (Optional<RotateRequest>) -> Json<ApiKeyCreated>,
        Write, Admin + Tokens, [API_KEY], [NotFound, Conflict];
    /// Revokes an API key.
    RevokeApiKey: DELETE "/v1/api-keys/{id}" -> Json<WriteHeader>,
        Write, Admin + Tokens, [API_KEY], [NotFound, Conflict];
    /// Lists the newest events, or the next ones after a log entry, oldest first.
    ListEvents: GET "/v1/events" -> Json<EventsAnswer>,
        Read, Read(Service), [AFTER_EVENT, OF_SERVICE, ON_NODE, OF_TASK, EVENTS_LIMIT], [NotFound];
    /// Streams events as server-sent events, each named by its kind. Also sends `gap`, `progress`
    /// and `error` events.
    FollowEvents: GET "/v1/events/follow" -> Events,
        Stream, Read(Service), [AFTER_EVENT, OF_SERVICE, ON_NODE, OF_TASK, LAST_EVENT_ID],
        [NotFound];
    /// Lists the newest entries of the audit log, or the next ones after a log entry, oldest first.
    ListAudit: GET "/v1/audit" -> Json<EventsAnswer>,
        Read, Admin, [AFTER_EVENT, OF_SERVICE, ON_NODE, EVENTS_LIMIT], [];
    /// Streams the audit log, in the same format as `/v1/events/follow`.
    FollowAudit: GET "/v1/audit/follow" -> Events,
        Stream, Admin, [AFTER_EVENT, OF_SERVICE, ON_NODE, LAST_EVENT_ID], [];
} } }
