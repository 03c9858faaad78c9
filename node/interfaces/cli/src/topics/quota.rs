//! `quota`: shows and sets the quotas of Kafka clients.

use crate::table::or_dash;
use crate::topics::args::{Quota, QuotaSubject};
use crate::{CommandOutput, Error, table};
use api_types::Call;
use api_types::operations::{SetQuota, ShowQuotas};
use api_types::quotas::{self, QuotaRequest};
use client::remote::Remote;

pub(crate) async fn run(verb: Quota, remote: &Remote) -> Result<CommandOutput, Error> {
    let without_rates = |QuotaSubject { user, client }| QuotaRequest {
        user,
        client,
        ..QuotaRequest::default()
    };
    match verb {
        Quota::Ls => list(remote).await,
        Quota::Set {
            subject,
            produce,
            fetch,
            requests,
        } => {
            let request = QuotaRequest {
                produce_bytes_per_s: produce,
                fetch_bytes_per_s: fetch,
                requests_per_s: requests,
                ..without_rates(subject)
            };
            set(remote, request, "set").await
        }
        Quota::Rm(subject) => set(remote, without_rates(subject), "removed").await,
    }
}

async fn set(remote: &Remote, request: QuotaRequest, done: &str) -> Result<CommandOutput, Error> {
    let json = remote.send(Call::<SetQuota>::new().body(&request)).await?;
    let subject = quotas::Quota::from(request).subject();
    let text = format!("quota of {subject} {done}\n");
    Ok(CommandOutput::new(json, text))
}

async fn list(remote: &Remote) -> Result<CommandOutput, Error> {
    let (answer, json) = remote.call(Call::<ShowQuotas>::new()).await?;
    let rows = answer.quotas.into_iter().map(|quota| {
        vec![
            quota.user.unwrap_or_else(|| "(default)".to_owned()),
            quota.client.unwrap_or_else(|| "(all)".to_owned()),
            or_dash(quota.produce_bytes_per_s),
            or_dash(quota.fetch_bytes_per_s),
            or_dash(quota.requests_per_s),
        ]
    });
    let heads = [
        "user",
        "client",
        "produce bytes/s",
        "fetch bytes/s",
        "requests/s",
    ];
    let text = table::table(&heads, rows);
    Ok(CommandOutput::new(json, text))
}
