//! Services with a schedule. A slot gets a task at the first time of the schedule after its last
//! task has ended. So runs do not overlap, and all times without a leader cause one run together.

use super::change::Change;
use super::model::Service;
use super::reconcile::Round;
use super::slots::Slot;
use service::schedule::Schedule;
use service::{Desired, State};

impl<'a> Round<'a> {
    pub(super) fn run_on_schedule(&mut self, service: &'a Service, wanted: &[Slot<'a>]) {
        let text = service.current.spec.schedule.as_deref();
        let Some(Ok(schedule)) = text.map(Schedule::parse) else {
            return;
        };
        if service.rebalancing {
            // A run is never moved.
            let service = service.id;
            self.changes.push(Change::EndRebalance { service });
        }
        let version = service.current.template_version;
        for slot in wanted {
            for (at, task) in slot.live().enumerate() {
                // There are two if a lost task is back. A run that has begun keeps its version.
                if at > 0 || task.state == State::Pending && task.version != version {
                    self.set_desired(task, Desired::Stop);
                }
            }
            if !self.is_open(service, slot) {
                continue;
            }
            let ends = slot
                .tasks
                .iter()
                .map(|task| task.changed_ms.max(task.lost_ms.unwrap_or(0)));
            let after_ms = ends.fold(service.rollout.started_ms, u64::max);
            let calendar = &self.view.calendar;
            let next_date_ms = schedule.next_ms(calendar.date_ms(after_ms));
            let next_ms = next_date_ms.map(|date_ms| calendar.log_ms(date_ms));
            if !next_ms.is_some_and(|at_ms| self.is_due(at_ms)) {
                continue;
            }
            if self.view.is_run_by_hand(service) {
                self.check_every_pass();
            } else {
                self.add_task(service, slot, version, 0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{SimulatedCluster, spec};
    use base::types::TaskId;
    use service::spec::RestartCondition;

    #[test]
    fn a_job_runs_at_its_times_and_never_twice_at_once() {
        let mut world = SimulatedCluster::new(7, 2);
        let mut job = spec("job", 1);
        job.schedule = Some("* * * * *".to_owned());
        job.restart.condition = RestartCondition::Never;
        let id = world.create(job);
        let service = world.view.services.get_mut(&id).unwrap();
        service.reset_schedule(world.now_ms); // 1,000 s
        let starts = |world: &SimulatedCluster| {
            Vec::from_iter(
                world
                    .view
                    .tasks
                    .values()
                    .map(|task| task.created_ms / 1_000),
            )
        };
        world.run(150_000);
        assert_eq!(starts(&world), [1_020], "it still runs at 1,080 and 1,140");
        world.complete(TaskId(1));
        world.run(60_000);
        assert_eq!(starts(&world), [1_020, 1_200]);
        world.complete(TaskId(2));
        world.run(1_000);
        world.step(600_000); // Without a leader.
        world.run(10_000);
        world.complete(TaskId(3));
        world.run(50_000);
        assert_eq!(starts(&world), [1_020, 1_200, 1_811, 1_860]);
        let worker = world.view.tasks[&TaskId(4)].worker.unwrap();
        world.cut(worker, false);
        world.run(60_000);
        assert_eq!(
            starts(&world)[4..],
            [1_920],
            "a lost run does not block the next"
        );
        world.cut(worker, true);
        world.run(20_000);
        assert_eq!(
            world
                .view
                .tasks
                .values()
                .filter(|task| task.is_live())
                .count(),
            1
        );
    }
}
