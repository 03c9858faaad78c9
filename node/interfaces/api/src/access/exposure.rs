//! Warns if the network can use this manager without credentials, although no operator has asked
//! for that. The manager keeps serving: a restart with a new address must not stop a cluster.

use crate::Api;
use access::AuthMode;
use manager_api::Condition;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the log repeats the warning.
const LOG_INTERVAL: Duration = Duration::from_secs(600);
/// Time in which all managers of a new cluster usually get their certificates.
const CERTIFICATES_WAIT: Duration = Duration::from_secs(60);

/// What is open, and how to close it.
pub(crate) fn problem(api: &Api) -> Option<String> {
    let handle = &api.handle;
    // Before that, this manager may not know the auth mode.
    if !handle.is_loaded() || handle.subscribe_status().borrow().condition != Condition::Running {
        return None;
    }
    let uptime = api.clock.now().since(api.started_at);
    let lacks_certificates =
        uptime > CERTIFICATES_WAIT && !handle.cluster().access.settings.requires_certificates;
    let addresses = &api.options.addresses_that_need_auth;
    describe(addresses, handle.auth_mode(), lacks_certificates)
}

/// Logs the problem for as long as it lasts.
pub(crate) async fn log_problem(api: Arc<Api>) {
    loop {
        let problem = problem(&api).inspect(|problem| tracing::warn!("{problem}"));
        let pause = problem.map_or(CHECK_INTERVAL, |_| LOG_INTERVAL);
        api.clock.sleep(pause).await;
    }
}

fn describe(addresses: &[String], mode: AuthMode, lacks_certificates: bool) -> Option<String> {
    match mode {
        _ if addresses.is_empty() => None,
        AuthMode::Off | AuthMode::Warn => Some(format!(
            "auth is {mode}, so anyone who can reach {} has admin access: switch to `seaworthy \
             cluster auth required` (docs/operate/access.md), or listen on 127.0.0.1; if this is \
             intended, set cluster.auth = \"off\" on this manager",
            addresses.join(", ")
        )),
        AuthMode::Required => lacks_certificates.then(|| {
            "managers still accept members without certificates, because one of them has none: \
             start or remove the manager that `seaworthy cluster auth` lists"
                .to_owned()
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_public_listeners_are_a_problem() {
        for (mode, lacks_certificates, wanted) in [
            (AuthMode::Off, true, Some("can reach h:1 has admin access")),
            (AuthMode::Warn, true, Some("auth is warn")),
            (AuthMode::Required, true, Some("without certificates")),
            (AuthMode::Required, false, None),
        ] {
            assert_eq!(describe(&[], mode, lacks_certificates), None);
            let found = describe(&["h:1".to_owned()], mode, lacks_certificates);
            assert_eq!(found.is_some(), wanted.is_some(), "{found:?}");
            assert!(
                found
                    .zip(wanted)
                    .is_none_or(|(all, part)| all.contains(part))
            );
        }
    }
}
