//! When a certificate is ordered. Pure.

use fleet::acme::HostStatus;

/// The pause after the first order for a host. Each further one is four times as long, so at most
/// five begin in an hour: Let's Encrypt allows that many to fail.
const PAUSE_MS_MIN: u64 = 15_000;
const PAUSE_MS_MAX: u64 = 3_600_000;
/// The longest pause that a CA can ask for.
pub(super) const RETRY_AFTER_MS_MAX: u64 = 7 * 86_400_000;

/// What matters of a stored certificate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
    /// It was ordered from another CA, such as one for tests.
    pub(super) is_foreign: bool,
}

impl Held {
    /// The last third of its life is the time to overcome failures.
    fn is_due(self, now_ms: u64) -> bool {
        let third_ms = self.until_ms.saturating_sub(self.from_ms) / 3;
        self.is_foreign || now_ms >= self.until_ms - third_ms
    }
}

/// What the leader knows of the CA.
pub(super) struct Contact<'a> {
    pub(super) directory: &'a str,
    /// Its time; only a guess if there is an `error`.
    pub(super) now_ms: u64,
    /// Why no order can begin now.
    pub(super) error: Option<&'a str>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    Record(HostStatus),
    /// Records the status first. So the pause holds also if this leader dies during the order.
    Order(HostStatus),
}

pub(super) fn decide(
    known: Option<&HostStatus>,
    held: Option<Held>,
    contact: &Contact<'_>,
) -> Step {
    let fresh = HostStatus {
        directory: contact.directory.to_owned(),
        expires_ms: held.map(|held| held.until_ms),
        ..HostStatus::default()
    };
    let same = known.filter(|known| known.directory == contact.directory);
    let mut status = same.unwrap_or(&fresh).clone();
    let is_new = status.expires_ms != fresh.expires_ms;
    status.expires_ms = fresh.expires_ms;
    let wait_ms = status.retry_ms.saturating_sub(contact.now_ms);
    if held.is_some_and(|held| !held.is_due(contact.now_ms)) {
        // A guess of the time must not end a pause.
        if is_new || contact.error.is_none() {
            status = fresh;
        }
    } else if let Some(error) = contact.error {
        status.error = Some(error.to_owned());
    } else if wait_ms == 0 || wait_ms > 2 * RETRY_AFTER_MS_MAX {
        // No pause is that long, unless the clock of the CA was wrong.
        let pause_ms = PAUSE_MS_MIN.saturating_mul(4_u64.saturating_pow(status.attempts));
        status.retry_ms = contact.now_ms.saturating_add(pause_ms.min(PAUSE_MS_MAX));
        status.attempts = status.attempts.saturating_add(1);
        return Step::Order(status);
    }
    if known == Some(&status) {
        Step::Wait
    } else {
        Step::Record(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELD: Held = Held {
        from_ms: 0,
        until_ms: 900_000,
        is_foreign: false,
    };

    fn at(second: u64) -> Contact<'static> {
        Contact {
            directory: "a",
            now_ms: second * 1_000,
            error: None,
        }
    }

    /// The seconds at which orders begin, if none gives a better certificate.
    fn orders(held: Option<Held>) -> Vec<u64> {
        let (mut known, mut orders) = (None, Vec::new());
        for second in 0..9_000 {
            let step = decide(known.as_ref(), held, &at(second));
            orders.extend(matches!(step, Step::Order(_)).then_some(second));
            if let Step::Order(status) | Step::Record(status) = step {
                known = Some(status);
            }
        }
        orders
    }

    #[test]
    fn orders_begin_in_the_last_third_and_back_off_to_one_an_hour() {
        assert_eq!(orders(None), [0, 15, 75, 315, 1_275, 4_875, 8_475]);
        assert_eq!(orders(Some(HELD))[..3], [600, 615, 675]);
        assert_eq!(
            orders(Some(Held {
                is_foreign: true,
                ..HELD
            }))[0],
            0
        );
    }

    #[test]
    fn a_guess_of_the_time_neither_begins_an_order_nor_ends_a_pause() {
        let Step::Order(paused) = decide(None, Some(HELD), &at(600)) else {
            panic!("it is due")
        };
        let step = |contact| decide(Some(&paused), Some(HELD), &contact);
        let error = Some("down");
        assert_eq!(step(Contact { error, ..at(1) }), Step::Wait);
        assert!(matches!(
            step(Contact { error, ..at(999) }),
            Step::Record(_)
        ));
        assert!(matches!(
            step(Contact {
                directory: "b",
                ..at(601)
            }),
            Step::Order(_)
        ));
    }
}
