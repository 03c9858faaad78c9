//! Routes for the quotas of Kafka clients.

use crate::server::request::{ApiRequest, invalid};
use access::{Command, Quota};
use api_types::header::WriteHeader;
use api_types::quotas::{QuotaRequest, QuotasAnswer};
use base::error::Error;

pub(crate) async fn show(call: ApiRequest) -> Result<QuotasAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let quotas = cluster.access.settings.quotas.clone();
    Ok(QuotasAnswer { quotas, fresh })
}

pub(crate) async fn set(call: ApiRequest, body: QuotaRequest) -> Result<WriteHeader, Error> {
    let quota = Quota::from(body);
    quota.check().map_err(invalid)?;
    call.commit(Command::QuotaSet { quota }).await
}
