//! The replicated state of ramps: of a rollout that moves traffic to its new version, and of a
//! gradual resume.
//!
//! The scheduler starts the tasks of a step and begins its hold. It sees no calls: the leader
//! watches the hold (`manager::calls`), and ends it with a command.

use super::model::Service;
use serde::{Deserialize, Serialize};
use service::ramp::Ramp;
use service::spec::Mode;
use service::status::Phase;

/// What a ramp raises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RampKind {
    /// The share of the new version.
    Rollout,
    /// The admitted share.
    Resume,
}

/// A step of a ramp that is being watched. A verdict is valid only for an equal one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hold {
    pub kind: RampKind,
    pub percent: u32,
    /// Time stamp of its beginning, milliseconds.
    pub since_ms: u64,
}

impl Service {
    /// The ramp of an unfinished rollout, until its last step has passed. Meanwhile old tasks stay.
    /// A return to a version that was rolled out before has none: the other one may be broken.
    pub fn ramp(&self) -> Option<&Ramp> {
        let spec = &self.current.spec;
        let is_unfinished = matches!(self.rollout.phase, Phase::Running | Phase::Paused);
        let has_tasks = spec.replicas > 0 || spec.mode == Mode::Global;
        let ramp = spec.update.ramp.as_ref()?;
        let has_steps = (self.rollout.canary as usize) < ramp.steps_percent.len();
        (is_unfinished && has_tasks && has_steps && !self.current.rolled_out).then_some(ramp)
    }

    /// The share of calls for the tasks of the current version. None: no distinction.
    pub fn current_percent(&self) -> Option<u32> {
        let rollout = &self.rollout;
        match (rollout.phase, self.ramp()) {
            // The current version is the old one again.
            (Phase::RollingBack, _) if rollout.is_aborted => Some(100),
            (_, None) => self.current.spec.traffic.current_percent,
            (Phase::Running, Some(ramp)) => {
                // Until the tasks of a step run, the share is that of the step before.
                let begun =
                    rollout.canary as usize + usize::from(rollout.canary_since_ms.is_some());
                Some(begun.checked_sub(1).map_or(0, |at| ramp.steps_percent[at]))
            }
            (_, Some(_)) => Some(0),
        }
    }

    /// The steps that are being watched.
    pub fn holds(&self) -> impl Iterator<Item = Hold> + use<> {
        let rollout = || {
            let ramp = self.ramp().filter(|_| self.rollout.is_moving())?;
            Some(Hold {
                kind: RampKind::Rollout,
                percent: ramp.steps_percent[self.rollout.canary as usize],
                since_ms: self.rollout.canary_since_ms?,
            })
        };
        let resumed = self
            .admitted
            .filter(|admitted| admitted.resumed_from_percent.is_some());
        let resume = resumed.map(|share| Hold {
            kind: RampKind::Resume,
            percent: share.percent,
            since_ms: share.since_ms,
        });
        let holds = [rollout(), resume].into_iter().flatten();
        holds.take(if self.removing { 0 } else { 2 })
    }

    /// The settings for both kinds of ramps.
    pub fn ramp_settings(&self) -> Ramp {
        self.current.spec.update.ramp.clone().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{SimulatedCluster, spec};
    use base::types::{ServiceId, WorkerId};
    use service::class::Class;
    use service::slo::Slo;
    use service::status::Availability;

    const WEB: ServiceId = ServiceId(1);

    /// A service whose rollout to version 2 has just begun.
    fn ramping(replicas: u32) -> SimulatedCluster {
        let mut world = SimulatedCluster::new(7, 3);
        world.create(spec("web", replicas));
        world.converge(20_000);
        world.revise(WEB, |spec| {
            spec.update.ramp = Some(Ramp::default());
            spec.command.push("2".to_owned());
        });
        world
    }

    /// Running tasks of the versions 1 and 2, and the share of the current one.
    fn state(world: &SimulatedCluster) -> ([usize; 2], Option<u32>) {
        let count = |version| {
            let tasks = world.view.tasks.values();
            let running = tasks.filter(|task| task.is_available());
            running.filter(|task| task.version == version).count()
        };
        ([1, 2].map(count), world.service(1).current_percent())
    }

    fn web(world: &mut SimulatedCluster) -> &mut Service {
        world.view.services.get_mut(&WEB).unwrap()
    }

    /// T-30.
    #[test]
    fn old_tasks_stay_until_the_last_step_has_passed() {
        for (replicas, new_tasks) in [(1, [1; 5]), (4, [1, 1, 2, 3, 4]), (10, [1, 3, 5, 8, 10])] {
            let (mut world, mut before) = (ramping(replicas), 0);
            for (new, percent) in new_tasks.into_iter().zip([10, 25, 50, 75, 100]) {
                assert_eq!(world.service(1).current_percent(), Some(before));
                // Longer than the hold and than the time limit of a task.
                world.run(150_000);
                assert_eq!(state(&world), ([replicas as usize, new], Some(percent)));
                let holds = world.service(1).holds().map(|hold| hold.percent);
                assert!(holds.eq([percent]));
                web(&mut world).rollout.pass_step();
                before = percent;
            }
            world.converge(20_000);
            assert_eq!(state(&world), ([0, replicas as usize], None));
            assert_eq!(world.service(1).rollout.phase, Phase::Completed);
        }
    }

    #[test]
    fn an_old_task_makes_room_for_a_new_replica() {
        let mut world = SimulatedCluster::new(7, 3);
        let mut spread = spec("web", 2);
        spread.placement.replicas_per_node_max = 1;
        world.create(spread);
        world.converge(20_000);
        world.revise(WEB, |spec| {
            spec.update.ramp = Some(Ramp::default());
            spec.command.push("2".to_owned());
        });
        world.run(30_000);
        assert_eq!(state(&world), ([2, 1], Some(10)));

        world.revise(WEB, |spec| spec.replicas = 3);
        for percent in [10, 25, 50, 75, 100] {
            world.run(150_000);
            let holds = world.service(1).holds().map(|hold| hold.percent);
            assert!(holds.eq([percent]), "the ramp does not reach {percent}%");
            web(&mut world).rollout.pass_step();
        }
        world.converge(20_000);
        assert_eq!(state(&world), ([0, 3], None));
    }

    #[test]
    fn without_old_tasks_there_is_no_ramp() {
        let mut world = ramping(0);
        world.revise(WEB, |spec| spec.replicas = 3);
        world.converge(20_000);
        assert_eq!(state(&world), ([0, 3], None));
    }

    #[test]
    fn a_pause_takes_calls_and_tasks_from_the_new_version() {
        let mut world = ramping(4);
        world.run(30_000);
        web(&mut world).rollout.phase = Phase::Paused;
        assert_eq!(state(&world), ([4, 1], Some(0)));
        assert_eq!(world.service(1).holds().count(), 0);
        world.run(30_000);
        assert_eq!(state(&world), ([4, 0], Some(0)));
    }

    #[test]
    fn a_rollback_during_the_ramp_gives_all_calls_to_the_old_version() {
        let mut world = ramping(4);
        world.run(30_000);
        let now_ms = world.now_ms;
        web(&mut world).roll_back(now_ms);
        assert_eq!(state(&world), ([4, 1], Some(100)));
        world.converge(20_000);
        assert_eq!(state(&world), ([4, 0], None));
    }

    #[test]
    fn an_update_to_the_previous_version_has_no_ramp() {
        let mut world = ramping(2);
        world.run(30_000);
        world.revise(WEB, |spec| drop(spec.command.pop()));
        assert_eq!(world.service(1).current_percent(), None);
        world.converge(20_000);
        assert_eq!(state(&world), ([2, 0], None));
    }

    #[test]
    fn a_third_version_replaces_the_second_and_begins_with_the_first_step() {
        let mut world = ramping(2);
        world.run(30_000);
        web(&mut world).rollout.pass_step();
        world.run(30_000);
        world.revise(WEB, |spec| spec.command.push("3".to_owned()));
        world.run(30_000);
        assert_eq!(state(&world), ([2, 0], Some(10)));
    }

    /// The workers of the running tasks of a version, the oldest task first.
    fn workers(world: &SimulatedCluster, version: u64) -> Vec<WorkerId> {
        let running = world.view.tasks.values().filter(|task| task.is_available());
        let right = running.filter(|task| task.version == version);
        right.filter_map(|task| task.worker).collect()
    }

    #[test]
    fn a_drain_goes_on_during_a_hold_and_after_a_pause() {
        let mut world = ramping(3);
        world.run(30_000);
        let (old, new) = (workers(&world, 1), workers(&world, 2));
        // The first slot has both versions.
        let other = *old[1..]
            .iter()
            .find(|worker| !new.contains(worker))
            .unwrap();
        world.worker(other).availability = Availability::Drain;
        world.run(30_000);
        assert!(!workers(&world, 1).contains(&other));
        assert_eq!(state(&world), ([3, 1], Some(10)));

        let mut world = ramping(1);
        world.run(30_000);
        let old = workers(&world, 1)[0];
        assert_ne!(workers(&world, 2), [old]);
        world.worker(old).availability = Availability::Drain;
        web(&mut world).rollout.phase = Phase::Paused;
        world.run(30_000);
        assert_ne!(workers(&world, 1), [old]);
        assert_eq!(state(&world), ([1, 0], Some(0)));
    }

    #[test]
    fn an_old_task_stays_when_its_worker_is_back() {
        let mut world = ramping(1);
        world.run(30_000);
        let old = workers(&world, 1)[0];
        world.cut(old, false);
        world.run(40_000);
        assert_eq!(state(&world), ([0, 1], Some(10)));
        world.cut(old, true);
        world.run(30_000);
        assert_eq!(state(&world), ([1, 1], Some(10)));
    }

    #[test]
    fn the_loss_of_all_workers_does_not_end_a_ramp() {
        let mut world = ramping(1);
        world.run(30_000);
        let all = Vec::from_iter(world.view.workers.keys().copied());
        for is_connected in [false, true] {
            all.iter()
                .for_each(|worker| world.cut(*worker, is_connected));
            world.run(40_000);
        }
        assert_eq!(state(&world), ([1, 1], Some(10)));
    }

    #[test]
    fn the_fix_for_a_version_that_does_not_run_has_no_ramp() {
        let mut world = SimulatedCluster::new(7, 3);
        world.bad.insert((WEB, 1));
        world.create(spec("web", 2));
        while world.failed < 2 || state(&world).0[0] > 0 {
            world.step(250);
        }
        world.revise(WEB, |spec| {
            spec.update.ramp = Some(Ramp::default());
            spec.command.push("2".to_owned());
        });
        world.converge(60_000);
        assert_eq!(state(&world), ([0, 2], None));
    }

    #[test]
    fn a_rollback_keeps_class_feature_and_objective() {
        for had_port in [true, false] {
            let mut spec = spec("web", 1);
            spec.expose.extend(had_port.then_some(80));
            let mut web = Service::new(WEB, spec.clone());
            spec.command.push("2".to_owned());
            (spec.expose, spec.class) = (vec![80], Class::Critical);
            spec.feature = Some("shop".parse().unwrap());
            spec.slo = Some(Slo::new("99".parse().unwrap()));
            web.set_spec(spec, 0);
            web.roll_back(0);
            let spec = &web.current.spec;
            assert_eq!(spec.class, Class::Critical);
            assert_eq!([spec.feature.is_some(), spec.slo.is_some()], [had_port; 2]);
        }
    }
}
