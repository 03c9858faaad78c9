//! The list of operations of the HTTP API.
//!
//! Everything that knows a method, a path or a type takes it from here: the router, the parameter
//! check and the OpenAPI document of the server, the client, the CLI, and the simulator.
//!
//! Each subject has its rows in a file in `operations/`. A row has the form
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
//! it is needed for the whole cluster. `Admin + Tokens` also needs an [`ExtraPermission`].

use crate::access::*;
use crate::backup::*;
use crate::balancer::{BalancerRequest, BalancerResponse};
use crate::brokers::{BrokersAnswer, RebalanceAnswer, RebalanceRequest};
use crate::changes::ChangesRequest;
use crate::cluster::*;
use crate::diagnostics::{ManagerLogAnswer, ProfileAnswer};
use crate::events::EventsAnswer;
use crate::exec::*;
use crate::explain::{ExplainAnswer, PlanAnswer};
use crate::floating_ips::{FloatingIpList, FloatingIpRequest};
use crate::header::{ReadHeader, WriteHeader};
use crate::images::{
    ImagePart, ImagesAnswer, PlatformsAnswer, PlatformsRequest, PruneAnswer, PushAnswer,
    PushRequest,
};
use crate::kv::*;
use crate::logs::{KeptLogsResponse, LogsAnswer};
use crate::machines::{SyncAnswer, SyncRequest};
use crate::nodes::{LabelsRequest, NodeAnswer, NodesAnswer, WorkerTasksAnswer};
use crate::operation::{
    Class, Created, Events, ExtraPermission, Json, JsonOrBytes, Metrics, Operation, Optional, Raw,
    Request, Response, Role, Route, Stored,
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
use crate::stacks::*;
use crate::streams::*;
use crate::switches::{AdmitRequest, DegradationRequest, FeatureRequest, SwitchesAnswer};
use crate::tokens::{TokenCreated, TokenRequest, TokensAnswer};
use crate::traffic::{CallsAnswer, TrafficAnswer};
use crate::txn::{TxnAnswer, TxnRequest};
use crate::upgrade::{RestartAnswer, UpgradeAnswer, UpgradeRequest};
use crate::usage::{NodesUsageAnswer, UsageAnswer};
use crate::volumes::*;
use crate::webhooks::{WebhookRequest, WebhookTested, WebhooksAnswer};
use crate::what_if::{RisksAnswer, WhatIfAnswer, WhatIfRequest};
use base::error::Code;
use http::Method;
use identity::permissions::Kind;
use service::Spec;
use service::one_off::RunOptions;
use worker_protocol::report::WorkerReports;
use worker_protocol::{AssignmentsAnswer, EndpointsAnswer, HeartbeatCall, RegisterCall, Reply};

#[macro_use]
mod macros;
#[macro_use]
mod keys;
#[macro_use]
mod services;
#[macro_use]
mod topics;
#[macro_use]
mod cluster;
#[macro_use]
mod recovery;
#[macro_use]
mod node;

impl Id {
    pub fn route(self) -> &'static Route {
        &ROUTES[self as usize]
    }
}

collect_rows! { [keys_rows services_rows topics_rows cluster_rows recovery_rows node_rows] }

#[cfg(test)]
mod tests;
