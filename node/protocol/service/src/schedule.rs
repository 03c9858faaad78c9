//! The times of a scheduled job, in the notation of cron, in UTC.
//!
//! No library parses them: managers of all versions must accept exactly the same texts.

use crate::Spec;
use crate::spec::RestartCondition;
use std::ops::RangeInclusive;

const MINUTE_MS: u64 = 60_000;
const DAY_MINUTES: u64 = 24 * 60;
/// The longest wait is for a 29 February that is a certain day of the week.
const SEARCH_DAYS_MAX: u64 = 41 * 366;
const MONTHS: &str = "jan feb mar apr may jun jul aug sep oct nov dec";
const WEEKDAYS: &str = "sun mon tue wed thu fri sat";

/// Each field has one bit for each of its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// As in cron: if both the day and the weekday are restricted, one of them is enough.
    is_either_day: bool,
}

impl Schedule {
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = match text {
            "@hourly" => "0 * * * *",
            "@daily" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" => "0 0 1 1 *",
            text => text,
        };
        let fields: Vec<&str> = text.split_whitespace().collect();
        let [minute, hour, day, month, weekday] = fields[..] else {
            return Err(
                "write minute, hour, day, month and weekday, such as `30 2 * * *`".to_owned(),
            );
        };
        let weekdays = field("weekday", weekday, 0..=7, WEEKDAYS)?;
        Ok(Schedule {
            minutes: field("minute", minute, 0..=59, "")?,
            hours: field("hour", hour, 0..=23, "")?,
            days: field("day", day, 1..=31, "")?,
            months: field("month", month, 1..=12, MONTHS)?,
            weekdays: weekdays | (weekdays >> 7), // 0 and 7 are Sunday.
            is_either_day: !day.starts_with('*') && !weekday.starts_with('*'),
        })
    }

    /// The first time after `after_ms`, milliseconds since the Unix epoch. None: never.
    pub fn next_ms(&self, after_ms: u64) -> Option<u64> {
        let first = after_ms / MINUTE_MS + 1;
        let today = first / DAY_MINUTES;
        let days = (today..today + SEARCH_DAYS_MAX).filter(|day| self.has_day(*day));
        let mut minutes =
            days.flat_map(|day| first.max(day * DAY_MINUTES)..(day + 1) * DAY_MINUTES);
        let found = minutes.find(|at| has(self.minutes, at % 60) && has(self.hours, at / 60 % 24));
        found?.checked_mul(MINUTE_MS)
    }

    /// `day` counts from the Unix epoch, a Thursday.
    fn has_day(&self, day: u64) -> bool {
        let (month, of_month) = month_and_day(day);
        let (date, weekday) = (has(self.days, of_month), has(self.weekdays, (day + 4) % 7));
        has(self.months, month)
            && if self.is_either_day {
                date || weekday
            } else {
                date && weekday
            }
    }
}

impl Spec {
    pub(crate) fn check_schedule(&self, faults: &mut Vec<String>) {
        let Some(text) = &self.schedule else { return };
        match Schedule::parse(text).map(|schedule| schedule.next_ms(0)) {
            Ok(Some(_)) => {}
            Ok(None) => faults.push(format!("`schedule` is {text:?}: there is no such day")),
            Err(why) => faults.push(format!("`schedule` is {text:?}: {why}")),
        }
        if self.restart.condition == RestartCondition::Always {
            faults.push(
                "`schedule` needs tasks that exit: set `restart.condition` to never or on-failure"
                    .to_owned(),
            );
        }
    }
}

fn has(bits: u64, value: u64) -> bool {
    bits & (1 << value) != 0
}

/// Parses a list of `*`, `N` or `N-M`, each with an optional `/STEP`.
fn field(what: &str, text: &str, range: RangeInclusive<u64>, names: &str) -> Result<u64, String> {
    let (min, max) = range.into_inner();
    let value = |word: &str| {
        let named = (min..)
            .zip(names.split_whitespace())
            .find(|(_, name)| name.eq_ignore_ascii_case(word));
        let number = named
            .map(|(number, _)| number)
            .or_else(|| word.parse().ok());
        number.filter(|number| (min..=max).contains(number))
    };
    let item = |item: &str| {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step = step.parse().ok().filter(|step| (1..=max).contains(step))?;
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (value(first)?, value(last)?),
            None if range == "*" => (min, max),
            None if range != item => (value(range)?, max),
            None => (value(range)?, value(range)?),
        };
        let values = (first..=last).step_by(step as usize);
        values
            .map(|value| 1_u64 << value)
            .reduce(|all, bit| all | bit)
    };
    let bits = text
        .split(',')
        .try_fold(0, |all, part| Some(all | item(part)?));
    bits.ok_or_else(|| {
        format!("the {what} must be *, or values from {min} to {max} such as 1,3-5 or */2")
    })
}

/// Month and day of the month, both from 1, of a day since the Unix epoch.
fn month_and_day(day: u64) -> (u64, u64) {
    // Counted from 1 March 1600, so that a leap day is the last day of each period.
    let mut day = (day + 135_080) % 146_097;
    day -= (day / 36_524).min(3) * 36_524;
    day %= 1_461;
    day -= (day / 365).min(3) * 365;
    let mut month = 3;
    for length in [31, 30, 31, 30, 31, 31, 30, 31, 30, 31, 31] {
        if day < length {
            break;
        }
        day -= length;
        month = month % 12 + 1;
    }
    (month, day + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_time_is_that_of_the_calendar() {
        let monday_s = 1_704_067_200; // 2024-01-01 00:00
        let day = DAY_MINUTES;
        for (text, minutes) in [
            ("* * * * *", 1),
            ("*/15 2-4 * * *", 120),
            ("@daily", day),
            ("30 0 * * 7", 6 * day + 30),
            ("0 0 13 * FRI", 4 * day),
            ("0 0 29 feb *", 59 * day),
            ("0 0 31 4,12 *", 365 * day),
            ("@yearly", 366 * day),
        ] {
            let next_ms = Schedule::parse(text).unwrap().next_ms(monday_s * 1_000);
            assert_eq!(next_ms, Some((monday_s + minutes * 60) * 1_000), "{text}");
        }
        // 2000 is a leap year, 2100 is not.
        assert_eq!(
            [11_016, 47_540, 47_541].map(month_and_day),
            [(2, 29), (2, 28), (3, 1)]
        );
        assert_eq!(Schedule::parse("0 0 30 2 *").unwrap().next_ms(0), None);
        assert_eq!(Schedule::parse("@daily").unwrap().next_ms(u64::MAX), None);
    }

    #[test]
    fn invalid_schedules_are_refused() {
        for text in [
            "",
            "* * * *",
            "60 * * * *",
            "*/0 * * * *",
            "5-1 * * * *",
            "* * 0 * *",
            ", * * * *",
        ] {
            assert!(Schedule::parse(text).is_err(), "{text}");
        }
    }
}
