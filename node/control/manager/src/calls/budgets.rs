//! Error budgets, from the counts of all workers. Managers keep nothing about them.

use api_types::slo::ErrorBudget;
use api_types::traffic::WorkerTraffic;
use base::types::ServiceId;
use scheduler::model::Service;
use service::slo::Tally;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Budgets(BTreeMap<ServiceId, Sum>);

#[derive(Clone, Copy, Default)]
struct Sum {
    /// The shortest time for which a proxy has counted.
    counted_ms: Option<u64>,
    window: Tally,
    recent: [Tally; 3],
}

impl Budgets {
    pub fn add(&mut self, report: &WorkerTraffic) {
        for service in &report.services {
            let Some(counts) = &service.outcomes.budget else {
                continue;
            };
            let sum = self.0.entry(service.service).or_default();
            sum.counted_ms = Some(counts.counted_ms.min(sum.counted_ms.unwrap_or(u64::MAX)));
            sum.window += counts.window;
            for (sum, calls) in sum.recent.iter_mut().zip(counts.recent) {
                *sum += calls;
            }
        }
    }

    /// None if the service has no objective.
    pub fn of(&self, service: &Service) -> Option<ErrorBudget> {
        let (spec, sum) = (&service.current.spec, self.0.get(&service.id));
        let (slo, sum) = (spec.slo?, sum.copied().unwrap_or_default());
        let objective = slo.objective_percent;
        Some(ErrorBudget {
            service: spec.name.clone(),
            slo,
            window: sum.window,
            covered_ms: sum.counted_ms.unwrap_or(0).min(slo.window_ms),
            left_percent: 100.0 * objective.budget_left(sum.window),
            burn_rates: sum.recent.map(|calls| objective.burn_rate(calls)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api_types::slo::BudgetCounts;
    use api_types::traffic::ServiceTraffic;
    use service::Spec;
    use service::slo::Slo;

    /// N-F6.
    #[test]
    fn counts_are_added_before_the_budget_is_computed() {
        let (slo, mut budgets) = (Slo::new("99".parse().unwrap()), Budgets::default());
        for (calls, bad, counted_ms) in [(990, 0, 7_000), (10, 5, 9_000)] {
            let (window, mut traffic) = (Tally { calls, bad }, ServiceTraffic::default());
            traffic.outcomes.budget = Some(BudgetCounts {
                count_id: 1,
                slo,
                counted_ms,
                total: window,
                window,
                recent: [Tally::default(), Tally::of(bad > 0), window],
            });
            let services = vec![traffic];
            budgets.add(&WorkerTraffic {
                services,
                ..WorkerTraffic::default()
            });
        }
        let mut spec = Spec::new("web", &["a"]);
        spec.slo = Some(slo);
        let budget = budgets.of(&Service::new(ServiceId(0), spec)).unwrap();
        assert_eq!((budget.left_percent, budget.covered_ms), (50.0, 7_000));
        assert_eq!(budget.burn_rates, [0.0, 50.0, 0.5]);
    }
}
