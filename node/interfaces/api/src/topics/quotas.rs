//! Routes for the quotas of Kafka clients.

use crate::server::reply::{Reply, reply};
use crate::server::request::{ApiRequest, invalid};
use crate::services::read;
use crate::workers::nodes::commit_command;
use access::{Command, Quota};
use api_types::header::WriteHeader;
use api_types::quotas::{QuotaRequest, QuotasAnswer};
use base::error::Error;

pub(crate) async fn show(call: ApiRequest) -> Result<Reply<QuotasAnswer>, Error> {
    let (cluster, fresh) = read(&call).await?;
    let quotas = cluster.access.settings.quotas.clone();
    reply(QuotasAnswer { quotas, fresh })
}

pub(crate) async fn set(call: ApiRequest, body: QuotaRequest) -> Result<Reply<WriteHeader>, Error> {
    let quota = Quota::from(body);
    quota.check().map_err(invalid)?;
    commit_command(&call, Command::QuotaSet { quota }).await
}
