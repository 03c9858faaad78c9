//! The auth mode of a scenario's cluster.

use super::{Action, Scenario, Step};
use serde::{Deserialize, Serialize};

/// The command with which an operator makes a cluster require authentication.
const REQUIRE: &str = "cluster auth required";

/// The auth mode with which a cluster is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Auth {
    Off,
    /// Nodes have certificates, clients have an API key, and all connections use TLS.
    Required,
}

impl Scenario {
    /// Whether the cluster of every run is created with `auth = required`.
    pub fn requires_auth(&self) -> bool {
        self.cluster.auth == Some(Auth::Required)
    }

    /// Whether the cluster of every run requires authentication, from the start or after a step.
    pub fn has_auth(&self) -> bool {
        let requires =
            |step: &Step| matches!(&step.action, Action::Command { line, .. } if line == REQUIRE);
        self.requires_auth() || self.step.iter().any(requires)
    }

    /// Whether each seed decides the auth mode.
    pub fn may_draw_auth(&self) -> bool {
        self.cluster.auth.is_none() && !self.has_auth()
    }

    /// What does not fit the auth mode.
    pub(crate) fn auth_problem(&self) -> Option<&'static str> {
        let needs_auth = |step: &Step| {
            matches!(
                step.action,
                Action::StealCertificate { .. } | Action::WithholdTokens { .. }
            )
        };
        (self.step.iter().any(needs_auth) && !self.requires_auth() && self.cluster.machines < 1.0)
            .then_some("a step needs certificates: set cluster.auth = \"required\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(text: &str) -> String {
        Scenario::parse(text).unwrap_err().to_string()
    }

    #[test]
    fn settings_that_a_run_would_ignore_are_refused() {
        for (text, reason) in [
            (
                "cluster = { machines = 1, auth = 'off' }",
                "with authentication",
            ),
            ("cluster = { machines = 1, nodes = [5] }", "3 managers"),
            ("cluster.machines = 5", "cluster.machines is a share"),
            ("workload.generated.services = 1", "needs workers"),
        ] {
            assert!(problem(text).contains(reason), "{text}");
        }
    }

    #[test]
    fn auth_must_fit_steps_and_clients() {
        let step = "[[step]]\nat_s = 1\ndo = { kind = \"withhold_tokens\", for_s = 1 }\n";
        assert!(problem(step).contains("set cluster.auth"));
        let required = "[cluster]\nauth = \"required\"\n";
        assert!(Scenario::parse(&format!("{required}{step}")).is_ok());
        let streams = format!("{required}[workload]\nstreams = true\n");
        assert!(Scenario::parse(&streams).is_ok());
    }
}
