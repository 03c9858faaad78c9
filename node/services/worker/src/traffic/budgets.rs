//! Carries the counts of error budgets from one proxy to the next, also over a reboot.
//!
//! A proxy counts in memory. The worker notes how these counts grow, and saves its notes. When a
//! proxy counts anew, the worker adds the notes to its answers until they have left the window.

use crate::disk::Disk;
use crate::traffic::proxy_handle::ProxyHandle;
use api_types::slo::BudgetCounts;
use api_types::traffic::WorkerTraffic;
use base::types::ServiceId;
use rt::Clock;
use serde::{Deserialize, Serialize};
use service::slo::{Slo, Tally};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// A crash of the proxy or the machine loses the calls of at most this time.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// A stop of the worker does not wait longer for a proxy or a disk that hangs.
const SAVE_MAX: Duration = Duration::from_secs(1);
/// Slots of a window. A call leaves the sum with its slot.
const SLOTS: u64 = 60;

pub(crate) type Histories = BTreeMap<ServiceId, History>;

pub(crate) struct Budgets {
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    pub(crate) proxy: Arc<dyn ProxyHandle>,
    /// Locked while the proxy answers, so that its answers are noted in their order.
    pub(crate) histories: Mutex<Histories>,
}

impl Budgets {
    /// What the proxy has counted, with the budgets of those before it.
    pub(crate) async fn traffic(&self) -> Result<WorkerTraffic, String> {
        let mut histories = self.histories.lock().await;
        let mut traffic = self.proxy.traffic().await?;
        let now_ms = self.clock.wall_ms();
        for service in &mut traffic.services {
            match &mut service.outcomes.budget {
                Some(counts) => histories
                    .entry(service.service)
                    .or_default()
                    .merge(counts, now_ms),
                None => drop(histories.remove(&service.service)),
            }
        }
        // A service that is missing may be one that a new proxy does not know yet.
        histories.retain(|_, history| history.expires_ms > now_ms);
        Ok(traffic)
    }

    pub(crate) async fn save_repeatedly(self: Arc<Self>) {
        loop {
            self.clock.sleep(SAVE_INTERVAL).await;
            self.save().await;
        }
    }

    pub(crate) async fn save_at_stop(&self) {
        self.clock.timeout(SAVE_MAX, self.save()).await.ok();
    }

    async fn save(&self) {
        self.traffic().await.ok(); // Without a proxy, the earlier notes are saved.
        let histories = self.histories.lock().await.clone();
        if !histories.is_empty()
            && let Err(error) = self.disk.save_budgets(&histories).await
        {
            tracing::warn!(%error, "cannot save the counts of error budgets");
        }
    }
}

/// The calls to one service. Times are those of the wall clock: no other one outlasts a reboot.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct History {
    /// The last answer of a proxy.
    last: Option<BudgetCounts>,
    /// The calls of that proxy, by the beginning of their slot.
    current: BTreeMap<u64, Tally>,
    /// The same for all proxies before it, and for how long they have counted.
    former: BTreeMap<u64, Tally>,
    former_ms: u64,
    expires_ms: u64,
}

impl History {
    /// Notes what is new in `counts`, and adds the calls of former proxies to it.
    fn merge(&mut self, counts: &mut BudgetCounts, now_ms: u64) {
        let Slo {
            window_ms,
            latency_ms,
            ..
        } = counts.slo;
        let mut new = counts.total;
        match self.last.take() {
            Some(last) if last.slo.latency_ms != latency_ms => *self = History::default(),
            Some(last)
                if last.count_id != counts.count_id || last.counted_ms > counts.counted_ms =>
            {
                self.former_ms += last.counted_ms;
                for (slot_ms, calls) in std::mem::take(&mut self.current) {
                    *self.former.entry(slot_ms).or_default() += calls;
                }
            }
            Some(last) => {
                new.calls = new.calls.saturating_sub(last.total.calls);
                new.bad = new.bad.saturating_sub(last.total.bad);
            }
            None => {}
        }
        (self.last, self.expires_ms) = (Some(counts.clone()), now_ms.saturating_add(window_ms));
        *self
            .current
            .entry(now_ms - now_ms % (window_ms / SLOTS).max(1))
            .or_default() += new;
        for slots in [&mut self.current, &mut self.former] {
            slots.retain(|slot_ms, _| slot_ms.abs_diff(now_ms) < window_ms);
        }
        counts.counted_ms += self.former_ms;
        self.former
            .values()
            .for_each(|calls| counts.window += *calls);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_of_former_proxies_count_once_until_they_leave_the_window() {
        let mut saved = serde_json::to_vec(&History::default()).unwrap();
        let mut ask = |count_id, calls, latency_ms, now_ms| {
            let slo = Slo {
                window_ms: 60_000,
                latency_ms,
                ..Slo::new("99".parse().unwrap())
            };
            let total = Tally { calls, bad: 1 };
            let mut counts = BudgetCounts {
                slo,
                count_id,
                counted_ms: 10,
                total,
                window: total,
                recent: [total; 3],
            };
            let mut history: History = serde_json::from_slice(&saved).unwrap();
            history.merge(&mut counts, now_ms);
            saved = serde_json::to_vec(&history).unwrap();
            (counts.window.calls, counts.window.bad, counts.counted_ms)
        };
        assert_eq!(ask(1, 5, None, 0), (5, 1, 10));
        assert_eq!(ask(1, 7, None, 10_000), (7, 1, 10));
        assert_eq!(ask(2, 1, None, 20_000), (8, 2, 20));
        assert_eq!(ask(2, 1, None, 60_000), (3, 1, 20));
        assert_eq!(
            ask(3, 1, Some(9), 61_000),
            (1, 1, 10),
            "other calls are bad"
        );
    }
}
