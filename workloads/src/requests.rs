//! The requests that reached tasks, with their measures and their check. Pure.
//!
//! Tasks record them, so they show what the proxies did, and not what the proxies report.

use crate::ledger::TaskProcess;
use base::types::TaskId;
use scenarios::{Failure, failure};
use std::collections::BTreeMap;
use std::time::Duration;

/// Names of the measures.
pub const MEASURES: [&str; 5] = [
    "requests",
    "requests_per_second",
    "requests_at_once",
    "requests_after_stop",
    "requests_newest_percent",
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// Chosen by the sender, anew for each of its tries.
    pub id: u64,
    pub is_post: bool,
    pub service: String,
    pub task: TaskId,
    pub attempt: u32,
    pub version: u64,
    /// The worker whose proxy has forwarded it.
    pub proxy: String,
    pub arrived: Duration,
    /// When the task was done with it, or ended.
    pub ended: Option<Duration>,
}

/// Computes a measure over the requests that arrived in `begin..end`, for one service or for all.
/// `runs` are the processes of the tasks.
pub fn compute(
    requests: &[Request],
    runs: &[TaskProcess],
    measure: &str,
    service: Option<&str>,
    (begin, end): (Duration, Duration),
) -> Option<f64> {
    let is_mine = |request: &&Request| {
        service.is_none_or(|name| request.service == name)
            && (begin..end).contains(&request.arrived)
    };
    let mine: Vec<&Request> = requests.iter().filter(is_mine).collect();
    let count = match measure {
        "requests" => mine.len(),
        "requests_per_second" => {
            most_at_once(&mine, |request| request.arrived + Duration::from_secs(1))
        }
        "requests_at_once" => most_at_once(&mine, |request| request.ended.unwrap_or(Duration::MAX)),
        "requests_after_stop" => mine
            .iter()
            .filter(|request| is_after_stop(request, runs))
            .count(),
        "requests_newest_percent" => {
            let known = runs
                .iter()
                .filter(|run| run.started < end && service.is_none_or(|name| run.service == name));
            let newest = known.map(|run| run.version).max();
            let count = mine
                .iter()
                .filter(|request| Some(request.version) == newest)
                .count();
            return Some(count as f64 * 100.0 / mine.len().max(1) as f64);
        }
        _ => return None,
    };
    Some(count as f64)
}

/// The largest number of requests of one proxy that count at the same time. Each one counts from
/// its arrival `until` some time.
fn most_at_once(requests: &[&Request], until: impl Fn(&Request) -> Duration) -> usize {
    let mut counting: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
    let mut most = 0;
    for request in requests {
        let ends = counting.entry(&request.proxy).or_default();
        ends.retain(|end| *end > request.arrived);
        ends.push(until(request));
        most = most.max(ends.len());
    }
    most
}

fn is_after_stop(request: &Request, runs: &[TaskProcess]) -> bool {
    runs.iter().any(|run| {
        (run.task, run.attempt) == (request.task, request.attempt)
            && run.stop_requested.is_some_and(|at| at < request.arrived)
    })
}

/// Describes the first POST that reached tasks twice, although it was sent once.
pub fn repeated_post(requests: &[Request]) -> Option<Failure> {
    let mut seen = BTreeMap::new();
    let mut posts = requests.iter().filter(|request| request.is_post);
    posts.find_map(|again| {
        let first = seen.insert(again.id, again)?;
        Some(failure!(AtMostOnce, "request_repeated: the proxy of {} sent POST {} to task {} at {:.3?}, and to task {} at {:.3?}",
            again.proxy, again.id, first.task, first.arrived, again.task, again.arrived
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(id: u64, proxy: &str, arrived_ms: u64, ended_ms: u64) -> Request {
        Request {
            id,
            proxy: proxy.to_owned(),
            arrived: Duration::from_millis(arrived_ms),
            ended: Some(Duration::from_millis(ended_ms)),
            ..Request::default()
        }
    }

    #[test]
    fn limits_are_measured_for_each_proxy() {
        let requests = [
            request(1, "w1", 0, 500),
            request(2, "w2", 100, 600),
            request(3, "w1", 400, 700),
            request(4, "w1", 500, 800),
            request(5, "w1", 1_000, 1_100),
        ];
        let span = (Duration::ZERO, Duration::MAX);
        let take = |measure| compute(&requests, &[], measure, None, span);
        assert_eq!(take("requests"), Some(5.0));
        assert_eq!(take("requests_at_once"), Some(2.0));
        assert_eq!(take("requests_per_second"), Some(3.0));
    }

    #[test]
    fn only_a_post_must_not_arrive_twice() {
        let mut requests = [request(1, "w1", 0, 1), request(1, "w1", 2, 3)];
        assert_eq!(repeated_post(&requests), None);
        requests
            .iter_mut()
            .for_each(|request| request.is_post = true);
        assert!(repeated_post(&requests).is_some());
    }
}
