//! What a stack holds of the cluster's limits and disks, and `stack quota`.

use super::args::Quota;
use super::of_stack;
use crate::{CommandOutput, Error, table};
use api_types::operations::{SetStackQuotas, ShowStackUsage};
use api_types::stacks::{StackQuotasRequest, UsageResponse};
use client::remote::Remote;
use service::share::Resource;

pub(super) async fn quota(options: Quota, remote: &Remote) -> Result<CommandOutput, Error> {
    let stack = &options.name;
    if !options.quotas.is_empty() {
        let quotas = options.quotas.into_iter().collect();
        let call = of_stack::<SetStackQuotas>(stack).body(&StackQuotasRequest { quotas });
        remote.send(call).await?;
    }

    let (usage, json) = remote.call(of_stack::<ShowStackUsage>(stack)).await?;
    Ok(CommandOutput::new(json, usage_table(&usage)))
}

/// Parses `RESOURCE=AMOUNT`, or `RESOURCE=none`.
pub(super) fn parse_quota(text: &str) -> Result<(Resource, Option<u64>), String> {
    let (name, amount) = text.split_once('=').unwrap_or((text, ""));
    let Some(resource) = Resource::all().find(|resource| resource.name() == name) else {
        let names = Vec::from_iter(Resource::all().map(Resource::name)).join(", ");
        return Err(format!("write RESOURCE=AMOUNT, with one of: {names}"));
    };

    let amount = match amount {
        "none" => None,
        _ if resource.is_bytes() => Some(service::units::bytes(amount)?),
        _ => {
            let invalid = |_| format!("write a number after `{name}=`, or `none`");
            Some(amount.parse().map_err(invalid)?)
        }
    };
    Ok((resource, amount))
}

pub(super) fn usage_table(usage: &UsageResponse) -> String {
    let limits = usage.limits.iter().map(|usage| {
        let amounts = [Some(usage.share), usage.quota, Some(usage.limit)];
        (usage.resource, usage.used, amounts)
    });
    let disk = usage.disk.iter();
    let disk = disk.map(|usage| (usage.resource, usage.used, [None, usage.quota, None]));

    let rows = limits.chain(disk).map(|(resource, used, amounts)| {
        let mut row = vec![resource.name().to_owned(), resource.format(used)];
        row.extend(amounts.map(|amount| table::or_dash(amount.map(|it| resource.format(it)))));
        row
    });
    table::table(
        &["resource", "used", "share", "quota", "cluster limit"],
        rows,
    )
}
