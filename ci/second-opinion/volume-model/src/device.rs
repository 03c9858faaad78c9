//! One writer. The product's `Attach::next_step` and `WriterLease` make its decisions.
//!
//! The order of its requests is modelled by hand, after the async tasks of the crate `device`. It
//! has no timers for renewals and retries: it may send any request of its phase at any time. A
//! device that crashes or freezes is one that takes no more steps.

use crate::clock::Clock;
use crate::replica::Role;
use base::time::Instant;
use block::{
    Attach, AttachStep, Attachment, Change, Command, Outcome, Read, Verdict, Write, WriterLease,
};
use std::hash::{Hash, Hasher};
use std::time::Duration;

#[derive(Clone, Copy)]
pub struct Setup {
    pub generation: u64,
    pub lease: Duration,
    /// How far its clock advances in one tick.
    pub per_tick: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Proposal {
    Attach { epoch: u64 },
    Renew,
    Write { sequence: u64 },
    Detach,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Request {
    Propose(Proposal),
    Read { sequence: u64 },
}

#[derive(Clone, Copy, PartialEq, Hash)]
pub enum Response {
    Committed(Outcome),
    Read { lease_wait: Duration },
    ReadFenced,
}

/// A request for whose response the device still waits.
#[derive(Clone, Copy, PartialEq)]
pub struct Call {
    pub request: Request,
    sent: Instant,
    /// It is on its way back.
    pub response: Option<Response>,
    /// The replica that has granted this renewal outside the log, while the other one has not.
    pub granted_by: Option<Role>,
}

#[derive(Clone, Copy, PartialEq, Hash)]
pub enum Phase {
    Attaching,
    Attached,
    Ended,
}

#[derive(Clone, PartialEq)]
pub struct Device {
    pub phase: Phase,
    pub calls: Vec<Call>,
    /// All that it has ever proposed, sorted. The network may commit each at any later time.
    pub proposed: Vec<Proposal>,
    /// The last batch that was acknowledged.
    pub committed: u64,
    /// Whether `Device::attach` has returned, which it does with the first lease.
    pub has_held_lease: bool,
    attach: Attach,
    /// When the leases of older epochs have expired, once a replica has told it.
    renews_from: Option<Instant>,
    lease: WriterLease,
    clock: Clock,
}

impl Device {
    pub fn new(setup: &Setup, nonce: u64) -> Self {
        Device {
            phase: Phase::Attaching,
            calls: Vec::new(),
            proposed: Vec::new(),
            committed: 0,
            has_held_lease: false,
            attach: Attach {
                attachment: Attachment { epoch: 1, nonce },
                generation: setup.generation,
                lease_ms: setup.lease.as_millis() as u32,
                predecessor: None,
            },
            renews_from: None,
            lease: WriterLease::new(setup.lease),
            clock: Clock::new(setup.per_tick),
        }
    }

    /// The epoch that it has, or asks for.
    pub fn epoch(&self) -> u64 {
        self.attach.attachment.epoch
    }

    pub fn attachment(&self) -> Attachment {
        self.attach.attachment
    }

    /// Whether its tasks may run.
    pub fn holds_lease(&self) -> bool {
        self.phase == Phase::Attached && self.lease.is_held(self.clock.now)
    }

    pub fn knows_lease_wait(&self) -> bool {
        self.renews_from.is_some()
    }

    pub fn may_renew(&self) -> bool {
        self.renews_from.is_some_and(|from| self.clock.now >= from)
    }

    pub fn command(&self, proposal: Proposal) -> Command {
        let attachment = self.attach.attachment;
        match proposal {
            Proposal::Attach { epoch } => {
                let mut attach = self.attach;
                attach.predecessor = attach.predecessor.filter(|_| epoch == self.epoch());
                attach.attachment.epoch = epoch;
                Command::Attach(attach)
            }
            Proposal::Renew => Command::Renew(attachment),
            Proposal::Write { sequence } => Command::Write(Write {
                attachment,
                sequence,
                changes: vec![Change::discard(0, 1)],
            }),
            Proposal::Detach => Command::Detach(attachment),
        }
    }

    pub fn read(&self, sequence: u64) -> Read {
        Read {
            attachment: self.attach.attachment,
            sequence,
            first_block: 0,
            blocks: 1,
        }
    }

    pub fn send(&mut self, request: Request) {
        if let Request::Propose(proposal) = request {
            self.remember(proposal);
        }

        // The order of calls has no meaning, and would only multiply the states.
        let position = self.calls.partition_point(|call| call.request <= request);
        let call = Call {
            request,
            sent: self.clock.now,
            response: None,
            granted_by: None,
        };
        self.calls.insert(position, call);
    }

    /// Ends its tasks, and then gives up the lease. The response does not matter.
    pub fn detach(&mut self) {
        self.end();
        self.remember(Proposal::Detach);
    }

    pub fn receive(&mut self, call: usize) {
        let call = self.calls.remove(call);
        match call.response.expect("only a response can be received") {
            Response::Committed(outcome) if self.phase == Phase::Attaching => {
                match self.attach.next_step(&outcome) {
                    AttachStep::Attached => self.phase = Phase::Attached,
                    AttachStep::Fenced => self.end(),
                    AttachStep::Retry(next) => self.attach = next,
                }
            }
            Response::Committed(outcome) => self.observe(&call, &outcome),
            Response::Read { lease_wait } => {
                let from = self.clock.now.plus(lease_wait);
                self.renews_from.get_or_insert(from);
            }
            Response::ReadFenced => self.end(),
        }
    }

    pub fn tick(&mut self) {
        self.clock.tick();
    }

    /// Follows `Session::observe`: the header in any response acknowledges all batches up to its
    /// sequence number.
    fn observe(&mut self, call: &Call, outcome: &Outcome) {
        if !outcome.header.is_writer(self.attach.attachment) {
            return self.end();
        }
        self.committed = self.committed.max(outcome.header.sequence);

        if call.request == Request::Propose(Proposal::Renew) {
            self.lease.on_renewal(call.sent, Some(outcome.verdict()));
            self.has_held_lease |= self.holds_lease();
        }
    }

    fn remember(&mut self, proposal: Proposal) {
        if let Err(position) = self.proposed.binary_search(&proposal) {
            self.proposed.insert(position, proposal);
        }
    }

    fn end(&mut self) {
        self.phase = Phase::Ended;
        self.calls.clear();
    }

    /// For how much longer it would hold the lease if this renewal succeeded.
    fn lease_after(&self, renewal: &Call) -> Duration {
        let mut lease = self.lease;
        lease.on_renewal(renewal.sent, Some(Verdict::Applied));
        lease.expiry().since(self.clock.now)
    }
}

// The hash below would miss a new field of the lease, and the checker would then skip states.
const _: () = assert!(size_of::<WriterLease>() == size_of::<(Duration, Instant)>());

/// Hashes the time that is left, and not the clock. See [`crate::clock`].
impl Hash for Device {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.phase, self.attach, self.committed, &self.proposed).hash(hasher);
        if self.phase == Phase::Ended {
            return;
        }

        let now = self.clock.now;
        self.has_held_lease.hash(hasher);
        self.lease.expiry().since(now).hash(hasher);
        self.renews_from.map(|from| from.since(now)).hash(hasher);

        self.calls.len().hash(hasher);
        for call in &self.calls {
            (call.request, call.response, call.granted_by).hash(hasher);
            if call.request == Request::Propose(Proposal::Renew) {
                self.lease_after(call).hash(hasher);
            }
        }
    }
}
