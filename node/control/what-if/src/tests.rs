//! Small clusters whose answers can be checked by hand.

use crate::forecast::{Forecast, Work};
use crate::{Input, Manager, predict, risks};
use api_types::what_if::ServiceOutage::{self, UntilRepaired, UntilReplaced};
use api_types::what_if::{Risk, WhatIfAnswer, WhatIfRequest};
use base::error::Code;
use base::records::EntryContext;
use base::types::{NodeId, ServiceId, WorkerId};
use cluster_types::storage::{ReplicaReport, ReplicaState};
use scheduler::model::{Service, Status, Worker};
use scheduler::replicas::{ReplicaSet, StorageNode};
use service::spec::{Mode, Mount, RestartCondition};
use service::{Spec, State};
use topics::Command;
use worker_protocol::floating_ip::{AddressStatus, FloatingIp};

/// A machine with one CPU for each letter, which is its zone. The first ones are also managers.
fn cluster(zones: &str, managers: u64) -> Input {
    let mut input = Input::default();
    for (id, zone) in (1..).zip(zones.chars()) {
        let (name, labels) = (
            format!("m{id}"),
            [("zone".to_owned(), zone.to_string())].into(),
        );
        let mut worker = Worker {
            id: WorkerId(id),
            name: name.clone(),
            labels,
            status: Status::Ready,
            ..Worker::default()
        };
        worker.capacity.cpu_milli = 1_000;
        input.state.fleet.view.workers.insert(worker.id, worker);
        if id <= managers {
            let (node, address) = (NodeId(id), format!("10.0.0.{id}:1"));
            input.managers.push(Manager {
                id: node,
                name,
                address: address.clone(),
                is_voter: true,
                is_up: true,
            });
            input.apply(&Command::BrokerRegister {
                node,
                address,
                is_full: false,
                zone: None,
            });
        }
    }
    input
}

impl Input {
    fn apply(&mut self, command: &Command) {
        self.state
            .streams
            .apply(command, EntryContext::default())
            .unwrap();
    }

    fn topic(&mut self, name: &str, partitions: u32, replicas: u32) {
        self.apply(&Command::TopicCreate {
            name: name.to_owned(),
            partitions,
            replicas,
            settings: [].into(),
            offline: Default::default(),
        });
    }

    fn service(&mut self, name: &str, replicas: u32, change: fn(&mut Spec)) {
        let mut spec = Spec {
            replicas,
            labels: [("seaworthy.state".into(), "none".into())].into(),
            ..Spec::new(name, &["run"])
        };
        change(&mut spec);
        let mut next = Forecast::new(&self.state.fleet.view, 0);
        let id = ServiceId(next.view.services.len() as u64 + 1);
        next.view.services.insert(id, Service::new(id, spec));
        assert!(next.settle(0, &mut Work::default()));
        self.state.fleet.view = next.view;
    }

    fn ask(&self, down: &str, drain: &str, lose_disk: &str) -> WhatIfAnswer {
        let [down, drain, lose_disk] = [down, drain, lose_disk]
            .map(|text| text.split_whitespace().map(str::to_owned).collect());
        predict(
            self,
            &WhatIfRequest {
                down,
                drain,
                lose_disk,
            },
        )
        .unwrap()
    }

    fn risk(&self, name: &str) -> Risk {
        risks(self)
            .risks
            .into_iter()
            .find(|risk| risk.name == name)
            .unwrap()
    }
}

fn with_volume(spec: &mut Spec) {
    spec.volumes = vec![Mount {
        volume: "data".to_owned(),
        target: "/data".to_owned(),
        ..Mount::default()
    }];
}

fn large(spec: &mut Spec) {
    spec.resources.reservations.cpu_milli = 600;
}

fn services(answer: &WhatIfAnswer) -> Vec<(&str, ServiceOutage, usize)> {
    answer
        .services
        .iter()
        .map(|service| (&*service.name, service.outage, service.after))
        .collect()
}

#[test]
fn single_task_pauses_in_a_crash_but_not_after_a_drain() {
    let mut input = cluster("abc", 3);
    input.service("web", 1, |_| {});
    let crash = input.ask("zone=a", "", "");
    assert_eq!(services(&crash), [("web", UntilReplaced, 1)]);
    assert_eq!(
        (crash.managers.left, crash.tasks[0].to.as_deref()),
        (2, Some("m2"))
    );
    assert_eq!(input.ask("m1", "m1", "").outages, [""; 0]);
    assert_eq!(
        input.risk("service/web").commands,
        ["seaworthy service scale web 2 --wait"]
    );
}

#[test]
fn task_without_room_has_the_reason_of_the_scheduler() {
    let mut input = cluster("abc", 3);
    input.service("web", 3, large);
    let answer = input.ask("m2", "", "");
    assert_eq!(services(&answer), [("web", ServiceOutage::None, 2)]);
    assert!(
        answer.tasks[0]
            .reason
            .as_ref()
            .unwrap()
            .contains("not enough CPU")
    );
    assert!(
        risks(&input)
            .notes
            .concat()
            .contains("not enough CPU or memory for tasks of: web")
    );
}

#[test]
fn without_managers_nothing_moves_and_leases_end() {
    let mut input = cluster("abb", 3);
    input.service("leased", 1, |spec| spec.lease = true);
    input.service("web", 3, |_| {});
    let answer = input.ask("zone=b", "", "");
    assert_eq!(
        services(&answer),
        [
            ("leased", UntilRepaired, 0),
            ("web", ServiceOutage::None, 1)
        ]
    );
    assert_eq!(answer.outages, ["managers", "service/leased"]);
    assert_eq!(input.risk("managers").causes, ["zone=b"]);
    assert!(input.risk("service/leased").commands.is_empty());
}

#[test]
fn list_and_questions_name_the_same_outages() {
    for (zones, managers) in [
        ("aab", 3),
        ("abc", 3),
        ("abcc", 1),
        ("aabbc", 5),
        ("aaaa", 2),
    ] {
        let mut input = cluster(zones, managers);
        for replicas in 1..=3 {
            input.service(&format!("web{replicas}"), replicas, |_| {});
            input.service(&format!("leased{replicas}"), replicas, |spec| {
                spec.lease = true
            });
        }
        input.service("db", 1, with_volume);
        input.service("agent", 1, |spec| spec.mode = Mode::Global);
        let list = risks(&input);
        for cause in list.machines.iter().chain(&list.zones) {
            let listed = list.risks.iter().filter(|risk| risk.causes.contains(cause));
            let mut listed = Vec::from_iter(listed.map(|risk| risk.name.clone()));
            let mut outages = input.ask(cause, "", "").outages;
            listed.sort();
            outages.sort();
            assert_eq!(listed, outages, "{cause} of {zones}");
        }
    }
}

#[test]
fn silent_worker_is_no_copy_and_no_place() {
    let mut input = cluster("abcd", 1);
    input.service("web", 2, |spec| {
        spec.placement.constraints = vec!["node.name != m1".into(), "node.name != m3".into()]
    });
    assert_eq!(input.ask("m4", "", "").outages, [""; 0]);
    input.assume_down(WorkerId(2));
    let answer = input.ask("m4", "", "");
    assert_eq!(services(&answer), [("web", UntilRepaired, 0)]);
    assert_eq!(input.risk("service/web").causes, ["m4", "zone=d"]);
}

#[test]
fn failure_of_a_version_that_was_rolled_back_does_not_count() {
    let mut input = cluster("abc", 3);
    input.service("web", 1, |_| {});
    let before = input.risk("service/web");
    let tasks = &mut input.state.fleet.view.tasks;
    let mut failed = tasks.values().next().unwrap().clone();
    (failed.id.0, failed.version, failed.state) = (99, 2, State::Failed);
    tasks.insert(failed.id, failed);
    assert_eq!(input.risk("service/web"), before);
}

#[test]
fn topic_in_two_zones_is_still_told_to_replicate() {
    let mut input = cluster("aab", 3);
    input.topic("logs", 1, 1);
    let Risk {
        advice, commands, ..
    } = input.risk("topic/logs");
    assert!(advice.contains("topic set logs --replicas 3") && advice.contains("three zones"));
    assert!(commands.is_empty());
}

#[test]
fn database_names_its_callers_and_is_never_scaled() {
    let mut input = cluster("abc", 3);
    input.service("db", 1, with_volume);
    input.service("app", 2, |spec| {
        spec.env = [("URL".into(), "pg://web:1@db/web".into())].into()
    });
    input.service("web", 2, |spec| spec.upstreams = vec!["app:80".into()]);
    input.service("other", 2, |spec| {
        spec.env = [("NAME".into(), "db".into())].into()
    });
    assert_eq!(input.ask("", "m1", "").services[0].callers, ["app", "web"]);
    assert_eq!(
        input.ask("m1", "", "").outages,
        ["service/db", "service/app", "service/web"]
    );
    assert_eq!(
        input.ask("", "", "m1").outages,
        ["service/db", "service/app", "service/web", "volume/data"]
    );
    let risk = input.risk("service/db");
    assert!(
        risk.commands.is_empty() && risk.effect.contains("repaired"),
        "{risk:?}"
    );
    input
        .state
        .fleet
        .view
        .workers
        .get_mut(&WorkerId(1))
        .unwrap()
        .status = Status::Down;
    assert!(input.risk("service/db").effect.starts_with("Right now"));
}

#[test]
fn volumes_of_the_backup_schedule_count_as_backed_up() {
    for (all_volumes, named, expected) in [
        (false, "other", false),
        (false, "data", true),
        (true, "other", true),
    ] {
        let mut input = cluster("abc", 3);
        input.service("db", 1, with_volume);
        let status = std::sync::Arc::make_mut(&mut input.state.backup_status);
        let schedule = status.schedule.insert(Default::default());
        (schedule.all_volumes, schedule.volumes) = (all_volumes, vec![named.to_owned()]);
        assert_eq!(input.ask("", "", "m1").volumes[0].is_in_backups, expected);
        let notes = risks(&input).notes.concat();
        assert_eq!(notes.contains("backups do not include"), !expected);
    }
}

#[test]
fn peers_on_one_machine_are_told_to_move_apart() {
    let mut input = cluster("a", 1);
    for name in ["s-a", "s-b", "s-c"] {
        input.service(name, 1, |spec| {
            spec.stack = Some("s".to_owned());
            spec.placement.peer_group = Some("brokers".to_owned());
            if spec.name == "s-b" {
                with_volume(spec);
            }
        });
    }
    assert!(!input.risk("service/s-a").advice.contains("away from"));
    input.state.fleet.view.workers = cluster("abc", 1).state.fleet.view.workers;
    assert!(
        input
            .risk("service/s-a")
            .advice
            .contains("service rebalance s-a")
    );
    assert!(
        input
            .risk("service/s-b")
            .advice
            .contains("volume move data m3")
    );
    assert!(!input.risk("service/s-c").advice.contains("away from"));
}

/// Five managers, and a database on m1 whose volume is also on m2 and m3.
fn with_replicated_database(zones: &str) -> Input {
    let mut input = cluster(zones, 5);
    input.service("db", 1, |spec| {
        with_volume(spec);
        spec.volumes[0].replicated = true;
    });
    let view = &mut input.state.fleet.view;
    let set = ReplicaSet {
        volume: "data".to_owned(),
        copy: view.volumes.get("data").unwrap().copy.unwrap(),
        writer: WorkerId(1),
        wanted: [1, 2, 3].map(WorkerId).into(),
        voters: [1, 2, 3].map(NodeId).into(),
        reported_at: Some(Default::default()),
        ..ReplicaSet::default()
    };
    view.replica_sets
        .insert((set.volume.clone(), set.copy), set);
    for id in 1..=3 {
        let mut storage = StorageNode {
            node: Some(NodeId(id)),
            ..StorageNode::default()
        };
        storage.report.replicas.push(ReplicaReport {
            state: ReplicaState::Current,
            ..ReplicaReport::default()
        });
        view.storage.insert(WorkerId(id), storage);
    }
    input
}

#[test]
fn a_replicated_volume_needs_any_two_of_its_machines() {
    let input = with_replicated_database("abcde");
    let answer = input.ask("", "", "m1");
    assert_eq!(services(&answer), [("db", UntilReplaced, 1)]);
    assert_eq!(answer.outages, ["service/db"]);
    assert!(input.ask("m2", "", "").outages.is_empty());
    for down in ["m1 m2", "m2 m3"] {
        assert_eq!(
            services(&input.ask(down, "", "")),
            [("db", UntilRepaired, 0)]
        );
    }
    assert!(input.ask("", "", "m2 m3").volumes[0].is_lost);
    assert!(input.risk("service/db").advice.contains("failover time"));
    assert_eq!(risks(&input).risks.len(), 1);
    assert_eq!(
        with_replicated_database("abbcd").risk("volume/data").causes,
        ["zone=b"]
    );
}

#[test]
fn a_stack_has_the_fatal_machines_of_its_volumes_and_of_its_dependencies() {
    fn stateful(spec: &mut Spec) {
        with_volume(spec);
        spec.volumes[0].volume.clone_from(&spec.name);
        spec.stack = Some(spec.name[..1].to_owned());
        spec.placement.peer_group = spec.name.starts_with('k').then(|| "k".to_owned());
    }
    let mut input = cluster("aaa", 3);
    for name in ["a-db", "a-app", "b-app", "k-1", "k-2", "k-3"] {
        input.service(name, 1, stateful);
    }
    let fatal = |input: &Input| {
        let stacks = risks(input).stacks.into_iter();
        Vec::from_iter(stacks.map(|stack| stack.fatal_machines.join(" ")))
    };
    assert_eq!(fatal(&input), ["m1", "m2", ""]);
    input.calls.insert((ServiceId(3), ServiceId(1)));
    assert_eq!(fatal(&input), ["m1", "m1 m2", ""]);
    input.assume_down(WorkerId(3));
    assert_eq!(fatal(&input)[2], "m1 m2");
}

#[test]
fn failover_is_early_unless_many_machines_fail() {
    let mut input = cluster("abcde", 5);
    input.down_after_ms = 30_000;
    input.service("web", 1, |spec| spec.failover.delay_ms = 1_000);
    for (down, wait) in [("m1", "about 5 s"), ("m1 m2", "about 31 s")] {
        assert!(input.ask(down, "", "").services[0].summary.contains(wait));
    }
    assert!(!input.risk("service/web").effect.contains("repaired"));
}

#[test]
fn a_floating_ip_needs_a_quorum_and_another_candidate() {
    for (managers, candidates, is_lost) in [(3, 2, false), (3, 1, true), (1, 2, true)] {
        let mut input = cluster("aaa", managers);
        let mut ip = FloatingIp::new([10_u8, 0, 0, 9].into(), None);
        ip.holder = Some(WorkerId(1));
        ip.workers
            .extend((1..=candidates).map(|id| (WorkerId(id), AddressStatus::Ready)));
        input.state.fleet.floating_ips.insert(ip.address, ip);
        assert_eq!(input.ask("m1", "", "").floating_ips[0].is_lost, is_lost);
        assert!(input.ask("m2 m3", "", "").floating_ips.is_empty());
        let mut risks = risks(&input).risks.into_iter();
        assert_eq!(
            risks.any(|risk| risk.name == "floating-ip/10.0.0.9"),
            is_lost
        );
    }
}

#[test]
fn failing_tasks_are_no_copies() {
    let mut input = cluster("abc", 3);
    input.service("web", 2, |spec| {
        spec.restart.condition = RestartCondition::OnFailure
    });
    input
        .state
        .fleet
        .view
        .tasks
        .values_mut()
        .next()
        .unwrap()
        .restarting = true;
    assert_eq!(input.risk("service/web").causes, ["m2", "zone=b"]);
    for (state, count) in [
        (State::Starting, 1),
        (State::Failed, 1),
        (State::Complete, 0),
    ] {
        input
            .state
            .fleet
            .view
            .tasks
            .values_mut()
            .for_each(|task| task.state = state);
        assert_eq!(risks(&input).risks.len(), count, "{state}");
        assert_eq!(
            input.ask("", "m1", "").outages.len(),
            usize::from(state == State::Starting)
        );
    }
    input.service("agent", 1, |spec| {
        spec.mode = Mode::Global;
        spec.placement.constraints = vec!["node.name == gone".into()];
    });
    assert!(input.risk("service/agent").effect.starts_with("Right now"));
}

#[test]
fn jobs_and_a_single_zone_are_no_risks() {
    let mut input = cluster("aaa", 3);
    input.service("job", 1, |spec| {
        spec.restart.condition = RestartCondition::Never
    });
    input.service("agent", 1, |spec| spec.mode = Mode::Global);
    input.service("off", 0, |_| {});
    input.topic("orders", 3, 3);
    assert_eq!(risks(&input).risks, []);
    assert_eq!(input.ask("m1", "", "").outages, [""; 0]);
}

#[test]
fn commands_are_given_only_if_they_work() {
    let mut input = cluster("aab", 3);
    input.service("first", 1, large);
    input.service("second", 1, large);
    input.service("pinned", 2, |spec| {
        spec.placement.constraints = vec!["node.labels.zone != b".into()]
    });
    input.service("named", 2, |spec| {
        spec.placement.constraints = vec!["node.hostname == m1".into()]
    });
    assert!(input.risk("service/named").commands[0].contains("--constraint-rm node.hostname==m1"));
    assert_eq!(
        input.risk("service/first").commands[0],
        "seaworthy service update first --replicas 2 --spread zone --wait"
    );
    for (name, why) in [
        ("service/second", "not enough CPU"),
        ("service/pinned", "widen"),
    ] {
        let risk = input.risk(name);
        assert!(
            risk.commands.is_empty() && risk.advice.contains(why),
            "{risk:?}"
        );
    }
}

#[test]
fn a_service_is_scaled_only_if_it_is_known_to_be_stateless() {
    let mut input = cluster("abc", 3);
    input.service("cron", 1, |spec| spec.labels.clear());
    let risk = input.risk("service/cron");
    assert!(
        risk.commands.is_empty() && risk.advice.contains("x-state"),
        "{risk:?}"
    );
}

#[test]
fn replicas_with_separate_data_are_a_risk() {
    let mut input = cluster("aaa", 3);
    input.service("db", 2, |spec| {
        with_volume(spec);
        spec.volumes[0].per_replica = true;
        spec.labels.clear();
    });
    assert_eq!(input.risk("service/db").causes, ["m1", "m2"]);
}

#[test]
fn only_running_voters_count() {
    let mut input = cluster("aabc", 4);
    input.managers[3].is_voter = false;
    assert_eq!(
        input.risk("managers").commands,
        [
            "seaworthy cluster members promote m4",
            "seaworthy cluster members demote m2"
        ]
    );
    assert!(input.ask("m3 m4", "", "").managers.has_majority);
    input.managers[0].is_up = false;
    assert!(!input.ask("m3", "", "").managers.has_majority);
    assert!(input.risk("managers").advice.ends_with("down: m1."));
}

#[test]
fn nodes_with_one_address_fail_together() {
    let mut input = cluster("aaaa", 3);
    input
        .state
        .fleet
        .worker_details
        .or_default(WorkerId(4))
        .address = "10.0.0.1:2".to_owned();
    assert_eq!(input.ask("m4", "", "").managers.left, 2);
    input.managers[1].address = "10.0.0.1:3".to_owned();
    assert_eq!(input.risk("managers").causes, ["m1"]);
}

#[test]
fn topic_needs_three_replicas_in_three_zones() {
    let mut input = cluster("aabbc", 5);
    input.topic("orders", 5, 3);
    input.topic("logs", 5, 1);
    let answer = input.ask("", "", "m1");
    assert_eq!(answer.outages, ["topic/logs"]);
    assert_eq!(answer.topics[0].lost, answer.topics[0].without_majority);
    assert!(answer.notes.concat().contains(" gets "));
    assert!(input.risk("topic/orders").advice.contains("cluster.zone"));
    for (id, zone) in (1..).zip("aabbc".chars()) {
        input
            .state
            .streams
            .brokers
            .get_mut(&NodeId(id))
            .unwrap()
            .zone = Some(zone.to_string());
    }
    assert_eq!(
        input.risk("topic/orders").commands,
        ["seaworthy broker rebalance"]
    );
    assert_eq!(
        input.risk("topic/logs").commands,
        ["seaworthy topic set logs --replicas 3"]
    );
}

#[test]
fn selector_without_a_machine_is_an_error() {
    let input = cluster("abc", 3);
    let code = |down| {
        predict(
            &input,
            &WhatIfRequest {
                down,
                ..WhatIfRequest::default()
            },
        )
        .unwrap_err()
        .code
    };
    for selector in ["", "=", "m9", "zone=z", "rack=a"] {
        assert_eq!(code(vec![selector.to_owned()]), Code::NotFound);
    }
    for count in [0, 101] {
        assert_eq!(code(vec!["m1".to_owned(); count]), Code::InvalidArgument);
    }
}

#[test]
fn a_program_that_replicates_its_data_needs_a_quorum() {
    let mut input = cluster("aaa", 3);
    input.service("etcd", 3, |spec| {
        spec.labels = [("seaworthy.state".into(), "replicated".into())].into();
        spec.placement.constraints = vec!["node.name != m3".to_owned()];
    });
    assert_eq!(input.ask("m1", "", "").outages, ["service/etcd"]);
    assert!(input.ask("m2", "", "").outages.is_empty());
    assert_eq!(input.risk("service/etcd").causes, ["m1"]);
}
