//! Commands about leases that a site refuses.

use super::*;
use base::error::Refusal;
use kv::command::{LeaseRevoke, Refused};

#[test]
fn a_refused_expiry_restarts_the_timer_but_a_refused_revocation_does_not() {
    let outcome = Outcome {
        done: Some(Done::Refused(Refused {
            reason: Refusal::NotPrimary.into(),
            ..Refused::default()
        })),
        ..Outcome::default()
    };
    let leases = vec![ExpiredLease { id: 1, renewals: 0 }];
    let mut touched = Vec::new();
    for op in [
        Op::LeaseExpire(LeaseExpire { leases }),
        Op::LeaseRevoke(LeaseRevoke { id: 2 }),
    ] {
        record_effects(&entry(1, op).entry.data, &outcome, &mut touched, &mut false);
    }
    assert_eq!(touched, [LeaseId(1)]);
}
