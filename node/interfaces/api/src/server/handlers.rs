//! The handler of each operation. A missing one, or one with another response than the list of
//! operations says, does not compile.

use crate::access::{api_keys, credentials, tokens};
use crate::backups::topics as backup_topics;
use crate::cluster::{health, managers, read_only, slow_requests, upgrade};
use crate::keys::{leases, watch};
use crate::server::reply::Answer;
use crate::server::request::ApiRequest;
use crate::services::{events, explain, logs, plan, secrets, watch as fleet_watch};
use crate::sites as site;
use crate::sites::{feed as site_feed, services as site_services, topics as site_topics};
use crate::topics::{brokers, groups, quotas, records};
use crate::workers::nodes;
use crate::{backups as backup, cluster, keys as kv, services, topics, traffic, volumes, workers};
use api_types::Operation;
use api_types::operation::Request;
use api_types::operations::{self, Id};
use axum::response::Response;
use base::error::Error;
use rt::net::BoxFuture;

type Handled = BoxFuture<'static, Result<Response, Error>>;

/// The value of a request's JSON body.
type Body<O> = <<O as Operation>::Request as Request>::Value;

/// A function that serves the operation `O`. `Signature` has the form of its [`Answer`] and its
/// arguments: handlers of operations with a JSON body take it as the second one.
trait Handler<O: Operation, Signature> {
    fn run(self, call: ApiRequest) -> Handled;
}

impl<O, F, Running, R, Form> Handler<O, (Form, ApiRequest)> for F
where
    O: Operation,
    F: FnOnce(ApiRequest) -> Running,
    Running: Future<Output = Result<R, Error>> + Send + 'static,
    R: Answer<O, Form>,
{
    fn run(self, call: ApiRequest) -> Handled {
        let running = self(call);
        Box::pin(async move { running.await?.into_response() })
    }
}

impl<O, F, Running, R, Form> Handler<O, (Form, ApiRequest, Body<O>)> for F
where
    O: Operation,
    O::Request: JsonBody,
    F: FnOnce(ApiRequest, Body<O>) -> Running,
    Running: Future<Output = Result<R, Error>> + Send + 'static,
    R: Answer<O, Form>,
{
    fn run(self, call: ApiRequest) -> Handled {
        let running = <O::Request as JsonBody>::read(&call).map(|body| self(call, body));
        Box::pin(async move { running?.await?.into_response() })
    }
}

/// A request type that is parsed before the handler runs.
trait JsonBody: Request {
    fn read(call: &ApiRequest) -> Result<Self::Value, Error>;
}

impl<T> JsonBody for api_types::operation::Json<T>
where
    Self: Request<Value = T>,
    T: serde::de::DeserializeOwned,
{
    fn read(call: &ApiRequest) -> Result<T, Error> {
        call.json()
    }
}

impl<T> JsonBody for api_types::operation::Optional<T>
where
    Self: Request<Value = T>,
    T: serde::de::DeserializeOwned + Default,
{
    fn read(call: &ApiRequest) -> Result<T, Error> {
        call.json_or_default()
    }
}

macro_rules! handlers {
    ($($operation:ident => $handler:path,)*) => {
        /// Serves a request of the operation `id`.
        pub(crate) fn handle(id: Id, call: ApiRequest) -> Handled {
            match id {
                $(Id::$operation => Handler::<operations::$operation, _>::run($handler, call),)*
            }
        }
    };
}

handlers! {
    PutKey => kv::put,
    GetKey => kv::get,
    DeleteKey => kv::delete,
    GetRange => kv::range,
    DeleteRange => kv::delete_range,
    Transact => kv::txn,
    Compact => kv::compact,
    StartKeyImport => kv::import::start,
    ContinueKeyImport => kv::import::step,
    CancelKeyImport => kv::import::cancel,
    WatchKeys => watch::watch,
    GrantLease => leases::grant,
    KeepLease => leases::keep_alive,
    RevokeLease => leases::revoke,
    OpenSession => leases::open,
    CloseSession => leases::close,

    CreateService => services::create,
    ListServices => services::list,
    WatchServices => fleet_watch::services,
    PlanService => plan::plan,
    CheckChanges => services::check::check,
    ShowService => services::show,
    PutService => services::put,
    RemoveService => services::remove,
    ScaleService => services::scale,
    PauseService => services::pause,
    ContinueService => services::resume,
    RollBackService => services::roll_back,
    RebalanceService => services::rebalance,
    RestartService => services::restart,
    ExplainService => explain::explain,
    ShowServiceTraffic => traffic::traffic,
    ResetServiceBreakers => crate::traffic::breakers::reset,
    ResetBreakers => crate::traffic::breakers::reset_all,
    ShowTraffic => traffic::calls,
    AdmitCalls => crate::traffic::switches::admit,
    ResumeCalls => crate::traffic::switches::resume,
    ShowSwitches => crate::traffic::switches::show,
    WatchSwitches => crate::traffic::switches::watch,
    SetDegradation => crate::traffic::switches::set_level,
    SetFeature => crate::traffic::switches::set_feature,
    ListServiceTasks => services::tasks,
    ListTasks => services::all_tasks,
    WatchTasks => fleet_watch::tasks,
    ShowTask => services::task,
    ShowTaskLogs => logs::logs,
    ListKeptLogs => services::kept_logs::list,
    ShowKeptLog => services::kept_logs::show,
    RunService => crate::services::exec::run,
    StartExec => crate::services::exec::start,
    StartConnection => crate::services::exec::connect,
    StartCopy => crate::services::exec::copy,
    WriteExecInput => crate::services::exec::input,
    ShowExec => crate::services::exec::output,
    AddFloatingIp => crate::traffic::floating_ips::add,
    ListFloatingIps => crate::traffic::floating_ips::list,
    RemoveFloatingIp => crate::traffic::floating_ips::remove,
    ShowImages => crate::workers::images::list,
    ShowPlatforms => crate::workers::uploads::platforms,
    PushImage => crate::workers::uploads::push,
    WriteImageLayer => crate::workers::uploads::write_layer,
    ReadImage => crate::workers::uploads::read,
    PruneImages => crate::workers::images::prune,
    ShowUsage => crate::services::usage::usage,
    ShowNodesUsage => crate::services::usage::of_nodes,

    ApplyStack => crate::stacks::apply,
    ListStacks => crate::stacks::list,
    ShowStack => crate::stacks::show,
    ShowRelease => crate::stacks::show_release,
    RollBackStack => crate::stacks::roll_back,
    ListPoints => crate::stacks::restore::list,
    TakePoint => crate::stacks::restore::take,
    RestoreStack => crate::stacks::restore::restore,
    AbortRestore => crate::stacks::restore::abort,
    ControlStack => crate::stacks::control,
    ShowStackUsage => crate::stacks::usage::show,
    SetStackQuotas => crate::stacks::usage::set_quotas,
    RemoveStack => crate::stacks::remove,

    ListNodes => nodes::list,
    ShowNode => nodes::show,
    ShowWorkerMetrics => health::worker_metrics,
    ListWorkerTasks => logs::worker_tasks,
    RemoveNode => nodes::remove,
    DrainNode => nodes::drain,
    ActivateNode => nodes::activate,
    RestartWorker => upgrade::restart_worker,
    LabelNode => nodes::label,
    PromoteMachine => workers::machines::promote,
    DemoteMachine => workers::machines::demote,
    RemoveMachine => workers::machines::remove,
    CreateVolume => volumes::create,
    ListVolumes => volumes::list,
    ShowVolume => volumes::show,
    MoveVolume => volumes::start_move,
    ConvertVolume => volumes::convert,
    PromoteVolume => volumes::promote,
    CheckVolume => volumes::check,
    StartExport => volumes::start_export,
    ReadExport => volumes::read_export,
    ReadSegments => volumes::read_segments,
    ShowSeed => volumes::seeds::show,
    StartImport => volumes::start_import,
    WriteImport => volumes::write_import,
    CancelTransfer => volumes::cancel,
    RemoveVolume => volumes::remove,
    CreateSecret => secrets::create,
    ListSecrets => secrets::list,
    ShowSecret => secrets::show,
    UpdateSecret => secrets::update,
    CompareSecret => secrets::compare,
    RemoveSecret => secrets::remove,
    CreateToken => tokens::create,
    ListTokens => tokens::list,
    RevokeToken => tokens::revoke,
    ShowAuth => api_keys::show_auth,
    SetAuth => api_keys::set_auth,
    RotateKeys => api_keys::rotate_keys,
    ListSlowRequests => slow_requests::list,
    RunbookListSlowRequests => slow_requests::list,
    ShowReadOnly => read_only::show,
    SetReadOnly => read_only::set,
    IssueSignedToken => credentials::token,
    IssueCertificate => credentials::certificate,
    CreateApiKey => api_keys::create,
    ListApiKeys => api_keys::list,
    RotateApiKey => api_keys::rotate,
    RevokeApiKey => api_keys::revoke,
    ListEvents => events::list,
    FollowEvents => events::follow,
    ListAudit => events::list,
    FollowAudit => events::follow,

    CreateTopic => topics::create,
    ListTopics => topics::list,
    ShowTopic => topics::show,
    SetTopic => topics::set,
    AddPartitions => topics::add_partitions,
    RebuildTopic => topics::rebuild,
    DeleteTopic => topics::delete,
    ProduceRecords => records::produce,
    ShowPartition => topics::show_partition,
    ReadRecords => records::read,
    ListBrokers => brokers::list,
    ShowRebalance => brokers::show_rebalance,
    StartRebalance => brokers::rebalance,
    CancelRebalance => brokers::cancel_rebalance,
    DrainBroker => brokers::drain,
    ActivateBroker => brokers::activate,
    ShowQuotas => quotas::show,
    SetQuota => quotas::set,
    ListGroups => groups::list,
    ShowGroup => groups::show,
    ResetGroup => groups::reset,
    DeleteGroup => groups::delete,

    ShowCluster => cluster::show,
    Discover => cluster::discover,
    ShowManagersHealth => managers::health,
    PredictFaults => cluster::what_if::predict,
    ShowRisks => cluster::what_if::risks,
    ShowLinks => crate::cluster::repair::links,
    VerifyState => crate::cluster::repair::verify,
    VerifyReplica => crate::cluster::repair::verify_replica,
    ShowBalancer => crate::traffic::balancer::show,
    SetBalancer => crate::traffic::balancer::set,
    ShowRepair => crate::cluster::repair::show,
    SetRepair => crate::cluster::repair::set,
    SetWebhook => crate::webhooks::set,
    ListWebhooks => crate::webhooks::list,
    TestWebhook => crate::webhooks::test,
    RemoveWebhook => crate::webhooks::remove,
    CheckJoin => cluster::join_check::check,
    AddMember => cluster::add,
    RemoveMember => cluster::remove,
    PromoteMember => cluster::promote,
    DemoteMember => cluster::demote,
    TransferLeadership => cluster::transfer,
    UpgradeCluster => upgrade::upgrade,
    RestartManager => upgrade::restart,
    TakeSnapshot => cluster::snapshot,

    ShowBackupSettings => backup::settings,
    ReadBackupLog => backup::log,
    SetRecoveryKey => backup::set_key,
    ReadStorageKeys => backup::storage_keys,
    SetBackupSchedule => backup::schedule::set,
    RunBackupSchedule => backup::schedule::run,
    RemoveBackupSchedule => backup::schedule::remove,
    CheckBackupStorage => backup::schedule::check_storage,
    ReportBackup => backup::schedule::report,
    LockBackupCommands => backup::schedule::lock,
    TakeBackupSnapshot => backup::snapshot,
    ReadBackupSnapshot => backup::part,
    ReadBackupCheckpoint => backup_topics::checkpoint,
    ReadBackupRecords => backup_topics::records,
    ListBackupTopics => backup_topics::list,
    CutTopics => backup_topics::cut,
    ReportArchive => backup_topics::report_archive,
    ForgetArchive => backup_topics::forget_archive,
    BeginTopicRestore => backup_topics::begin_restore,
    ContinueTopicRestore => backup_topics::continue_restore,
    EndTopicRestore => backup_topics::end_restore,
    AdoptWorkers => backup::adopt,

    ShowSite => site::show,
    PairSite => site::pair,
    RemoveSite => site::remove,
    PromoteSite => site::promote,
    RejoinSite => site::rejoin,
    SeedSite => site::seed,
    ListSiteServices => site_services::list,
    CheckPrimary => site::primary,
    ReadSiteState => site_feed::state,
    ReadSiteKeys => site_feed::keys,
    ReadSiteLeases => site_feed::leases,
    ReadSiteTopics => site_topics::list,
    ReadSiteRecords => site_topics::records,
    ReadSiteOffsets => site_topics::offsets,
    ReadSiteCatalog => site_feed::catalog,
    ReadSiteObjects => site_feed::objects,

    ShowHealth => health::health,
    CheckReady => health::ready,
    CheckLive => health::live,
    ShowMetrics => health::metrics,
    ShowStats => health::stats,
    ShowManagerLog => crate::cluster::diagnostics::log,
    ShowProfile => crate::cluster::diagnostics::profile,
    ShowCpuProfile => crate::cluster::diagnostics::cpu_profile,
    ShowHeapProfile => crate::cluster::diagnostics::heap_profile,
    ShowOpenapi => health::openapi,

    RunbookListNodes => cluster::nodes,
    RunbookShowLeader => cluster::leader,
    RunbookTakeSnapshot => cluster::snapshot,
    RunbookShowRaft => cluster::raft_state,
    RunbookShowRaftStatus => cluster::raft_state,
    RunbookTakeRaftSnapshot => cluster::snapshot,
    RunbookListMembers => cluster::show,
    RunbookListPartitionsOf => topics::runbook_partitions_of,
    RunbookDrainBroker => brokers::drain,
    RunbookStartRebalance => brokers::rebalance,
    RunbookShowRebalance => brokers::show_rebalance,
    RunbookListTopics => topics::list,
    RunbookListPartitions => topics::runbook_partitions,
    RunbookShowPartitionHealth => topics::runbook_health,
    RunbookExportMetadata => topics::runbook_metadata,
    RunbookRemoveMember => cluster::leave,
    RunbookSetReadOnly => read_only::turn_on,

    RegisterWorker => workers::register,
    SendHeartbeat => workers::heartbeat,
    SendReports => workers::report,
    SyncMachine => workers::machines::sync,
    PollAssignments => workers::assignments,
    PollEndpoints => workers::endpoints,
}
