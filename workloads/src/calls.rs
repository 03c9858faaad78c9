//! Results of users' calls to services, and their measures. Pure.

use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    pub service: String,
    pub began: Duration,
    /// When a copy answered; `None` if no copy did.
    pub answered: Option<Duration>,
    /// Whether the first copy that was tried answered.
    pub first_try: bool,
}

/// Computes a measure over the calls that began in `begin..end`, for one service or for all.
pub fn compute(
    calls: &[Call],
    measure: &str,
    service: Option<&str>,
    (begin, end): (Duration, Duration),
) -> Option<f64> {
    let mine = |call: &&Call| {
        service.is_none_or(|name| call.service == name) && call.began >= begin && call.began < end
    };
    let mine: Vec<&Call> = calls.iter().filter(mine).collect();
    if mine.is_empty() {
        return None;
    }
    let millis = |span: Duration| span.as_micros() as f64 / 1e3;
    match measure {
        "calls_lost" => Some(mine.iter().filter(|call| call.answered.is_none()).count() as f64),
        "calls_lost_percent" => {
            let lost = mine.iter().filter(|call| call.answered.is_none()).count();
            Some(lost as f64 * 100.0 / mine.len() as f64)
        }
        "calls_retried_percent" => {
            let again = mine.iter().filter(|call| !call.first_try).count();
            Some(again as f64 * 100.0 / mine.len() as f64)
        }
        "call_ms" => {
            let answered = mine
                .iter()
                .filter_map(|call| Some(call.answered? - call.began));
            answered.max().map(millis)
        }
        "call_gap_ms" => {
            let answers = mine.iter().filter_map(|call| call.answered);
            let mut moments: Vec<Duration> = answers.chain([begin, end]).collect();
            moments.sort_unstable();
            let gaps = moments.windows(2).map(|pair| pair[1] - pair[0]);
            gaps.max().map(millis)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A call of `service`. `first_try` says whether the first copy answered.
    fn call(service: &str, began: u64, answered: Option<u64>, first_try: bool) -> Call {
        Call {
            service: service.to_owned(),
            began: at(began),
            answered: answered.map(at),
            first_try,
        }
    }

    #[test]
    fn calls_are_measured_by_span_and_service() {
        let calls = [
            call("web", 0, None, false), // before the span
            call("web", 100, Some(105), true),
            call("web", 300, Some(1_305), false),
            call("solo", 400, None, false),
            call("web", 500, Some(504), true),
            call("web", 700, None, false),
        ];
        let take = |measure, service| compute(&calls, measure, service, (at(100), at(2_000)));
        assert_eq!(take("calls_lost", Some("web")), Some(1.0));
        assert_eq!(take("calls_lost", None), Some(2.0));
        assert_eq!(take("calls_lost_percent", Some("web")), Some(25.0));
        assert_eq!(take("calls_retried_percent", Some("web")), Some(50.0));
        assert_eq!(take("call_ms", Some("web")), Some(1_005.0));
        assert_eq!(take("call_ms", Some("solo")), None, "no call was answered");
        // Answers at 105, 504 and 1305, and the span ends at 2000.
        assert_eq!(take("call_gap_ms", Some("web")), Some(801.0));
        assert_eq!(take("call_gap_ms", Some("solo")), Some(1_900.0));
        assert_eq!(take("calls_lost", Some("nobody")), None);
    }
}
