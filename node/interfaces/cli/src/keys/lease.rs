//! `lease`: grants, renews and revokes leases.

use crate::keys::args::Lease;
use crate::{CommandOutput, Error, table};
use api_types::Call;
use api_types::kv::LeaseRequest;
use api_types::operations::{GrantLease, KeepLease, RevokeLease};
use api_types::params::LEASE_ID;
use base::types::LeaseId;
use client::remote::Remote;

pub async fn run(verb: Lease, remote: &Remote) -> Result<CommandOutput, Error> {
    let json = match verb {
        Lease::Grant { ttl } => {
            let call = Call::<GrantLease>::new().body(&LeaseRequest { ttl_ms: ttl });
            remote.send(call).await?
        }
        Lease::Keepalive { id } => {
            let call = Call::<KeepLease>::new().with(&LEASE_ID, LeaseId(id));
            remote.send(call).await?
        }
        Lease::Revoke { id } => {
            let call = Call::<RevokeLease>::new().with(&LEASE_ID, LeaseId(id));
            let text = format!("lease {id} revoked, its keys deleted\n");
            return Ok(CommandOutput::new(remote.send(call).await?, text));
        }
    };
    let (id, ttl_ms) = (table::field(&json, "id"), table::field(&json, "ttl_ms"));
    let text = format!("lease {id}, TTL {ttl_ms} ms\n");
    Ok(CommandOutput::new(json, text))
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
