//! `lease`: grants, renews and revokes leases.

use crate::Error;
use crate::args::Output;
use crate::context::{CommandOutput, Context};
use crate::exit::Exit;
use crate::keys::args::Lease;
use crate::services::spec_flags::to_millis;
use crate::table;
use api_types::Call;
use api_types::kv::LeaseRequest;
use api_types::operations::{GrantLease, KeepLease, RevokeLease};
use api_types::params::LEASE_ID;
use base::types::LeaseId;
use client::ClientRequest;
use client::remote::Remote;

pub async fn run(
    verb: Lease,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let ask: ClientRequest = match verb {
        Lease::Grant { ttl } => {
            let ttl_ms = to_millis(ttl);
            Call::<GrantLease>::new()
                .body(&LeaseRequest { ttl_ms })
                .into()
        }
        Lease::Keepalive { id } => Call::<KeepLease>::new().with(&LEASE_ID, LeaseId(id)).into(),
        Lease::Revoke { id } => Call::<RevokeLease>::new()
            .with(&LEASE_ID, LeaseId(id))
            .into(),
    };
    let json = remote.send(ask).await?;
    let text = match verb {
        Lease::Revoke { id } => format!("lease {id} revoked, its keys deleted\n"),
        Lease::Grant { .. } | Lease::Keepalive { .. } => format!(
            "lease {}, TTL {} ms\n",
            table::field(&json, "id"),
            table::field(&json, "ttl_ms")
        ),
    };
    context.print(output, &CommandOutput { json, text })?;
    Ok(Exit::Ok)
}

/// Parses a lease id. `etcdctl` prints ids as 16 hexadecimal digits: read as decimal, such an id
/// would name another lease.
pub(crate) fn parse_id(text: &str) -> Result<u64, String> {
    let is_decimal = text.bytes().all(|byte| byte.is_ascii_digit()) && !text.starts_with('0');
    match u64::from_str_radix(text, 16) {
        Ok(id) if text.len() == 16 && !is_decimal => Ok(id),
        _ => text.parse().map_err(|_| {
            "use the decimal id of a lease, or the 16 digits that etcdctl prints".to_owned()
        }),
    }
}

#[test]
fn ids_of_etcdctl_are_hexadecimal() {
    assert_eq!(parse_id("10"), Ok(10));
    assert_eq!(parse_id("0000000000000010"), Ok(16));
    assert_eq!(parse_id("694d7a1b2c3d4e5f"), Ok(0x694d_7a1b_2c3d_4e5f));
    assert_eq!(parse_id("1000000000000000"), Ok(1_000_000_000_000_000));
    assert!(parse_id("1f").is_err());
}
