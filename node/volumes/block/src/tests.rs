//! Commands against a header and its lease timer.

use super::*;
use base::time::Instant;
use std::time::Duration;

const FIRST: Attachment = Attachment { epoch: 1, nonce: 7 };
const SECOND: Attachment = Attachment { epoch: 2, nonce: 8 };
const THIRD: Attachment = Attachment { epoch: 3, nonce: 9 };

#[derive(Default)]
struct Replica {
    header: Header,
    timer: LeaseTimer,
    now: Instant,
}

impl Replica {
    /// Has four blocks, and `FIRST` as its writer in generation 5.
    fn attached() -> Replica {
        let mut replica = Replica::default();
        assert_eq!(replica.apply(Command::Grow(4)), Verdict::Applied);
        assert_eq!(replica.attach(FIRST, 5), Verdict::Applied);
        replica
    }

    fn apply(&mut self, command: Command) -> Verdict {
        let command = Command::from_bytes(command.to_vec().into()).unwrap();
        let before = self.header;
        let verdict = self.header.apply(&command);
        assert!(verdict == Verdict::Applied || self.header == before);
        self.timer
            .applied(&command, verdict, &self.header, self.now);
        verdict
    }

    fn attach(&mut self, attachment: Attachment, generation: u64) -> Verdict {
        self.apply(Command::Attach(Attach {
            attachment,
            generation,
            lease_ms: 4_000,
            predecessor: None,
        }))
    }

    fn write(&mut self, attachment: Attachment, sequence: u64, block: u64) -> Verdict {
        let changes = vec![Change::write(block, vec![1; BLOCK_BYTES].into())];
        self.apply(Command::Write(Write {
            attachment,
            sequence,
            changes,
        }))
    }

    fn read(&self, attachment: Attachment, sequence: u64) -> Result<(), ReadError> {
        self.header.check_read(&Read {
            attachment,
            sequence,
            first_block: 0,
            blocks: 4,
        })
    }

    fn wait_ms(&self) -> u128 {
        self.timer.wait(self.now).as_millis()
    }
}

#[test]
fn batches_apply_once_and_in_order() {
    let mut replica = Replica::attached();
    assert_eq!(replica.write(FIRST, 2, 0), Verdict::OutOfOrder);
    assert_eq!(replica.write(FIRST, 1, 0), Verdict::Applied);
    assert_eq!(replica.write(FIRST, 1, 0), Verdict::Duplicate);
    assert_eq!(replica.attach(FIRST, 5), Verdict::Duplicate);
    assert_eq!(replica.write(FIRST, 2, 4), Verdict::Invalid);
    assert_eq!(replica.write(FIRST, 2, u64::MAX), Verdict::Invalid);
    assert_eq!(replica.apply(Command::Grow(1)), Verdict::Duplicate);
    assert_eq!(replica.write(FIRST, 2, 3), Verdict::Applied);
}

#[test]
fn attach_fences_the_previous_writer() {
    let mut replica = Replica::attached();
    assert_eq!(replica.attach(SECOND, 5), Verdict::Applied);
    assert_eq!(replica.write(FIRST, 1, 0), Verdict::Fenced);
    assert_eq!(replica.apply(Command::Renew(FIRST)), Verdict::Fenced);
    assert_eq!(replica.apply(Command::Formatted(FIRST)), Verdict::Fenced);
    assert_eq!(replica.apply(Command::Detach(FIRST)), Verdict::Fenced);
    assert_eq!(replica.read(FIRST, 0), Err(ReadError::Fenced));
}

#[test]
fn late_or_outdated_attach_fences_nobody() {
    let mut replica = Replica::attached();
    let rival = Attachment { nonce: 1, ..FIRST };
    assert_eq!(replica.attach(rival, 5), Verdict::OutOfOrder);
    assert_eq!(replica.write(rival, 1, 0), Verdict::Fenced);
    assert_eq!(replica.attach(SECOND, 4), Verdict::Fenced);
}

#[test]
fn replica_that_is_behind_answers_no_read() {
    let replica = Replica::attached();
    assert_eq!(replica.read(FIRST, 0), Ok(()));
    assert_eq!(replica.read(FIRST, 1), Err(ReadError::Behind));
    assert_eq!(replica.read(SECOND, 0), Err(ReadError::Behind));
}

#[test]
fn successor_waits_for_the_leases_of_all_older_epochs() {
    let mut replica = Replica::attached();
    replica.apply(Command::Renew(FIRST));
    assert_eq!(replica.wait_ms(), 0);
    replica.now = Instant(Duration::from_secs(1));
    replica.attach(SECOND, 6);
    replica.apply(Command::Renew(FIRST));
    replica.attach(THIRD, 7);
    assert_eq!(replica.wait_ms(), 3_500);
    replica.timer = LeaseTimer::new(&replica.header, replica.now);
    assert_eq!(replica.wait_ms(), 4_500);
}

#[test]
fn lease_counts_from_the_latest_granted_request() {
    let at = |seconds| Instant(Duration::from_secs(seconds));
    let mut lease = WriterLease::new(Duration::from_secs(4));
    assert!(!lease.is_held(at(0)));

    assert!(lease.on_renewal(at(2), Some(Verdict::Applied)));
    assert!(lease.on_renewal(at(1), Some(Verdict::Applied)));
    assert!(!lease.on_renewal(at(3), Some(Verdict::Fenced)));
    assert!(!lease.on_renewal(at(3), None));

    assert!(lease.is_held(at(5)));
    assert!(!lease.is_held(at(6)));
}

#[test]
fn nobody_waits_after_a_detach() {
    let mut replica = Replica::attached();
    replica.apply(Command::Renew(FIRST));
    replica.apply(Command::Detach(FIRST));
    assert_eq!(replica.apply(Command::Renew(FIRST)), Verdict::Fenced);
    replica.attach(SECOND, 6);
    assert_eq!(replica.wait_ms(), 0);
}

#[test]
fn successor_waits_for_a_renewal_outside_the_log() {
    let mut replica = Replica::attached();
    replica.now = Instant(Duration::from_secs(60));
    assert!(!replica.timer.grant(SECOND, &replica.header, replica.now));
    assert!(replica.timer.grant(FIRST, &replica.header, replica.now));

    replica.attach(SECOND, 5);
    assert_eq!(replica.timer.wait(replica.now).as_millis(), 4_500);
    assert!(!replica.timer.grant(FIRST, &replica.header, replica.now));
}

#[test]
fn a_writer_of_another_history_cannot_attach() {
    let mut header = Header::default();
    let mut attach = |epoch, predecessor| {
        header.apply(&Command::Attach(Attach {
            attachment: Attachment { epoch, nonce: 7 },
            predecessor,
            ..Attach::default()
        }))
    };

    assert_eq!(attach(1, None), Verdict::Applied);
    assert_eq!(attach(2, Some(8)), Verdict::OutOfOrder);
    assert_eq!(attach(2, Some(7)), Verdict::Applied);
}
