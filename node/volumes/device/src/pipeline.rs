//! Commits the batches of the buffer, several at a time.
//!
//! A group applies batches only in sequence, so after any failure it is safe to start again at the
//! first uncommitted one (go-back-N).

use crate::Error;
use crate::session::{Session, backoff};
use base::sync::lock;
use block::{Command, Verdict, Write};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rt::Backoff;
use rt::clock::Deadline;

/// Never returns.
pub(crate) async fn run(session: &Session) {
    let mut pauses = backoff();
    loop {
        send_until_failure(session, &mut pauses).await;
        session.clock.sleep(session.next_pause(&mut pauses)).await;
    }
}

async fn send_until_failure(session: &Session, pauses: &mut Backoff) {
    let mut in_flight = FuturesUnordered::new();
    let mut linger = Deadline::new(&session.clock);
    // One batch is enough to find out whether the group accepts writes.
    let mut window = 1;
    let mut sent = 0;
    loop {
        while let Some(write) = next_batch(session, sent, window) {
            sent = write.sequence;
            in_flight.push(session.propose(&Command::Write(write)));
        }
        let is_lingering = lock(&session.buffer).is_lingering();
        if is_lingering {
            linger.set_once(session.limits.linger);
        } else {
            linger.clear();
        }
        tokio::select! {
            biased; // Flushes wait for responses, and steady writes must not starve the timer.
            Some(verdict) = in_flight.next() => match verdict {
                Some(Verdict::Applied | Verdict::Duplicate) => {
                    window = session.limits.batches_in_flight as u64;
                    pauses.reset();
                }
                // The device has checked the size, so the volume has forgotten that it grew.
                Some(Verdict::Invalid) => return session.end(Error::WritesLost),
                Some(Verdict::OutOfOrder | Verdict::Fenced) | None => return,
            },
            () = linger.passed() => {
                lock(&session.buffer).seal();
            }
            () = session.buffer_changed.notified() => {}
        }
    }
}

fn next_batch(session: &Session, sent: u64, window: u64) -> Option<Write> {
    let buffer = lock(&session.buffer);
    let sequence = sent.max(buffer.committed()) + 1;
    if sequence > buffer.committed() + window {
        return None;
    }
    Some(Write {
        attachment: session.attachment,
        sequence,
        changes: buffer.batch(sequence)?,
    })
}
