//! Routes for the quotas of Kafka clients.

use super::nodes::commit_command;
use super::reply::{Reply, reply};
use super::request::{ApiRequest, invalid};
use super::services::read;
use api_types::header::WriteHeader;
use api_types::quotas::{QuotaRequest, QuotasAnswer};
use base::error::Error;
use fleet::Command;
use fleet::quota::Quota;

pub(super) async fn show(call: ApiRequest) -> Result<Reply<QuotasAnswer>, Error> {
    let (fleet, fresh) = read(&call).await?;
    let quotas = fleet.access.quotas.clone();
    reply(QuotasAnswer { quotas, fresh })
}

pub(super) async fn set(call: ApiRequest, body: QuotaRequest) -> Result<Reply<WriteHeader>, Error> {
    let quota = Quota::from(body);
    quota.check().map_err(invalid)?;
    commit_command(&call, Command::QuotaSet { quota }).await
}
