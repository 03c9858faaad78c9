//! The certificates that the cluster orders for the routes of a service, for people.

use crate::cluster::conditions::rough;
use api_types::conditions::{ConditionKind, HealthCondition};
use api_types::explain::RouteCertificate;
use fleet::Fleet;
use service::Spec;

/// A failed renewal makes the cluster unhealthy when this much time is left, so that alerts fire.
const URGENT_MS: u64 = 7 * 86_400_000;

pub(crate) fn of_service(fleet: &Fleet, spec: &Spec, now_ms: u64) -> Vec<RouteCertificate> {
    let left = |ms: u64| Some(rough(ms.checked_sub(now_ms)?.div_ceil(1_000)));
    let describe = |host: &str| {
        let status = fleet.acme.hosts.get(host).cloned().unwrap_or_default();
        let mut message = match status.expires_ms.map(left) {
            None if fleet.view.is_suspended => {
                format!("the primary site orders the certificate of {host}")
            }
            None => format!("{host} has no certificate yet"),
            Some(None) => format!("the certificate of {host} has expired"),
            Some(Some(left)) => format!("the certificate of {host} is valid for {left}"),
        };
        if let Some(error) = &status.error {
            message.extend(status.expires_ms.map(|_| ", and its renewal fails"));
            message += &format!(": {error}");
            message.extend(left(status.retry_ms).map(|left| format!("; next attempt in {left}")));
        }
        RouteCertificate {
            host: host.to_owned(),
            expires_ms: status.expires_ms,
            has_failed: status.error.is_some() && !fleet.view.is_suspended,
            message,
        }
    };
    spec.acme_hosts().into_iter().map(describe).collect()
}

pub(crate) fn conditions(fleet: &Fleet, now_ms: u64) -> Vec<HealthCondition> {
    let mut found = Vec::new();
    for spec in fleet
        .view
        .services
        .values()
        .map(|service| &service.current.spec)
    {
        let all = of_service(fleet, spec, now_ms).into_iter();
        for failed in all.filter(|certificate| certificate.has_failed) {
            let kind = if failed.expires_ms > Some(now_ms.saturating_add(URGENT_MS)) {
                ConditionKind::RenewalFails
            } else {
                ConditionKind::CertificateMissing
            };
            found.push(kind.of(
                &spec.name,
                format!("service {}: {}", spec.name, failed.message),
            ));
        }
    }
    found
}
