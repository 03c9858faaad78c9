//! Commands whose result a procedure prescribes. An election may make the operator repeat them.

use super::Run;
use crate::cluster::operator::must_repeat;
use crate::cluster::shell::Printed;
use scenarios::Failure;

impl Run {
    /// Runs a command that must succeed.
    pub(super) async fn succeed(&self, line: &str) -> Result<Printed, Failure> {
        let leader = self.cluster.leader();
        let mut printed = self.command(line).await;
        if must_repeat(&self.cluster, printed.exit, leader.as_deref()) {
            printed = self.command(line).await;
        }
        printed.into_success()
    }

    /// Runs a command that must fail, and print `reason`.
    pub(super) async fn expect_refusal(
        &self,
        line: &str,
        reason: &str,
    ) -> Result<Printed, Failure> {
        let mut printed = self.command(line).await;
        // A disk stall can cause an election, during which the refusal has another reason.
        for _ in 0..3 {
            let is_leaderless = printed.exit != 0 && printed.text.contains("there is no leader");
            if !is_leaderless || printed.text.contains(reason) {
                break;
            }
            self.pause(3_500..4_500).await;
            printed = self.command(line).await;
        }
        printed.into_refusal(reason)
    }
}
