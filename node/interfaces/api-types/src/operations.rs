//! The list of operations of the HTTP API.
//!
//! Everything that knows a method, a path or a type takes it from here: the router, the parameter
//! check and the OpenAPI document of the server, the client, the CLI, and the simulator.
//!
//! A row has the form
//!
//! ```text
//! /// Summary for the documentation.
//! Name: METHOD "path" (request) -> response,
//!     class, role, [own parameters], [own errors];
//! ```
//!
//! [`Class`] adds the parameters and errors that all operations of a kind share. The server's
//! handler of each operation is in `api/src/server/handlers.rs`.
//!
//! `Read(Service)` means that the role is needed only for the services in the request: those that a
//! parameter names (`SERVICE`, `NAME_PREFIX`, ...), or the field `name` of the body. Without a kind
//! it is needed for the whole cluster. `Admin + Tokens` also needs an [`ExtraRight`].

use crate::access::*;
use crate::backup::*;
use crate::brokers::{BrokersAnswer, RebalanceAnswer, RebalanceRequest};
use crate::changes::ChangesRequest;
use crate::cluster::*;
use crate::diagnostics::{ManagerLogAnswer, ProfileAnswer};
use crate::events::EventsAnswer;
use crate::exec::{ExecInput, ExecInputWritten, ExecOutput, ExecRequest, ExecStarted};
use crate::explain::{ExplainAnswer, PlanAnswer};
use crate::header::{ReadHeader, WriteHeader};
use crate::images::{ImagesAnswer, PruneAnswer};
use crate::kv::*;
use crate::logs::LogsAnswer;
use crate::machines::{SyncAnswer, SyncRequest};
use crate::nodes::{LabelsRequest, NodeAnswer, NodesAnswer, WorkerTasksAnswer};
use crate::operation::{
    Class, Created, Events, ExtraRight, Json, JsonOrBytes, Metrics, Operation, Optional, Pprof,
    Raw, Request, Response, Role, Route, Stored,
};
use crate::params::*;
use crate::quotas::{QuotaRequest, QuotasAnswer};
use crate::repair::*;
use crate::secrets::*;
use crate::services::{
    ScaleRequest, ServiceAnswer, ServiceWritten, ServicesAnswer, TaskAnswer, TasksAnswer,
};
use crate::site::*;
use crate::site_topics as followed;
use crate::streams::*;
use crate::switches::{AdmitRequest, DegradationRequest, FeatureRequest, SwitchesAnswer};
use crate::tokens::{TokenCreated, TokenRequest, TokensAnswer};
use crate::traffic::{CallsAnswer, TrafficAnswer};
use crate::txn::{TxnAnswer, TxnRequest};
use crate::upgrade::{RestartAnswer, UpgradeAnswer, UpgradeRequest};
use crate::usage::UsageAnswer;
use crate::volumes::*;
use crate::webhooks::{WebhookRequest, WebhookTested, WebhooksAnswer};
use crate::what_if::{RisksAnswer, WhatIfAnswer, WhatIfRequest};
use base::error::Code;
use http::Method;
use identity::rights::Kind;
use service::Spec;
use worker_protocol::report::WorkerReports;
use worker_protocol::{AssignmentsAnswer, EndpointsAnswer, HeartbeatCall, RegisterCall, Reply};

#[macro_use]
mod macros;

impl Id {
    pub fn route(self) -> &'static Route {
        &ROUTES[self as usize]
    }
}

operations! {
    // Keys.

    /// Writes a key. The request body is the value.
    PutKey: PUT "/v1/kv/{*key}" (Raw) -> Stored<PutAnswer>,
        SessionWrite, Operate(Key), [KEY, IF_VERSION, IF_MOD_REVISION, IF_ABSENT, LEASE, PREV],
        [PreconditionFailed, LeaseNotFound];
    /// Reads a key.
    GetKey: GET "/v1/kv/{*key}" -> JsonOrBytes<GetAnswer>,
        Read, Read(Key), [KEY, REVISION], [TooLarge, NotFound, Compacted, FutureRevision];
    /// Deletes a key. It is no error if the key does not exist.
    DeleteKey: DELETE "/v1/kv/{*key}" -> Json<DeleteAnswer>,
        SessionWrite, Operate(Key), [KEY, IF_VERSION, IF_MOD_REVISION, IF_ABSENT, PREV],
        [PreconditionFailed];
    /// Reads a range of keys, in pages.
    GetRange: GET "/v1/kv" -> Json<RangeAnswer>,
        Read, Read(Key),
        [PREFIX, START, END, RANGE_LIMIT, AFTER_KEY, KEYS_ONLY, COUNT_ONLY, REVISION],
        [TooLarge, Compacted, FutureRevision];
    /// Deletes a range of keys at one revision.
    DeleteRange: DELETE "/v1/kv" -> Json<DeleteAnswer>,
        SessionWrite, Operate(Key), [PREFIX, START, END, DELETE_LIMIT, PREV], [];
    /// Runs a transaction: evaluates comparisons, then applies one of two lists of operations at
    /// one revision.
    Transact: POST "/v1/txn" (Json<TxnRequest>) -> Json<TxnAnswer>,
        SessionWrite, Operate, [], [LeaseNotFound];
    /// Compacts the history up to and including a revision.
    Compact: POST "/v1/compact" (Json<CompactRequest>) -> Json<WriteHeader>,
        SessionWrite, Admin, [], [Compacted, FutureRevision];
    /// Starts an import from etcd into a cluster without keys. Until it ends, no key is written.
    StartKeyImport: POST "/v1/import" -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Stages or installs imported keys. A request for neither does some of the work that the start
    /// or the installation has left, and fails with `precondition_failed` while there is any.
    ContinueKeyImport: PUT "/v1/import" (Json<crate::kv::KeyImportRequest>) -> Json<WriteHeader>,
        IdempotentWrite, Admin, [], [Conflict, PreconditionFailed];
    /// Gives up an import that is not installed yet.
    CancelKeyImport: DELETE "/v1/import" -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Watches keys. Streams server-sent events: `put`, `delete`, `progress`, `compacted` and
    /// `error`.
    WatchKeys: GET "/v1/watch" -> Events,
        Stream, Read(Key), [WATCHED_KEY, PREFIX, START, END, FROM, LAST_EVENT_ID], [Compacted];
    /// Grants a lease.
    GrantLease: POST "/v1/leases" (Json<LeaseRequest>) -> Created<LeaseAnswer>,
        SessionWrite, Operate, [], [];
    /// Renews a lease.
    KeepLease: POST "/v1/leases/{id}/keepalive" -> Json<LeaseAnswer>,
        IdempotentWrite, Operate, [LEASE_ID], [LeaseNotFound];
    /// Revokes a lease and deletes its keys.
    RevokeLease: DELETE "/v1/leases/{id}" -> Json<WriteHeader>,
        SessionWrite, Operate, [LEASE_ID], [LeaseNotFound];
    /// Opens a client session. Within a session, a repeated write is applied only once. The cluster
    /// closes sessions that are not used.
    OpenSession: POST "/v1/sessions" -> Created<SessionAnswer>,
        IdempotentWrite, Operate, [], [];
    /// Closes a client session.
    CloseSession: DELETE "/v1/sessions/{id}" -> Json<WriteHeader>,
        Write, Operate, [SESSION_ID], [SessionUnknown];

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
    /// Dry run: fails as the first of these writes would that the cluster refuses.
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
    /// replicas, and limits for calls that were set without a rollout.
    RollBackService: POST "/v1/services/{name}/rollback" -> Json<ServiceWritten>,
        Write, Operate(Service) + PreviousSpec, [SERVICE, TO_VERSION, ETAG],
        [NotFound, Conflict, PreconditionFailed];
    /// Moves replicas one at a time, within the service's update limits, until they are spread
    /// evenly.
    RebalanceService: POST "/v1/services/{name}/rebalance" -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, ETAG], [NotFound, Conflict];
    /// Replaces all tasks of a service step by step, as a rollout does. Runs a job again.
    RestartService: POST "/v1/services/{name}/restart" -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, ETAG], [NotFound, Conflict, PreconditionFailed];
    /// Explains why tasks of a service are pending, moved or failed.
    ExplainService: GET "/v1/services/{name}/explain" -> Json<ExplainAnswer>,
        Read, Read(Service), [SERVICE], [NotFound];
    /// Returns the connections to a service by worker and task, and its calls by service.
    ShowServiceTraffic: GET "/v1/services/{name}/traffic" -> Json<TrafficAnswer>,
        Read, Read(Service), [SERVICE], [NotFound];
    /// Makes the open breakers of a service half-open, and ends its ejections, on all workers.
    ResetServiceBreakers: POST "/v1/services/{name}/traffic/reset" -> Json<WriteHeader>,
        Write, Operate(Service), [SERVICE], [NotFound, Conflict];
    /// Makes the open breakers of all services half-open, and ends their ejections.
    ResetBreakers: POST "/v1/traffic/reset" -> Json<WriteHeader>, Write, Operate, [], [];
    /// Returns which service calls which, as the proxies of all workers have counted it.
    ShowTraffic: GET "/v1/traffic" -> Json<CallsAnswer>,
        Read, Read, [], [];
    /// Sets the share of a service's calls that the proxies let in.
    AdmitCalls: PUT "/v1/services/{name}/admitted" (Json<AdmitRequest>) -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, ETAG], [NotFound, Conflict];
    /// Raises that share to 100 percent in checked steps.
    ResumeCalls: POST "/v1/services/{name}/admitted/ramp" -> Json<ServiceWritten>,
        Write, Operate(Service), [SERVICE, ETAG], [NotFound, Conflict];
    /// Returns the degradation level and the feature switches.
    ShowSwitches: GET "/v1/switches" -> Json<SwitchesAnswer>,
        Read, Read, [], [];
    /// Watches them. Streams server-sent events: `put` with all of them, `progress` and `error`.
    WatchSwitches: GET "/v1/watch/switches" -> Events,
        Stream, Read, [CONSISTENCY, MAX_AGE_MS], [NotLeader, Timeout, TooStale];
    /// Sets the degradation level: proxies refuse calls to services of lower classes.
    SetDegradation: PUT "/v1/switches/degradation" (Json<DegradationRequest>) -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Switches a feature or a category on or off.
    SetFeature: PUT "/v1/switches/features" (Json<FeatureRequest>) -> Json<WriteHeader>,
        Write, Operate, [], [Conflict];
    /// Lists the tasks of a service, including recently ended ones.
    ListServiceTasks: GET "/v1/services/{name}/tasks" -> Json<TasksAnswer>,
        Read, Read(Service), [SERVICE, LIMIT, CONTINUE, ON_NODE, IN_STATE], [NotFound];
    /// Lists tasks, including recently ended ones.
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
    /// Starts a program in a running task. It is killed if nobody asks for its output for 30 s.
    StartExec: POST "/v1/tasks/{id}/exec" (Json<ExecRequest>) -> Json<ExecStarted>,
        Write, Operate(Service) + Exec, [TASK], [NotFound, Conflict, Unreachable];
    /// Passes input to such a program. Repeating the request is harmless.
    WriteExecInput: POST "/v1/tasks/{id}/exec/{exec}" (Json<ExecInput>) -> Json<ExecInputWritten>,
        Read, Operate(Service) + Exec, [TASK, EXEC], [NotFound, Conflict, Unreachable];
    /// Returns the next output of such a program, and finally its exit code.
    ShowExec: GET "/v1/tasks/{id}/exec/{exec}" -> Json<ExecOutput>,
        Read, Operate(Service) + Exec, [TASK, EXEC, STDOUT_OFFSET, STDERR_OFFSET],
        [NotFound, Conflict, Unreachable];
    /// Returns the processor time and memory of tasks, read from their workers.
    ShowUsage: GET "/v1/usage" -> Json<UsageAnswer>,
        Read, Read(Service), [OF_SERVICE, ON_NODE], [NotFound];

    // Nodes, volumes, secrets, tokens and events.

    /// Lists nodes: managers, then workers.
    ListNodes: GET "/v1/nodes" -> Json<NodesAnswer>,
        Read, Read, [LIMIT, CONTINUE, OF_ROLE, NAME_PREFIX, WITH_LABEL], [];
    /// Returns a node and its tasks: the worker with this name, or else the manager.
    ShowNode: GET "/v1/nodes/{name}" -> Json<NodeAnswer>,
        Read, Read, [NODE], [NotFound];
    /// Lists the tasks that a worker has, as the worker reports them itself. After a restore the
    /// cluster may not know them.
    ListWorkerTasks: GET "/v1/nodes/{name}/worker-tasks" -> Json<WorkerTasksAnswer>,
        Read, Read, [NODE], [NotFound, Conflict, Unreachable];
    /// Removes a worker that is down or has no tasks.
    RemoveNode: DELETE "/v1/nodes/{name}" -> Json<WriteHeader>,
        Write, Admin + ForcedRemoval, [NODE, FORCE], [NotFound, Conflict];
    /// Moves all tasks away from a worker and assigns it no new ones.
    DrainNode: POST "/v1/nodes/{name}/drain" -> Json<WriteHeader>,
        Write, Admin, [NODE], [NotFound, Conflict];
    /// Lets a drained worker receive tasks again.
    ActivateNode: POST "/v1/nodes/{name}/activate" -> Json<WriteHeader>,
        Write, Admin, [NODE], [NotFound, Conflict];
    /// Restarts a worker with the program that is installed on its machine. Its tasks keep running,
    /// except those with a lease.
    RestartWorker: POST "/v1/nodes/{name}/restart" -> Json<RestartAnswer>,
        Write, Admin, [NODE], [NotFound, Conflict, Unreachable];
    /// Sets and removes labels of a worker. Labels that are not in the request stay unchanged.
    LabelNode: PUT "/v1/nodes/{name}/labels" (Json<LabelsRequest>) -> Json<WriteHeader>,
        Write, Admin, [NODE], [NotFound, Conflict];
    /// Starts to make a machine a manager. Its nodes show the progress.
    PromoteMachine: POST "/v1/machines/{name}/promote" -> Json<WriteHeader>,
        Write, Admin + AllRights, [NODE], [NotFound, Conflict];
    /// Starts to remove the manager of a machine. Its worker stays.
    DemoteMachine: POST "/v1/machines/{name}/demote" -> Json<WriteHeader>,
        Write, Admin + Tokens, [NODE, LOSE_RECORDS], [NotFound, Conflict];
    /// Starts to remove a machine: its worker, and its manager, which needs the right `tokens`.
    RemoveMachine: DELETE "/v1/machines/{name}" -> Json<WriteHeader>,
        Write, Admin + ForcedRemoval, [NODE, FORCE, LOSE_RECORDS], [NotFound, Conflict];
    /// Returns the images that workers have stored, read from the workers.
    ShowImages: GET "/v1/images" -> Json<ImagesAnswer>,
        Read, Read, [ON_NODE], [NotFound, Conflict];
    /// Deletes the images that no task, rollback or failover needs. Repeating it is harmless.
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
    /// Begins to move a volume, and those joined with it. Their tasks stop meanwhile.
    MoveVolume: POST "/v1/volumes/{name}/move" (Json<MoveRequest>) -> Json<MoveStarted>,
        Write, Operate(Volume), [VOLUME], [NotFound, Conflict];
    /// Begins a crash-consistent export of a volume as a tar archive.
    StartExport: POST "/v1/volumes/{name}/exports" -> Json<ArchiveStarted>,
        Read, Operate(Volume), [VOLUME, WITH_EXPORT, MAX_PAUSE_MS, DUMP],
        [NotFound, Conflict, Unreachable];
    /// Returns the next part of that archive, or the last one again.
    ReadExport: GET "/v1/volumes/{name}/exports/{id}" -> Json<ArchivePart>,
        Read, Operate(Volume), [VOLUME, ARCHIVE, FROM_OFFSET], [NotFound, Conflict, Unreachable];
    /// Begins to replace the files of a volume by those of a tar archive, or to create it.
    StartImport: POST "/v1/volumes/{name}/imports" (Json<ImportRequest>) -> Json<ArchiveStarted>,
        Write, Operate(Volume), [VOLUME], [NotFound, Conflict];
    /// Sends the next part of that archive, at most 1 MiB. Repeating the request is harmless.
    WriteImport: PUT "/v1/volumes/{name}/imports/{id}" (Raw) -> Json<ArchiveWritten>,
        Read, Operate(Volume), [VOLUME, ARCHIVE, FROM_OFFSET, LAST_PART],
        [TooLarge, NotFound, Conflict, Unreachable];
    /// Gives a move or an import up. The volume stays as it was.
    CancelTransfer: POST "/v1/volumes/{name}/transfers/{id}/cancel" -> Json<WriteHeader>,
        Write, Operate(Volume), [VOLUME, ARCHIVE], [NotFound, Conflict];
    /// Removes an unused volume. Its node deletes the files as soon as it is ready.
    RemoveVolume: DELETE "/v1/volumes/{name}" -> Json<WriteHeader>,
        Write, Operate(Volume), [VOLUME], [NotFound, Conflict];
    /// Creates a secret. Its value is encrypted and never returned.
    CreateSecret: POST "/v1/secrets" (Json<SecretRequest>) -> Created<SecretWritten>,
        Write, Operate(Secret), [], [Conflict];
    /// Lists secrets by name, without their values.
    ListSecrets: GET "/v1/secrets" -> Json<SecretsAnswer>,
        Read, Read(Secret), [LIMIT, CONTINUE, NAME_PREFIX], [];
    /// Returns a secret's version, length and users, but never its value.
    ShowSecret: GET "/v1/secrets/{name}" -> Json<SecretAnswer>,
        Read, Read(Secret), [SECRET], [NotFound];
    /// Sets a new value for a secret. Only tasks assigned afterwards receive it.
    UpdateSecret: PUT "/v1/secrets/{name}" (Json<SecretValue>) -> Json<SecretWritten>,
        Write, Operate(Secret), [SECRET], [NotFound, Conflict];
    /// Tells whether a secret has this value.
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
    /// Returns whether requests need rights.
    ShowAuth: GET "/v1/auth" -> Json<AuthAnswer>,
        Read, Read, [], [];
    /// Sets whether requests need rights. Requests without them are logged if the mode is `warn`,
    /// and refused if it is `required`.
    SetAuth: PUT "/v1/auth" (Json<AuthRequest>) -> Json<WriteHeader>,
        Write, Admin + AllRights, [], [Conflict];
    /// Replaces the key that encrypts secrets, and the certificate authority. Nothing stops
    /// meanwhile. Nodes get new certificates within minutes.
    RotateKeys: POST "/v1/auth/rotate" (Optional<KeysRequest>) -> Json<WriteHeader>,
        Write, Admin + AllRights, [], [Conflict];
    /// Returns a short-lived JSON Web Token with the rights of the caller's API key. Every API key
    /// may do this.
    IssueSignedToken: POST "/v1/auth/token" (Optional<SignedTokenRequest>) -> Json<SignedTokenIssued>,
        Node, Read, [], [Conflict, Timeout, TooStale, ReadOnly, ShuttingDown, Poisoned];
    /// Returns a client certificate with the rights of the caller's API key. Every API key may do
    /// this.
    IssueCertificate: POST "/v1/auth/certificate" (Json<CertificateRequest>) -> Json<CertificateIssued>,
        Node, Read, [], [Conflict, Timeout, TooStale, ReadOnly, ShuttingDown, Poisoned];
    /// Creates an API key. Only this response contains the key itself.
    CreateApiKey: POST "/v1/api-keys" (Json<ApiKeyRequest>) -> Created<ApiKeyCreated>,
        Write, Admin + Tokens, [], [Conflict];
    /// Lists API keys by id, without the keys themselves.
    ListApiKeys: GET "/v1/api-keys" -> Json<ApiKeysAnswer>,
        Read, Admin, [LIMIT, CONTINUE], [];
    /// Gives an API key a new secret. Only this response contains the key itself.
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
    /// Streams the audit log, as `/v1/events/follow` streams events.
    FollowAudit: GET "/v1/audit/follow" -> Events,
        Stream, Admin, [AFTER_EVENT, OF_SERVICE, ON_NODE, LAST_EVENT_ID], [];

    // Topics and consumer groups.

    /// Creates a topic.
    CreateTopic: POST "/v1/topics" (Json<TopicRequest>) -> Created<TopicInfo>,
        Write, Operate(Topic), [], [Conflict];
    /// Lists topics, by name.
    ListTopics: GET "/v1/topics" -> Json<TopicsAnswer>,
        Read, Read(Topic), [LIMIT, CONTINUE, NAME_PREFIX], [Conflict];
    /// Returns a topic with its settings and partitions.
    ShowTopic: GET "/v1/topics/{name}" -> Json<TopicAnswer>,
        Read, Read(Topic), [TOPIC], [NotFound, Conflict];
    /// Changes settings of a topic. Settings that are not in the request stay unchanged.
    SetTopic: PUT "/v1/topics/{name}/settings" (Json<SettingsRequest>) -> Json<SettingsAnswer>,
        Write, Operate(Topic), [TOPIC], [NotFound, Conflict];
    /// Adds partitions to a topic. New records of a key may then go to another partition than the
    /// ones before.
    AddPartitions: POST "/v1/topics/{name}/partitions" (Json<PartitionsRequest>) -> Json<TopicInfo>,
        Write, Operate(Topic), [TOPIC], [NotFound, Conflict];
    /// Starts to rebuild the partitions of a topic that have only one replica left, because the
    /// managers with the others were removed. Acknowledged records that it lacks are lost.
    RebuildTopic: POST "/v1/topics/{name}/rebuild" -> Json<WriteHeader>,
        Write, Operate(Topic), [TOPIC, LOSE_RECORDS], [NotFound, Conflict];
    /// Deletes a topic with its records, and the offsets that consumer groups have in it.
    DeleteTopic: DELETE "/v1/topics/{name}" -> Json<RemovedAnswer>,
        Write, Operate(Topic), [TOPIC], [NotFound, Conflict];
    /// Writes records to one partition of a topic: all of them or none.
    ProduceRecords: POST "/v1/topics/{name}/records" (Json<ProduceRequest>) -> Json<ProducedAnswer>,
        PartitionWrite, Operate(Topic), [TOPIC], [NotFound, Conflict];
    /// Returns a partition, and on request the offset for a time.
    ShowPartition: GET "/v1/topics/{name}/partitions/{partition}" -> Json<PartitionAnswer>,
        PartitionRead, Read(Topic), [TOPIC, PARTITION, AT_TIME], [NotFound, Conflict];
    /// Reads records of a partition, from an offset or a time.
    ReadRecords: GET "/v1/topics/{name}/partitions/{partition}/records" -> Json<RecordsAnswer>,
        PartitionRead, Read(Topic),
        [TOPIC, PARTITION, RECORD_OFFSET, AT_TIME, RECORDS_LIMIT, RECORDS_WAIT_MS],
        [NotFound, Conflict, Compacted, FutureRevision];
    /// Lists the brokers, with their numbers of replicas and leaders.
    ListBrokers: GET "/v1/brokers" -> Json<BrokersAnswer>,
        Read, Read, [], [];
    /// Returns the rebalance in progress.
    ShowRebalance: GET "/v1/brokers/rebalance" -> Json<RebalanceAnswer>,
        Read, Read, [], [];
    /// Starts to even out replicas and leaders over zones and brokers.
    StartRebalance: POST "/v1/brokers/rebalance" (Optional<RebalanceRequest>) -> Json<RebalanceAnswer>,
        Write, Admin, [], [Conflict];
    /// Ends the rebalance in progress. It is no error if there is none.
    CancelRebalance: DELETE "/v1/brokers/rebalance" -> Json<WriteHeader>,
        Write, Admin, [], [];
    /// Moves all replicas away from a broker and gives it no new ones. It stays a member.
    DrainBroker: POST "/v1/brokers/{id}/drain" -> Json<WriteHeader>,
        Write, Admin, [MEMBER], [NotFound, Conflict];
    /// Lets a drained broker get replicas again.
    ActivateBroker: POST "/v1/brokers/{id}/activate" -> Json<WriteHeader>,
        Write, Admin, [MEMBER], [NotFound];
    /// Returns the quotas of Kafka clients.
    ShowQuotas: GET "/v1/quotas" -> Json<QuotasAnswer>,
        Read, Read, [], [];
    /// Sets or removes a quota of Kafka clients.
    SetQuota: PUT "/v1/quotas" (Json<QuotaRequest>) -> Json<WriteHeader>,
        Write, Admin, [], [NotFound, Conflict];
    /// Lists consumer groups, by name.
    ListGroups: GET "/v1/groups" -> Json<GroupsAnswer>,
        PartitionRead, Read(Group), [LIMIT, CONTINUE, NAME_PREFIX, FORWARD], [Conflict, Unreachable];
    /// Returns a consumer group with its members, and its offset and lag in each partition.
    ShowGroup: GET "/v1/groups/{name}" -> Json<GroupAnswer>,
        PartitionRead, Read(Group), [GROUP, FORWARD], [NotFound, Conflict, Unreachable];
    /// Sets the offsets of a consumer group. It must have no members.
    ResetGroup: POST "/v1/groups/{name}/offsets" (Json<ResetRequest>) -> Json<ResetAnswer>,
        PartitionWrite, Operate(Group) + TopicOfBody, [GROUP], [NotFound, Conflict];
    /// Deletes a consumer group and its offsets. It must have no members.
    DeleteGroup: DELETE "/v1/groups/{name}" -> Json<RemovedAnswer>,
        PartitionWrite, Operate(Group), [GROUP], [NotFound, Conflict];

    // The cluster.

    /// Returns the leader and the members with their replication state.
    ShowCluster: GET "/v1/cluster" -> Json<ClusterAnswer>,
        Node, Read, [LINEARIZABLE], [NoLeader, NotLeader, Timeout];
    /// Returns the addresses of the managers, and the CA. Every API key may do this.
    Discover: GET "/v1/cluster/discovery" -> Json<Discovery>,
        Read, Read, [], [];
    /// Returns what needs attention in the cluster. This manager asks the others and the workers,
    /// at most for three seconds.
    ShowManagersHealth: GET "/v1/cluster/health" -> Json<ManagersHealthAnswer>,
        Node, Read, [], [];
    /// Creates or replaces a webhook, which is notified when a health condition begins or ends.
    SetWebhook: PUT "/v1/webhooks/{name}" (Json<WebhookRequest>) -> Json<WriteHeader>,
        Write, Admin, [WEBHOOK], [Conflict];
    /// Lists all webhooks, without their URLs.
    ListWebhooks: GET "/v1/webhooks" -> Json<WebhooksAnswer>, Read, Admin, [], [];
    /// Sends a test notification from this manager. Takes up to four seconds.
    TestWebhook: POST "/v1/webhooks/{name}/test" -> Json<WebhookTested>,
        Write, Admin, [WEBHOOK], [NotFound];
    /// Removes a webhook. Its firing alerts are not resolved.
    RemoveWebhook: DELETE "/v1/webhooks/{name}" -> Json<WriteHeader>,
        Write, Admin, [WEBHOOK], [NotFound, Conflict];
    /// Dry run: shows what the loss or the drain of machines would do.
    PredictFaults: POST "/v1/cluster/what-if" (Json<WhatIfRequest>) -> Json<WhatIfAnswer>,
        Read, Read, [], [TooLarge, NotFound];
    /// Returns the single points of failure, each with the change that removes it.
    ShowRisks: GET "/v1/cluster/risks" -> Json<RisksAnswer>, Read, Read, [], [];
    /// Returns which managers and workers this manager reaches. Takes up to three seconds.
    ShowLinks: GET "/v1/cluster/links" -> Json<LinksAnswer>,
        Node, Read, [], [];
    /// Returns the hashes of this manager's recent states.
    VerifyState: POST "/v1/cluster/verify" (Json<VerifyRequest>) -> Json<VerifyAnswer>,
        Node, Admin, [], [Conflict, NoLeader, Timeout, ShuttingDown, Poisoned];
    /// Returns hashes of this manager's replica of a partition.
    VerifyReplica: POST "/v1/cluster/verify/replica" (Json<ReplicaRequest>) -> Json<ReplicaAnswer>,
        Node, Admin, [], [NoLeader, Timeout, ShuttingDown, Poisoned];
    /// Returns the settings of automatic repair, and the repair in progress.
    ShowRepair: GET "/v1/cluster/repair" -> Json<RepairAnswer>,
        Read, Read, [], [];
    /// Lets the leader replace voters that are down by spare managers, or ends that.
    SetRepair: PUT "/v1/cluster/repair" (Json<RepairRequest>) -> Json<WriteHeader>,
        Write, Admin + Tokens, [], [NotFound, Conflict];
    /// For `seaworthy join`: returns this manager's time, and connects back to the new machine.
    /// Takes up to three seconds. A join token may do this.
    CheckJoin: POST "/v1/cluster/join-check" (Json<JoinCheckRequest>) -> Json<JoinCheckResponse>,
        Node, Admin, [], [];
    /// Adds a member as a learner, which has no vote.
    AddMember: POST "/v1/cluster/members" (Json<MemberRequest>) -> Created<MemberAnswer>,
        Write, Admin + AllRights, [], [Conflict];
    /// Removes a member from the cluster. Its replicas of topics first move to other managers; the
    /// response is the error `conflict`, with `retryable`, while this takes longer than the
    /// timeout.
    RemoveMember: DELETE "/v1/cluster/members/{id}" -> Json<MemberAnswer>,
        Write, Admin + Tokens, [MEMBER, LOSE_RECORDS], [NotFound, Conflict];
    /// Promotes a learner that has caught up to a voter.
    PromoteMember: POST "/v1/cluster/members/{id}/promote" -> Json<MemberAnswer>,
        Write, Admin + Tokens, [MEMBER], [NotFound, Conflict];
    /// Makes a voter a learner, until it is promoted. A leader first transfers its leadership.
    DemoteMember: POST "/v1/cluster/members/{id}/demote" -> Json<MemberAnswer>,
        Write, Admin + Tokens, [MEMBER], [NotFound, Conflict];
    /// Transfers leadership to another member.
    TransferLeadership: POST "/v1/cluster/transfer" (Optional<TransferRequest>) -> Json<MemberAnswer>,
        Write, Admin, [], [NotFound, Conflict];
    /// Raises the feature level of the cluster. A conflict names the nodes that do not read the new
    /// level.
    UpgradeCluster: POST "/v1/cluster/upgrade" (Optional<UpgradeRequest>) -> Json<UpgradeAnswer>,
        Write, Admin, [], [Conflict];
    /// Returns whether the cluster is read-only.
    ShowReadOnly: GET "/v1/cluster/read-only" -> Json<ReadOnlyAnswer>,
        Read, Read, [], [];
    /// Makes the cluster read-only, or ends this. While it is, requests that change keys, services,
    /// secrets, volumes, topics or records are refused. Tasks and leases go on.
    SetReadOnly: PUT "/v1/cluster/read-only" (Json<ReadOnlyRequest>) -> Json<WriteHeader>,
        Write, Admin, [], [];
    /// Restarts this manager: it transfers leadership, stops, and starts with the installed
    /// program.
    RestartManager: POST "/v1/admin/restart" -> Json<RestartAnswer>,
        Node, Admin, [], [Conflict];
    /// Takes a snapshot on this node. Responds when it is durable.
    TakeSnapshot: POST "/v1/admin/snapshot" -> Json<SnapshotAnswer>,
        Node, Admin, [], [NoLeader, Timeout, Conflict, ReadOnly, ShuttingDown, Poisoned];

    // Backups.

    /// Returns the schedule, the last results, the public recovery key, and the cluster's origin.
    ShowBackupSettings: GET "/v1/backup" -> Json<BackupSettingsAnswer>,
        Read, Read, [], [];
    /// Sets the key for which backups encrypt the keys of the cluster.
    SetRecoveryKey: PUT "/v1/backup/key" (Json<RecoveryKeyRequest>) -> Json<WriteHeader>,
        Write, Admin + AllRights, [], [];
    /// Sets the backup schedule, after the managers have checked its storage.
    SetBackupSchedule: PUT "/v1/backup/schedule" (Json<BackupScheduleRequest>) -> Json<WriteHeader>,
        Write, Admin + AllRights, [], [Conflict, TooStale];
    /// Starts a scheduled backup now, or after the current one.
    RunBackupSchedule: POST "/v1/backup/schedule/run" -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Removes the backup schedule, and forgets failed backups. Stored backups stay.
    RemoveBackupSchedule: DELETE "/v1/backup/schedule" -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// For other managers: checks that this one can use the storage of a schedule.
    CheckBackupStorage: POST "/v1/backup/storage" (Json<StorageCheckRequest>) -> Json<StorageChecked>,
        Read, Admin + AllRights, [], [Conflict];
    /// Tells the cluster how a manual backup has ended.
    ReportBackup: POST "/v1/backup/result" (Json<BackupReport>) -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Lets one backup at a time run the backup commands of services.
    LockBackupCommands: PUT "/v1/backup/lock" (Json<BackupLockRequest>) -> Json<BackupLockAnswer>,
        IdempotentWrite, Admin, [], [];
    /// Takes a snapshot on this node for a backup. Responds when it is durable.
    TakeBackupSnapshot: POST "/v1/backup/snapshot" -> Json<BackupSnapshot>,
        Node, Admin, [], [NoLeader, Timeout, TooStale, Conflict, ReadOnly, ShuttingDown, Poisoned];
    /// Returns a part of that snapshot's file. It contains all keys and their values.
    ReadBackupSnapshot: GET "/v1/backup/snapshot" -> Json<SnapshotPart>,
        Node, Admin, [SNAPSHOT_INDEX, SNAPSHOT_TERM, FROM_OFFSET], [NotFound, ShuttingDown];
    /// Returns entries of the log, for an archive. They contain all keys and their values. Entries
    /// that a snapshot has replaced are gone.
    ReadBackupLog: GET "/v1/backup/log" -> Json<BackupLogPart>,
        Node, Admin, [FIRST_ENTRY], [Compacted, NoLeader, Timeout, Overloaded, ShuttingDown, Poisoned];
    /// Returns the state of a partition without its records, for a backup.
    ReadBackupCheckpoint: GET "/v1/backup/topics/{name}/partitions/{partition}" -> Json<BackupCheckpoint>,
        PartitionRead, Admin, [TOPIC, PARTITION], [NotFound, Conflict, TooStale];
    /// Returns records of a partition as they are stored, for a backup. Its compaction pauses for a
    /// minute.
    ReadBackupRecords: GET "/v1/backup/topics/{name}/partitions/{partition}/records" -> Json<BackupRecords>,
        PartitionRead, Admin, [TOPIC, PARTITION, BACKUP_OFFSET, FOR_ARCHIVE], [NotFound, Conflict, TooStale];
    /// Returns the topics and their partitions, for the archive or a restore.
    ListBackupTopics: GET "/v1/backup/topics" -> Json<BackupTopics>,
        Read, Admin, [], [];
    /// Returns the ends of the partitions that this node leads, for the archive.
    CutTopics: POST "/v1/backup/cut" (Json<CutRequest>) -> Json<CutAnswer>,
        Read, Admin, [], [Conflict];
    /// Tells the cluster how current the archive of topics is.
    ReportArchive: PUT "/v1/backup/archive" (Json<ArchiveReport>) -> Json<WriteHeader>,
        IdempotentWrite, Admin, [], [];
    /// Tells the cluster that nobody archives its topics any more.
    ForgetArchive: DELETE "/v1/backup/archive" -> Json<WriteHeader>,
        Write, Admin, [], [];
    /// Gives a topic empty partitions that clients cannot use yet. Deletes those that they replace.
    BeginTopicRestore: POST "/v1/backup/topics/{name}/restore" (Json<RestoreRequest>) -> Json<WriteHeader>,
        IdempotentWrite, Admin, [TOPIC, RESTORE_ID], [Conflict];
    /// Fills one of these partitions.
    ContinueTopicRestore: POST "/v1/backup/records" (Json<RestoreData>) -> Json<RestoreProgress>,
        IdempotentWrite, Admin, [], [NotFound, Conflict];
    /// Lets clients use these partitions.
    EndTopicRestore: POST "/v1/backup/topics/{name}/restored" -> Json<WriteHeader>,
        IdempotentWrite, Admin, [TOPIC, RESTORE_ID], [];
    /// Lets the workers of the clusters from which this one was restored, directly or not, register
    /// here. Tasks that this cluster does not know are stopped.
    AdoptWorkers: POST "/v1/backup/adopt" -> Json<WriteHeader>,
        Write, Admin, [ALSO_FROM], [Conflict];

    // Sites.

    /// Returns the role of this cluster in a pair of sites, and the lag of a standby.
    ShowSite: GET "/v1/site" -> Json<SiteAnswer>,
        Read, Read, [], [];
    /// Makes this cluster one site of a pair. The other site needs the same request.
    PairSite: PUT "/v1/site" (Json<PairRequest>) -> Json<WriteHeader>,
        Write, Admin + AllRights, [], [Conflict];
    /// Ends the pairing on this site. It accepts writes and runs tasks, whatever the other does.
    RemoveSite: DELETE "/v1/site" -> Json<WriteHeader>,
        Write, Admin + AllRights, [], [Conflict];
    /// Starts a failover to this standby. `GET /v1/site` shows its result.
    PromoteSite: POST "/v1/site/failover" (Optional<Promotion>) -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Makes this fenced site a standby. It drops the changes that the new primary lacks.
    RejoinSite: POST "/v1/site/rejoin" (Json<RejoinRequest>) -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Replaces the keys of this standby with those of a backup, page by page.
    SeedSite: POST "/v1/site/seed" (Json<crate::site::SeedRequest>) -> Json<WriteHeader>,
        Write, Admin + AllRights, [], [Conflict];
    /// Returns which services of this standby are prepared or warm. Asks the workers.
    ListSiteServices: GET "/v1/site/services" -> Json<crate::site::SiteServicesAnswer>,
        Read, Read, [], [];
    /// For the other site: returns role and epoch.
    ReadSiteState: GET "/v1/site/feed" -> Json<SiteSource>,
        Node, Admin + Replicate, [], [NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// For the other site: returns changes of keys, or a page of a full copy.
    ReadSiteKeys: POST "/v1/site/feed/keys" (Json<SiteKeysRequest>) -> Json<SiteFeedAnswer>,
        Node, Admin + Replicate, [],
        [Compacted, FutureRevision, TooStale, NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// For the other site: returns a page of leases.
    ReadSiteLeases: POST "/v1/site/feed/leases" (Json<SiteLeasesRequest>) -> Json<SiteFeedAnswer>,
        Node, Admin + Replicate, [], [NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// For the other site: lists the followed topics.
    ReadSiteTopics: GET "/v1/site/feed/topics" -> Json<followed::SiteTopicsAnswer>,
        Node, Admin + Replicate, [], [NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// For the other site: returns records of followed topics.
    ReadSiteRecords: POST "/v1/site/feed/records" (Json<followed::SiteRecordsRequest>) -> Json<followed::SiteRecordsAnswer>,
        Node, Admin + Replicate, [], [Conflict, Unreachable, NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// For the other site: returns the offsets that groups have committed in followed topics.
    ReadSiteOffsets: POST "/v1/site/feed/offsets" (Json<followed::SiteOffsetsRequest>) -> Json<followed::SiteOffsetsAnswer>,
        Node, Admin + Replicate, [], [Conflict, Unreachable, NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// For the other site: lists services and secrets.
    ReadSiteCatalog: POST "/v1/site/feed/catalog" (Json<SiteCatalogRequest>) -> Json<SiteCatalogAnswer>,
        Node, Admin + Replicate, [], [NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// For the other site: returns services, and secrets that are encrypted for the caller.
    ReadSiteObjects: POST "/v1/site/feed/objects" (Json<SiteObjectsRequest>) -> Json<SiteObjectsAnswer>,
        Node, Admin + Replicate, [], [Conflict, TooStale, NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];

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
    /// Lists the latest requests to this node that took at least half a second, the newest first.
    ListSlowRequests: GET "/v1/requests/slow" -> Json<SlowRequestsAnswer>,
        Node, Admin, [], [];
    /// Returns the latest lines of this node's log, which it keeps in memory.
    ShowManagerLog: GET "/v1/admin/log" -> Json<ManagerLogAnswer>,
        Node, Admin, [], [];
    /// Measures the processor time of each thread of this node. One profile runs at a time.
    ShowProfile: GET "/v1/admin/profile" -> Json<ProfileAnswer>,
        Node, Admin, [PROFILE_MS], [Conflict, ShuttingDown];
    /// Samples the stacks of this node's busy threads, for `pprof`. One profile runs at a time.
    ShowCpuProfile: GET "/debug/pprof/profile" -> Pprof,
        Node, Admin, [PROFILE_SECONDS], [Conflict, ShuttingDown];
    /// Returns the stacks that have allocated this node's memory, for `pprof`. The node must have
    /// started with the variable `PPROF_ALLOC_SAMPLE_RATE`, such as 524288.
    ShowHeapProfile: GET "/debug/pprof/heap" -> Pprof,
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
    /// Lists the partitions with a replica on a manager. There are none after its drain.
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

    /// Returns the brokers, and all topics with their settings and replicas. It is no backup.
    RunbookExportMetadata: GET "/admin/metadata/export" -> Json<RunbookMetadata>,
        Read, Read, [], [];
    /// Moves the replicas of a manager to others and removes it, as `/v1/cluster/members/{id}`.
    RunbookRemoveMember: POST "/admin/cluster/leave" (Json<RunbookLeave>) -> Json<MemberAnswer>,
        Write, Admin + Tokens, [], [NotFound, Conflict];
    /// Makes the whole cluster read-only, until a request to `/v1/cluster/read-only` ends that.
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
}

#[cfg(test)]
mod tests;
