//! Tests of ramps, admitted shares, degradation levels and feature switches.

use super::*;
use service::class::Class;
use service::policy::DegradationLevel;
use service::spec::OnFailure;
use service::status::Phase;

fn web() -> Spec {
    let mut spec = spec("web", 2);
    spec.expose = vec![80];
    spec
}

fn admit(percent: u32) -> Command {
    let name = "web".to_owned();
    Command::ServiceAdmit { name, percent }
}

fn resume() -> Command {
    let name = "web".to_owned();
    Command::ServiceResumeCalls { name }
}

impl TestFleet {
    fn put_web(&mut self, spec: Spec) {
        let condition = PutCondition::None;
        self.apply_ok(Command::ServicePut { spec, condition });
        self.start_all();
    }

    /// Runs the scheduler, and lets the tasks that it assigns start at once.
    fn start_all(&mut self) {
        loop {
            self.converge();
            let mut states = self.states().into_iter();
            match states.find(|(_, state)| *state == State::Assigned) {
                Some((task, _)) => self.report(task, State::Running),
                None => return,
            }
        }
    }

    /// A verdict on the step that is held.
    fn verdict(&self, has_passed: bool) -> Command {
        let web = self.service("web");
        Command::RampVerdict {
            service: web.id,
            version: web.current.version,
            hold: web.holds().next().unwrap(),
            has_passed,
            reason: "seen".to_owned(),
        }
    }

    fn admitted_percent(&self) -> Option<u32> {
        let policy = self.cluster.fleet.switches.policy(self.service("web"));
        policy.admitted_percent
    }
}

/// A rollout that holds its first step.
fn ramping(on_failure: OnFailure) -> TestFleet {
    let (mut test, mut spec) = (TestFleet::with_workers(&["w1"]), web());
    test.put_web(spec.clone());
    spec.command.push("2".to_owned());
    (spec.update.ramp, spec.update.on_failure) = (Some(Default::default()), on_failure);
    test.put_web(spec);
    test
}

/// T-30.
#[test]
fn a_verdict_counts_once_and_an_abort_rolls_back() {
    let mut test = ramping(OnFailure::Rollback);
    assert_eq!(test.service("web").current_percent(), Some(10));
    let (passed, late) = (test.verdict(true), test.verdict(false));
    test.apply_ok(passed.clone());
    assert_eq!(test.event_kinds(), ["service.ramp.passed"]);
    test.start_all();
    for ignored in [passed, late] {
        test.apply_ok(ignored);
        assert_eq!(test.service("web").current_percent(), Some(25));
    }
    test.apply_ok(test.verdict(false));
    let kinds = ["service.ramp.aborted", "service.rolled_back"];
    assert_eq!(test.event_kinds(), kinds);
    let web = test.service("web");
    assert_eq!(web.current.template_version, 1);
    assert_eq!(web.current_percent(), Some(100));
}

#[test]
fn a_paused_ramp_holds_its_step_again() {
    let mut test = ramping(OnFailure::Pause);
    let aborted = test.verdict(false);
    test.apply_ok(aborted.clone());
    let web = test.service("web");
    assert_eq!(
        (web.rollout.phase, web.current_percent()),
        (Phase::Paused, Some(0))
    );
    let (name, paused) = ("web".to_owned(), false);
    test.apply_ok(Command::ServicePause { name, paused });
    test.start_all();
    test.apply_ok(aborted);
    assert_eq!(test.service("web").current_percent(), Some(10));
}

/// N-S9, N-F14.
#[test]
fn a_stop_outlasts_updates_and_a_gradual_resume_takes_all_steps() {
    let mut test = ramping(OnFailure::Rollback);
    test.refused(resume(), "is not limited");
    test.refused(admit(101), "0 to 100");
    test.apply_ok(admit(0));
    let name = "web".to_owned();
    test.apply_ok(Command::ServiceRollBack { name });
    test.put_web(web());
    assert_eq!(test.admitted_percent(), Some(0));
    for percent in [10, 25, 50, 75, 100] {
        test.apply_ok(resume());
        assert_eq!(test.admitted_percent(), Some(percent));
        test.apply_ok(test.verdict(true));
    }
    assert_eq!(test.service("web").admitted, None);
}

/// N-S3.
#[test]
fn an_aborted_resume_returns_to_where_it_began() {
    let mut test = TestFleet::new();
    test.create(web());
    test.apply_ok(admit(30));
    test.apply_ok(resume());
    test.apply_ok(test.verdict(true));
    assert_eq!(test.admitted_percent(), Some(75));
    test.apply_ok(test.verdict(false));
    assert_eq!(test.admitted_percent(), Some(30));
    assert_eq!(test.service("web").holds().count(), 0);
}

/// N-F13.
#[test]
fn levels_and_switches_become_the_policy_of_a_service() {
    let (mut test, mut spec) = (TestFleet::new(), web());
    let level = |level| Command::DegradationSet { level };
    let switch = |name: &str, is_category, is_enabled| Command::FeatureSet {
        name: name.to_owned(),
        is_category,
        is_enabled,
    };
    spec.feature = Some("extras/search".parse().unwrap());
    test.put_web(spec.clone());
    test.refused(level(DegradationLevel::Emergency), "class critical");
    test.apply_ok(level(DegradationLevel::Severe));
    assert_eq!(test.event_kinds(), ["degradation.updated"]);
    assert_eq!(test.admitted_percent(), Some(50));
    spec.class = Class::Critical;
    test.put_web(spec);
    test.apply_ok(level(DegradationLevel::Emergency));
    assert_eq!(test.admitted_percent(), None);
    test.apply_ok(switch("extras", true, false));
    test.apply_ok(switch("search", false, true));
    assert_eq!(test.admitted_percent(), Some(0), "its category is off");
    test.apply_ok(switch("extras", true, true));
    assert_eq!(test.admitted_percent(), None);
    test.refused(switch("A", false, false), "a-z");
}

#[test]
fn a_ramp_that_could_not_divide_the_calls_is_refused() {
    let (mut test, mut spec) = (TestFleet::with_workers(&["w1"]), web());
    let put = |spec: &Spec| Command::ServicePut {
        spec: spec.clone(),
        condition: PutCondition::None,
    };
    test.put_web(spec.clone());
    (spec.expose, spec.update.ramp) = (vec![81], Some(Default::default()));
    test.refused(put(&spec), "do not have the port 81");
    spec = web();
    spec.command.push("2".to_owned());
    test.apply_ok(put(&spec));
    spec.update.ramp = Some(Default::default());
    test.refused(put(&spec), "started without a ramp");
}
