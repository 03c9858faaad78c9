//! The lines of `site status` about the services of a standby.

use api_types::Call;
use api_types::operations::ListSiteServices;
use client::remote::Remote;
use serde_json::Value;
use service::spec::Standby;

/// Services whose problem is printed. The JSON has all.
const LISTED_MAX: usize = 10;

/// Also adds the services to `json`. They are no problem of the site: it can take over without.
pub(crate) async fn rows(remote: &Remote, json: &mut Value) -> Vec<(&'static str, String)> {
    let (answer, mut listed) = match remote.call(Call::<ListSiteServices>::new()).await {
        Ok(answer) => answer,
        Err(error) => return vec![("services", format!("unknown: {error}"))],
    };
    json["services"] = listed["services"].take();
    let counts = Standby::ALL.into_iter().filter_map(|mode| {
        let all = || {
            answer
                .services
                .iter()
                .filter(|service| service.standby == mode)
        };
        let (ready, count) = (
            all().filter(|service| service.problem.is_none()).count(),
            all().count(),
        );
        match mode {
            _ if count == 0 => None,
            Standby::Cold => Some(format!("{count} cold")),
            _ => Some(format!("{ready} of {count} {}", mode.name())),
        }
    });
    let counts = counts.collect::<Vec<_>>().join(", ");
    let problems = answer.services.iter().filter_map(|service| {
        let problem = service.problem.as_ref()?;
        Some(("not ready", format!("{}: {problem}", service.name)))
    });
    let summary = (!counts.is_empty()).then_some(("services", counts));
    summary
        .into_iter()
        .chain(problems.take(LISTED_MAX))
        .collect()
}
