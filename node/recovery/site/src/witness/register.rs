//! What a witness knows of each pairing, and how it answers. Pure.
//!
//! Each run of `site pair` is a new pairing, with a random number. A standby never takes back its
//! report to a witness that it has left, so that report must not count for a later pairing.

use cluster_types::site::{Site, SiteRole};
use rt::Instant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A pairing is never forgotten, because a delayed request could bring back an old position.
const PAIRINGS_MAX: usize = 1_000;

/// The newest that a witness has heard of a pairing. It only grows, in the order of the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) epoch: u64,
    /// Version of the role of this epoch's standby. Zero until it has reported.
    pub(crate) version: u64,
    /// Whether that standby lets the witness renew leases of this epoch.
    pub(crate) allows_leases: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// From the primary.
    Renew { pairing: u64, epoch: u64 },
    /// From the standby.
    Report { pairing: u64, position: Position },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    /// The position after the request. It is on disk.
    pub(crate) position: Position,
    /// The witness has granted no lease of that epoch for at least this long.
    pub(crate) idle_ms: u64,
}

pub(super) struct Register {
    pub(super) positions: BTreeMap<u64, Position>,
    /// The last grant for each pairing, or the start of its epoch.
    granted: BTreeMap<u64, Instant>,
    /// The process before this one may have granted leases until then.
    started: Instant,
}

impl Position {
    /// What a standby reports.
    pub(crate) fn of(site: &Site) -> Self {
        Position {
            epoch: site.state.epoch,
            version: site.state.version,
            allows_leases: site.state.role == SiteRole::Standby,
        }
    }

    pub(crate) fn grants(self, epoch: u64) -> bool {
        self.epoch == epoch && self.allows_leases
    }
}

impl Request {
    pub(crate) fn renew(site: &Site, pairing: u64) -> Self {
        let epoch = site.state.epoch;
        Request::Renew { pairing, epoch }
    }

    pub(crate) fn report(site: &Site, pairing: u64) -> Self {
        let position = Position::of(site);
        Request::Report { pairing, position }
    }
}

impl Register {
    pub(super) fn new(positions: BTreeMap<u64, Position>, now: Instant) -> Self {
        Register {
            positions,
            granted: BTreeMap::new(),
            started: now,
        }
    }

    /// Returns the answer, and whether the positions must be saved before it is sent.
    pub(super) fn step(
        &mut self,
        request: Request,
        now: Instant,
    ) -> Result<(Answer, bool), String> {
        let (pairing, heard) = match request {
            Request::Report { pairing, position } => (pairing, position),
            // A primary proves that earlier epochs have ended, but cannot allow its own leases.
            Request::Renew { pairing, epoch } => {
                let position = Position {
                    epoch,
                    version: 0,
                    allows_leases: false,
                };
                (pairing, position)
            }
        };
        let before = self.positions.get(&pairing).copied();
        if before.is_none() && self.positions.len() >= PAIRINGS_MAX {
            return Err(format!(
                "it already has the maximum of {PAIRINGS_MAX} pairings: use a new witness"
            ));
        }
        let position = before.map_or(heard, |before| before.max(heard));
        // A late report must not allow leases again after the standby has begun to take over.
        assert!(before <= Some(position));
        let is_report = matches!(request, Request::Report { .. });
        assert!(
            is_report || before == Some(position) || !position.allows_leases,
            "a primary allows its own leases"
        );
        self.positions.insert(pairing, position);
        let is_granted = matches!(request, Request::Renew { epoch, .. } if position.grants(epoch));
        if is_granted || before.is_none_or(|before| before.epoch < position.epoch) {
            self.granted.insert(pairing, now);
        }
        let idle = now.since(*self.granted.get(&pairing).unwrap_or(&self.started));
        let idle_ms = u64::try_from(idle.as_millis()).unwrap_or(u64::MAX);
        // The standby counts this time towards the end of the primary's lease.
        assert!(!is_granted || idle_ms == 0);
        Ok((Answer { position, idle_ms }, before != Some(position)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn at(ms: u64) -> Instant {
        Instant(Duration::from_millis(ms))
    }

    fn report(epoch: u64, version: u64, allows_leases: bool) -> Request {
        let position = Position {
            epoch,
            version,
            allows_leases,
        };
        Request::Report {
            pairing: 7,
            position,
        }
    }

    fn renews(register: &mut Register, epoch: u64, ms: u64) -> bool {
        let stepped = register.step(Request::Renew { pairing: 7, epoch }, at(ms));
        stepped.unwrap().0.position.grants(epoch)
    }

    #[test]
    fn only_the_newest_report_of_the_standby_allows_leases() {
        let mut register = Register::new(BTreeMap::new(), at(0));
        assert!(!renews(&mut register, 1, 0), "an empty witness");
        for (request, is_saved, expected) in [
            (report(1, 5, true), true, true),
            (report(1, 6, false), true, false),
            (report(1, 5, true), false, false),
            (report(1, 7, true), true, true),
            (report(1, 6, false), false, true),
            (
                Request::Renew {
                    pairing: 8,
                    epoch: 9,
                },
                true,
                true,
            ),
            (
                Request::Renew {
                    pairing: 7,
                    epoch: 2,
                },
                true,
                false,
            ),
            (report(1, 9, true), false, false),
            (report(2, 3, true), true, false),
        ] {
            assert_eq!(register.step(request, at(0)).unwrap().1, is_saved);
            assert_eq!(renews(&mut register, 1, 0), expected, "after {request:?}");
        }
        assert!(renews(&mut register, 2, 0));
    }

    #[test]
    fn idle_time_counts_from_the_last_grant_or_from_a_restart() {
        let idle = |register: &mut Register, request, ms| {
            register.step(request, at(ms)).unwrap().0.idle_ms
        };
        let mut register = Register::new(BTreeMap::new(), at(0));
        assert_eq!(idle(&mut register, report(1, 5, true), 100), 0);
        assert!(renews(&mut register, 1, 200));
        assert_eq!(idle(&mut register, report(1, 6, false), 500), 300);
        assert!(!renews(&mut register, 1, 600));
        assert_eq!(idle(&mut register, report(1, 6, false), 700), 500);
        let mut restarted = Register::new(register.positions, at(900));
        assert_eq!(idle(&mut restarted, report(1, 6, false), 950), 50);
    }

    #[test]
    fn full_witness_refuses_new_pairings_and_serves_the_others() {
        let mut register = Register::new(BTreeMap::new(), at(0));
        let mut knows = |pairing| {
            let request = Request::Renew { pairing, epoch: 1 };
            register.step(request, at(0)).is_ok()
        };
        assert!((0..PAIRINGS_MAX as u64).all(&mut knows));
        assert_eq!([knows(u64::MAX), knows(0)], [false, true]);
    }
}
