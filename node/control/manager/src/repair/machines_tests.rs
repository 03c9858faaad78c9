//! Changes of machines, with the real state machine and a model of members and agents.

use super::decision::{Contact, Member};
use super::machines::{Action, Roles, has_work};
use access::{TokenRole, token_hash};
use base::records::EntryContext;
use base::types::{Incarnation, NodeId, Term, WorkerId};
use cluster_types::machine::{MachineChange, MachineUpdate, ManagerAdmission};
use fleet::WorkerDetails;
use scheduler::model::{Status, Worker};
use service::constraint::ROLE_LABEL;
use state::{ClusterCommand, ClusterState, ControlCommand, MemberChange};

const DISK: Incarnation = Incarnation(7);

/// Machine `mN` has the worker and the member with the id N.
#[derive(Default)]
struct TestCluster {
    state: ClusterState,
    members: Vec<Member>,
    index: u64,
}

impl TestCluster {
    fn new(managers: u64) -> Self {
        let mut test = TestCluster::default();
        for role in [TokenRole::Manager, TokenRole::Worker] {
            let (hash, ttl_ms) = (token_hash(&role.to_string()), 1_000_000);
            let create = access::Command::TokenCreate { hash, ttl_ms, role };
            test.apply(create.into()).unwrap();
        }
        for id in 1..=managers {
            test.join(id, None).unwrap();
            test.add_member(id, true);
        }
        test
    }

    fn join(&mut self, number: u64, token: Option<&str>) -> Result<(), String> {
        let id = WorkerId(number);
        let worker = Worker {
            id,
            name: format!("m{id}"),
            status: Status::Ready,
            ..Worker::default()
        };
        self.state.fleet.view.workers.insert(id, worker);
        let details = WorkerDetails {
            incarnation: DISK,
            ..WorkerDetails::default()
        };
        self.state.fleet.worker_details.insert(id, details);
        let register = MachineUpdate::Register {
            incarnation: DISK,
            token_hash: token.map(token_hash),
        };
        self.update(number, register)
    }

    fn add_member(&mut self, id: u64, is_voter: bool) {
        self.members.push(Member {
            id: NodeId(id),
            name: format!("m{id}"),
            peer: id.to_string(),
            is_voter,
            is_joining: false,
            replaces: None,
            contact: Contact::CaughtUp,
        });
    }

    fn power_off(&mut self, id: u64) {
        let workers = &mut self.state.fleet.view.workers;
        workers.get_mut(&WorkerId(id)).unwrap().status = Status::Down;
        if let Some(member) = self.member(NodeId(id)) {
            member.contact = Contact::Silent;
        }
    }

    fn member(&mut self, id: NodeId) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.id == id)
    }

    fn remove(&mut self, id: u64) {
        let remove = MachineUpdate::Remove {
            force: false,
            abandons_volumes: false,
            loses_records: false,
            has_manager: true,
            managers: 3,
        };
        self.update(id, remove).unwrap();
    }

    fn admit(&mut self, id: u64, incarnation: Incarnation) -> Result<(), String> {
        let admission = ManagerAdmission {
            token_hash: token_hash(&id.to_string()),
            peer: id.to_string(),
            http: String::new(),
        };
        self.update(
            id,
            MachineUpdate::Admit {
                incarnation,
                admission,
            },
        )
    }

    fn update(&mut self, id: u64, update: MachineUpdate) -> Result<(), String> {
        let name = format!("m{id}");
        self.apply(ControlCommand::MachineUpdate { name, update }.into())
    }

    fn apply(&mut self, command: ClusterCommand) -> Result<(), String> {
        self.index += 1;
        let at = EntryContext {
            index: self.index,
            term: Term(1),
            time_ms: self.index,
            feature_level: base::feature_level::MAX,
        };
        let result = self.state.apply(&command, at);
        result.map(drop).map_err(|refused| refused.message)
    }

    /// Takes the leader's steps until it waits. Returns its membership changes.
    fn lead(&mut self) -> Vec<String> {
        let mut changes = Vec::new();
        for _ in 0..100 {
            let roles = Roles {
                cluster: &self.state,
                members: &self.members,
                hold: None,
                term: Term(1),
                now_ms: self.index,
            };
            match roles.decide().filter(|_| has_work(&self.state)) {
                None => return changes,
                Some(Action::Propose(command)) => self.apply(*command).unwrap(),
                Some(Action::Change(change)) => changes.push(self.change_member(change)),
            }
        }
        panic!("the leader does not come to rest: {changes:?}");
    }

    fn change_member(&mut self, change: MemberChange) -> String {
        match change {
            MemberChange::Add { peer, .. } => {
                self.add_member(peer.parse().unwrap(), false);
                format!("add {peer}")
            }
            MemberChange::Promote { id } => {
                self.member(id).unwrap().is_voter = true;
                format!("promote {id}")
            }
            MemberChange::Demote { id } => {
                self.member(id).unwrap().is_voter = false;
                format!("demote {id}")
            }
            MemberChange::Remove { id } => {
                self.members.retain(|member| member.id != id);
                format!("remove {id}")
            }
            MemberChange::Transfer { .. } => panic!("a demotion transfers leadership"),
        }
    }
}

#[test]
fn a_dead_manager_is_replaced_in_either_order() {
    for joins_first in [true, false] {
        let mut test = TestCluster::new(3);
        test.join(4, None).unwrap();
        test.power_off(2);
        if joins_first {
            test.join(5, Some("manager")).unwrap();
            assert!(test.lead().is_empty() && !has_work(&test.state));
        }
        test.remove(2);
        assert_eq!(test.lead(), ["demote 2", "remove 2"]);
        if !joins_first {
            assert!(!has_work(&test.state));
            test.join(5, Some("manager")).unwrap();
            test.lead();
        }
        test.admit(5, DISK).unwrap();
        assert_eq!(test.lead(), ["add 5", "promote 5"]);
        let labels = &test.state.fleet.worker("m5").unwrap().labels;
        assert_eq!(labels[ROLE_LABEL], "manager");
        assert!(test.state.access.token_by_text("5").is_none());
        assert!(!has_work(&test.state) && !test.state.machines.all.contains_key("m2"));
    }
}

#[test]
fn a_live_manager_leaves_after_its_replacement_votes() {
    for managers in [1, 3] {
        let mut test = TestCluster::new(managers);
        test.join(4, Some("manager")).unwrap();
        test.remove(1);
        assert!(test.lead().is_empty());
        test.admit(4, DISK).unwrap();
        assert_eq!(test.lead(), ["add 4", "promote 4", "demote 1", "remove 1"]);
    }
}

#[test]
fn a_removal_waits_for_a_quorum_of_the_others() {
    let mut test = TestCluster::new(3);
    test.remove(1);
    test.power_off(2);
    assert!(test.lead().is_empty());
    test.remove(2);
    assert_eq!(
        test.lead(),
        ["demote 2", "demote 1", "remove 1", "remove 2"]
    );
}

#[test]
fn a_second_manager_votes_only_with_a_third() {
    let mut test = TestCluster::new(1);
    for (id, expected) in [(2, "add 2"), (3, "add 3, promote 2, promote 3")] {
        test.join(id, None).unwrap();
        test.update(id, MachineUpdate::Promote).unwrap();
        test.admit(id, DISK).unwrap();
        assert_eq!(test.lead().join(", "), expected);
    }
}

#[test]
fn a_candidate_that_fails_makes_way_for_the_next() {
    let mut test = TestCluster::new(2);
    test.join(4, Some("manager")).unwrap();
    test.join(5, Some("manager")).unwrap();
    test.lead();
    test.admit(4, DISK).unwrap();
    test.power_off(4);
    assert!(test.lead().is_empty());
    assert!(test.state.access.token_by_text("4").is_none());
    assert_eq!(
        test.state.machines.change("m5"),
        Some(MachineChange::Promote)
    );
}

#[test]
fn worker_credentials_yield_no_manager_token() {
    let mut test = TestCluster::new(2);
    assert!(test.join(4, Some("worker")).is_err());
    test.join(4, None).unwrap();
    test.lead();
    assert!(test.admit(4, DISK).is_err());
    // Nor for another disk that takes over a promoted worker, or for the old disk afterwards.
    test.update(4, MachineUpdate::Promote).unwrap();
    let details = &mut test.state.fleet.worker_details;
    details.get_mut(&WorkerId(4)).unwrap().incarnation = Incarnation(8);
    assert!(test.admit(4, Incarnation(8)).is_err() && test.admit(4, DISK).is_err());
    assert!(test.lead().is_empty() && !has_work(&test.state));
}
