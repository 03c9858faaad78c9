//! When the unanswered attempts of a probe amount to a fault, and to which. Pure.
//!
//! Attempts overlap, and any one that completes passes the probe. So packet loss or a slow path
//! fails no probe. They are counted, not timed: a deadline would blame the target for a local
//! stall.

use cluster_types::fitness::MachineFault;
use std::time::Duration;
use worker_protocol::probe::FAILURE_WINDOW;

/// Attempts after which a fault in the network is certain.
const NETWORK_ATTEMPTS: usize = 8;
/// The same for a proxy that does not respond. It may only be busy, and its worker may replace it.
pub(super) const PROXY_ATTEMPTS: usize = 14;
/// Time between two attempts.
pub(super) const ATTEMPT_INTERVAL: Duration = FAILURE_WINDOW
    .checked_div(NETWORK_ATTEMPTS as u32)
    .expect("the divisor is not zero");

/// How far an attempt has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// This machine could not send it, so it says nothing about the target.
    NotSent,
    Connecting,
    Refused,
    WrongMachine,
    Connected,
    Greeted,
}

/// The fault that these incomplete attempts prove, if any. The oldest comes first.
pub(super) fn fault_of(attempts: &[Progress]) -> Option<MachineFault> {
    let mut sent = attempts.to_vec();
    sent.retain(|progress| *progress != Progress::NotSent);
    let recent = sent.last_chunk::<NETWORK_ATTEMPTS>()?;
    let count = |wanted| recent.iter().filter(|it| **it == wanted).count();

    if count(Progress::Connected) + count(Progress::Greeted) == 0 {
        return Some(if count(Progress::WrongMachine) > 0 {
            MachineFault::WrongMachine
        } else if count(Progress::Refused) > 0 {
            MachineFault::Refused
        } else {
            MachineFault::NoConnection
        });
    }

    // The newest ones may not have had the time to get that far.
    if count(Progress::Greeted) + 2 >= NETWORK_ATTEMPTS {
        return Some(MachineFault::LargePackets);
    }
    (sent.len() >= PROXY_ATTEMPTS).then_some(MachineFault::NoResponse)
}

#[cfg(test)]
mod tests {
    use super::Progress::*;
    use super::*;

    #[test]
    fn each_fault_needs_enough_attempts() {
        for (progress, count, fault) in [
            (Connecting, NETWORK_ATTEMPTS, MachineFault::NoConnection),
            (Refused, NETWORK_ATTEMPTS, MachineFault::Refused),
            (Greeted, NETWORK_ATTEMPTS, MachineFault::LargePackets),
            (Connected, PROXY_ATTEMPTS, MachineFault::NoResponse),
        ] {
            assert_eq!(fault_of(&vec![progress; count - 1]), None);
            assert_eq!(fault_of(&vec![progress; count]), Some(fault));
        }
    }

    #[test]
    fn local_errors_prove_nothing() {
        assert_eq!(fault_of(&[NotSent; 2 * PROXY_ATTEMPTS]), None);
    }

    #[test]
    fn a_machine_that_dies_during_an_attempt_has_no_mtu_problem() {
        let mut attempts = vec![Greeted];
        attempts.extend([Connecting; NETWORK_ATTEMPTS - 1]);
        assert_eq!(fault_of(&attempts), None);

        attempts.push(Connecting);
        assert_eq!(fault_of(&attempts), Some(MachineFault::NoConnection));
    }
}
