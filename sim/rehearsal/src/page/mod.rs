//! A result for people: one self-contained page, and a summary for the terminal.
//!
//! Both have the sentences of `verdict` and of `advice`, which puts each `remedy` into words. The
//! files of `assets` draw the page. `ci/browser/replay-page` tests it in a browser.

mod advice;
mod remedy;
mod summary;
#[cfg(test)]
mod tests;
mod verdict;

pub use self::advice::override_file;
pub use summary::summary;

use crate::Rehearsal;
use blueprint::Blueprint;
use serde_json::json;
use service::spec::Mode;
use verdict::{Class, Grade, counted};

/// The page. It loads nothing from the network, and shows all names as text.
pub fn html(cluster: &Blueprint, result: &Rehearsal) -> String {
    let machines = cluster.machines.iter().map(
        |machine| json!({ "name": machine.name, "zone": machine.zone(), "role": machine.role }),
    );
    let services = cluster.services.iter().map(|service| {
        json!({
            "name": service.spec.name,
            "replicas": (service.spec.mode == Mode::Replicated).then_some(service.spec.replicas),
            "start_ms": service.start_or_default_ms(),
            "is_assumed": service.start_ms.is_none(),
        })
    });
    let judged = result.outages.iter().map(|row| {
        let grades = Vec::from_iter(row.effects.iter().map(Grade::of));
        json!({ "class": Class::of(&row.outage), "grades": grades })
    });
    let data = json!({
        "about": about(cluster, result),
        "load_balancer_ms": cluster.settings.load_balancer_ms,
        "floating_ip": cluster.settings.floating_ip,
        "verdict": verdict::verdict(result),
        "advice": advice::advice(cluster, result),
        "machines": Vec::from_iter(machines),
        "services": Vec::from_iter(services),
        "judged": Vec::from_iter(judged),
        "pause_ms_max": verdict::PAUSE_MS_MAX,
        "result": result,
    });
    include_str!("../../assets/page.html")
        .replace("/* style */", include_str!("../../assets/style.css"))
        .replace("/* script */", include_str!("../../assets/page.js"))
        // No name may end the element.
        .replace("/* data */", &data.to_string().replace('<', "\\u003c"))
}

/// What was rehearsed, in one line.
fn about(cluster: &Blueprint, result: &Rehearsal) -> String {
    let zones = match remedy::zones(cluster.machines.iter()) {
        0 => String::new(),
        zones => format!(" in {}", counted(zones, "zone")),
    };
    format!(
        "{} on {}{zones}: {}, {}",
        counted(cluster.services.len(), "service"),
        counted(cluster.machines.len(), "machine"),
        counted(result.outages.len(), "outage"),
        counted(
            result.outages.iter().map(|row| row.runs as usize).sum(),
            "simulated run"
        ),
    )
}
