//! The value of `stack restore --at`. A time that is misread as a later one chooses a point that
//! has the mistake in it, so nothing is guessed.

use crate::args::to_millis;
use crate::{Error, table};
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

/// How far the clock that gave the time may be ahead of this one.
const SKEW_MS_MAX: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeOrAge {
    /// Milliseconds since the Unix epoch.
    Time(u64),
    Age(Duration),
}

impl TimeOrAge {
    /// Milliseconds since the Unix epoch. Refuses a time in the future.
    pub(super) fn unix_ms(self, now_ms: u64) -> Result<u64, Error> {
        match self {
            TimeOrAge::Age(age) => Ok(now_ms.saturating_sub(to_millis(age))),
            TimeOrAge::Time(unix_ms) if unix_ms <= now_ms + SKEW_MS_MAX => Ok(unix_ms),
            TimeOrAge::Time(unix_ms) => Err(Error::usage(
                format!("{} is in the future", table::time(unix_ms)),
                format!("check its time zone: it is {} now", table::time(now_ms)),
            )),
        }
    }
}

impl FromStr for TimeOrAge {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let time = parse_time(text).map(TimeOrAge::Time);
        let age = humantime::parse_duration(text).ok().map(TimeOrAge::Age);
        time.or(age).ok_or(
            "use a time with its zone, such as 2026-12-24T18:30:00Z or 2026-12-24T19:30+01:00, or \
             an age, such as 20m",
        )
    }
}

/// RFC 3339, also with a space, without seconds, or with PostgreSQL's offset in hours.
fn parse_time(text: &str) -> Option<u64> {
    const DATE_LEN: usize = "2026-12-24".len();
    const MINUTES_LEN: usize = "2026-12-24T18:30".len();

    let zone_at = text.rfind(['Z', '+', '-']).filter(|at| *at > DATE_LEN)?;
    let (local, zone) = text.split_at(zone_at);
    let local = local.trim_end();
    let seconds = if local.len() == MINUTES_LEN {
        ":00"
    } else {
        ""
    };

    let local = humantime::parse_rfc3339_weak(&format!("{local}{seconds}")).ok()?;
    let local_ms = to_millis(local.duration_since(UNIX_EPOCH).ok()?);
    local_ms.checked_add_signed(-60_000 * offset_minutes(zone)?)
}

/// `zone` is such as `Z`, `+01`, `-0330` or `+05:30`.
fn offset_minutes(zone: &str) -> Option<i64> {
    let digits = zone[1..].replace(':', "");
    let (hours, minutes) = match digits.len() {
        0 if zone == "Z" => return Some(0),
        2 => (digits.as_str(), "0"),
        4 => digits.split_at_checked(2)?,
        _ => return None,
    };

    let minutes = 60 * hours.parse::<i64>().ok()? + minutes.parse::<i64>().ok()?;
    match &zone[..1] {
        "+" => Some(minutes),
        "-" => Some(-minutes),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENING_MS: u64 = 1_798_137_000_000;

    #[test]
    fn a_time_needs_its_zone_and_an_age_its_unit() {
        for text in [
            "2026-12-24T18:30:00Z",
            "2026-12-24T18:30Z",
            "2026-12-24T19:30:00+01:00",
            "2026-12-24 18:30:00.000307+00",
            "2026-12-24 15:00:00 -0330",
        ] {
            assert_eq!(text.parse(), Ok(TimeOrAge::Time(EVENING_MS)), "{text}");
        }
        assert_eq!("1h30m".parse(), Ok(TimeOrAge::Age(Duration::from_mins(90))));

        for text in [
            "2026-12-24 18:30:00",
            "2026-12-24",
            "2",
            "2026-12-24T18:30+é",
        ] {
            assert!(text.parse::<TimeOrAge>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_time_in_the_future_is_refused() {
        let time = TimeOrAge::Time(EVENING_MS);
        assert!(time.unix_ms(EVENING_MS - 1_000).is_ok());
        assert!(time.unix_ms(EVENING_MS - 3_600_000).is_err());
    }
}
