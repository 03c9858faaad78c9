//! The devices, the Raft group and the network between them: all that can happen next.
//!
//! Raft is not modelled. It is assumed to commit commands in one order, which the simulator checks.
//! The group has a leader and a follower that may lag. A third replica would behave like the
//! follower, because a read depends on only one replica.

use crate::device::{Device, Phase, Proposal, Request, Response, Setup};
use crate::properties::{self, Observer};
use crate::replica::{Replica, Role};
use block::{Outcome, ReadError, Verdict};
use stateright::{Model, Property};

pub const DEVICES_MAX: usize = 3;

/// An index into [`State::devices`].
pub type DeviceId = usize;

/// The bounds of one search. Within them it is exhaustive.
#[derive(Clone)]
pub struct Volume {
    pub name: &'static str,
    pub devices: Vec<Setup>,
    /// Whether time passes and devices renew leases.
    pub has_leases: bool,
    /// Whether they also renew them outside the log.
    pub has_grants: bool,
    /// Batches that each device writes.
    pub batches_max: u64,
    /// Requests for which a device waits at the same time.
    pub calls_max: usize,
    /// Entries by which the follower may lag. With zero, the leader is the only replica.
    pub lag_max: usize,
    /// Two devices of one generation can fence each other forever.
    pub epoch_max: u64,
}

#[derive(Clone, PartialEq, Hash)]
pub struct State {
    pub devices: Vec<Device>,
    pub leader: Replica,
    follower: Option<Replica>,
    /// The entries that the follower has yet to apply, without those that were refused.
    pub backlog: Vec<(DeviceId, Proposal)>,
    pub observer: Observer,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Action {
    Send(DeviceId, Request),
    /// The leader commits the proposal of this call, and responds.
    Commit(DeviceId, usize),
    /// The leader commits a delayed or duplicated proposal, and nobody gets the response.
    CommitLate(DeviceId, Proposal),
    /// A replica responds to the read of this call.
    ServeRead(DeviceId, usize, Role),
    /// A replica grants the renewal of this call outside the log. The second grant completes it.
    Grant(DeviceId, usize, Role),
    Receive(DeviceId, usize),
    /// The device gives up on this call, as after a leader change or a lost message.
    Timeout(DeviceId, usize),
    Detach(DeviceId),
    FollowerApplies,
    FollowerInstallsSnapshot,
    ChangeLeader,
    Restart(Role),
    Tick,
}

impl Model for Volume {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        assert!(self.devices.len() <= DEVICES_MAX);
        let devices = self.devices.iter().zip(1..);
        vec![State {
            devices: devices
                .map(|(setup, nonce)| Device::new(setup, nonce))
                .collect(),
            leader: Replica::new(),
            follower: (self.lag_max > 0).then(Replica::new),
            backlog: Vec::new(),
            observer: Observer::default(),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (id, device) in state.devices.iter().enumerate() {
            self.device_actions(id, device, actions);
            self.network_actions(id, device, actions);
        }

        if !state.backlog.is_empty() {
            actions.extend([Action::FollowerApplies, Action::FollowerInstallsSnapshot]);
        } else if state.follower.is_some() {
            // A new leader applies the entries of earlier terms before any of its own.
            actions.push(Action::ChangeLeader);
        }

        if self.has_leases {
            actions.push(Action::Tick);
            actions.extend(self.roles().map(Action::Restart));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        next.step(action);
        Some(next)
    }

    fn within_boundary(&self, state: &State) -> bool {
        let has_valid_epoch = |device: &Device| device.epoch() <= self.epoch_max;
        state.backlog.len() <= self.lag_max && state.devices.iter().all(has_valid_epoch)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all(self)
    }
}

impl Volume {
    fn device_actions(&self, id: DeviceId, device: &Device, actions: &mut Vec<Action>) {
        let mut send = |request| actions.push(Action::Send(id, request));
        if device.phase == Phase::Attaching && device.calls.is_empty() {
            let epoch = device.epoch();
            send(Request::Propose(Proposal::Attach { epoch }));
        }
        if device.phase != Phase::Attached {
            return;
        }

        if device.calls.len() < self.calls_max {
            // The first read tells how long to wait. Later ones matter only if there is data.
            if !device.knows_lease_wait() || self.batches_max > 0 {
                let sequence = device.committed;
                send(Request::Read { sequence });
            }
            if self.has_leases && device.may_renew() {
                send(Request::Propose(Proposal::Renew));
            }
            // Writes need no lease: the kernel flushes its cache while the tasks are frozen.
            for sequence in device.committed + 1..=self.batches_max {
                send(Request::Propose(Proposal::Write { sequence }));
            }
        }

        if device.has_held_lease || !self.has_leases {
            actions.push(Action::Detach(id));
        }
    }

    fn network_actions(&self, id: DeviceId, device: &Device, actions: &mut Vec<Action>) {
        for (index, call) in device.calls.iter().enumerate() {
            actions.push(Action::Timeout(id, index));
            match (call.request, call.response) {
                (_, Some(_)) => actions.push(Action::Receive(id, index)),
                (Request::Propose(proposal), None) => {
                    actions.push(Action::Commit(id, index));
                    if self.has_grants && proposal == Proposal::Renew && device.has_held_lease {
                        let roles = self.roles().filter(|role| call.granted_by != Some(*role));
                        actions.extend(roles.map(|role| Action::Grant(id, index, role)));
                    }
                }
                (Request::Read { .. }, None) => {
                    actions.extend(self.roles().map(|role| Action::ServeRead(id, index, role)));
                }
            }
        }

        let proposed = device.proposed.iter();
        actions.extend(proposed.map(|proposal| Action::CommitLate(id, *proposal)));
    }

    fn roles(&self) -> impl Iterator<Item = Role> {
        let follower = (self.lag_max > 0).then_some(Role::Follower);
        [Role::Leader].into_iter().chain(follower)
    }
}

impl State {
    fn step(&mut self, action: Action) {
        match action {
            Action::Send(id, request) => self.devices[id].send(request),
            Action::Commit(id, call) => {
                let Request::Propose(proposal) = self.devices[id].calls[call].request else {
                    unreachable!("reads are not committed");
                };
                let outcome = self.commit(id, proposal);
                self.devices[id].calls[call].response = Some(Response::Committed(outcome));
            }
            Action::CommitLate(id, proposal) => {
                self.commit(id, proposal);
            }
            Action::ServeRead(id, call, role) => self.serve_read(id, call, role),
            Action::Grant(id, call, role) => self.grant(id, call, role),
            Action::Receive(id, call) => self.devices[id].receive(call),
            Action::Timeout(id, call) => {
                self.devices[id].calls.remove(call);
            }
            Action::Detach(id) => self.devices[id].detach(),
            Action::FollowerApplies => {
                let (id, proposal) = self.backlog.remove(0);
                let command = self.devices[id].command(proposal);
                self.replica(Role::Follower).apply(id, &command);
            }
            Action::FollowerInstallsSnapshot => {
                let leader = self.leader;
                self.replica(Role::Follower).install_snapshot(&leader);
                self.backlog.clear();
            }
            Action::ChangeLeader => {
                let deposed = self.leader;
                self.leader = std::mem::replace(self.replica(Role::Follower), deposed);
                for call in self.devices.iter_mut().flat_map(|device| &mut device.calls) {
                    call.granted_by = call.granted_by.map(Role::other);
                }
            }
            Action::Restart(role) => self.replica(role).restart(),
            Action::Tick => {
                self.devices.iter_mut().for_each(Device::tick);
                self.follower.iter_mut().for_each(Replica::tick);
                self.leader.tick();
            }
        }
    }

    fn commit(&mut self, id: DeviceId, proposal: Proposal) -> Outcome {
        let command = self.devices[id].command(proposal);
        let before = self.leader;
        let outcome = self.leader.apply(id, &command);

        if outcome.verdict() == Verdict::Applied {
            self.observer.on_applied(id, &command, &before.image);
            if self.follower.is_some() {
                self.backlog.push((id, proposal));
            }
        } else {
            // This is why the follower can skip the entry.
            self.observer.on_refused(self.leader != before);
        }
        outcome
    }

    fn grant(&mut self, id: DeviceId, call: usize, role: Role) {
        let writer = self.devices[id].attachment();
        let Some(outcome) = self.replica(role).grant(writer) else {
            return;
        };

        let call = &mut self.devices[id].calls[call];
        if call.granted_by.take() == Some(role.other()) {
            call.response = Some(Response::Committed(outcome));
        } else {
            call.granted_by = Some(role);
        }
    }

    fn serve_read(&mut self, id: DeviceId, call: usize, role: Role) {
        let Request::Read { sequence } = self.devices[id].calls[call].request else {
            unreachable!("proposals are not read");
        };
        let read = self.devices[id].read(sequence);
        let replica = *self.replica(role);

        self.devices[id].calls[call].response = match replica.read(&read) {
            Ok(lease_wait) => {
                let (devices, image) = (&self.devices, &replica.image);
                self.observer.on_read(id, sequence, devices, image);
                Some(Response::Read { lease_wait })
            }
            Err(ReadError::Fenced) => {
                self.observer.on_read_fenced(id);
                Some(Response::ReadFenced)
            }
            // The request stays open, and another replica may respond.
            Err(_) => None,
        };
    }

    fn replica(&mut self, role: Role) -> &mut Replica {
        match role {
            Role::Leader => &mut self.leader,
            Role::Follower => self.follower.as_mut().expect("the group has a follower"),
        }
    }
}
