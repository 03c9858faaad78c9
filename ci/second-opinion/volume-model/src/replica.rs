//! One replica of a volume. The product's `Header` and `LeaseTimer` make all its decisions.

use crate::clock::{Clock, FAST};
use crate::model::{DEVICES_MAX, DeviceId};
use base::time::Instant;
use block::{Attach, Attachment, Command, Header, LeaseTimer, Outcome, Read, ReadError, Verdict};
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// Stands in for the blocks: how many batches of each device a replica has stored.
pub type Image = [u8; DEVICES_MAX];

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub enum Role {
    Leader,
    Follower,
}

impl Role {
    pub fn other(self) -> Role {
        match self {
            Role::Leader => Role::Follower,
            Role::Follower => Role::Leader,
        }
    }
}

/// The part of `block_store::Machine` that needs no disk.
#[derive(Clone, Copy, PartialEq)]
pub struct Replica {
    pub header: Header,
    pub image: Image,
    timer: LeaseTimer,
    clock: Clock,
}

impl Replica {
    /// A volume of one block. The clock is fast, because that makes successors wait the least.
    pub fn new() -> Self {
        let mut header = Header::default();
        assert_eq!(header.apply(&Command::Grow(1)), Verdict::Applied);
        Replica {
            header,
            image: Image::default(),
            timer: LeaseTimer::default(),
            clock: Clock::new(FAST),
        }
    }

    pub fn apply(&mut self, device: DeviceId, command: &Command) -> Outcome {
        let verdict = self.header.apply(command);
        if let (Command::Write(_), Verdict::Applied) = (command, verdict) {
            self.image[device] += 1;
        }

        let now = self.clock.now;
        self.timer.applied(command, verdict, &self.header, now);
        Outcome {
            verdict: verdict.into(),
            header: self.header,
        }
    }

    /// A renewal outside the log. Unlike the product, the model grants it at any applied index.
    pub fn grant(&mut self, writer: Attachment) -> Option<Outcome> {
        let is_granted = self.timer.grant(writer, &self.header, self.clock.now);
        is_granted.then_some(Outcome {
            verdict: Verdict::Applied.into(),
            // The product responds with a header from before the grants.
            header: Header {
                attachment: writer,
                is_attached: true,
                ..self.header
            },
        })
    }

    /// Returns how long the reader must wait for the leases of older epochs.
    pub fn read(&self, read: &Read) -> Result<Duration, ReadError> {
        self.header.check_read(read)?;
        Ok(self.timer.wait(self.clock.now))
    }

    /// Starts again from a checkpoint of its current state. The timer is not stored.
    pub fn restart(&mut self) {
        self.timer = LeaseTimer::new(&self.header, self.clock.now);
    }

    pub fn install_snapshot(&mut self, leader: &Replica) {
        self.header = leader.header;
        self.image = leader.image;
        self.restart();
    }

    pub fn tick(&mut self) {
        self.clock.tick();
    }
}

// The hash below sees the timer's two instants through its methods. It would miss a third field,
// and the checker would then skip states.
const _: () = assert!(size_of::<LeaseTimer>() == 2 * size_of::<Instant>());

/// Hashes the time that is left, and not the clock. See [`crate::clock`].
impl Hash for Replica {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let now = self.clock.now;
        let attach = Command::Attach(Attach::default());
        let mut next_epoch = self.timer;
        next_epoch.applied(&attach, Verdict::Applied, &self.header, now);

        (self.header, self.image).hash(hasher);
        (self.timer.wait(now), next_epoch.wait(now)).hash(hasher);
    }
}
