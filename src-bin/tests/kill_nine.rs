//! Three real processes on loopback are killed with SIGKILL while clients write: no acknowledged
//! write may be lost.
//!
//! Each writer has its own keys, so that an unknown outcome affects no other write: every
//! acknowledged write must exist at the end, with the acknowledged revision. One more key is
//! written by all writers; its version must not be lower than the highest acknowledged one. The
//! leader is killed in every second round, a follower in the others, and all three nodes at once in
//! the last. `ci/nightly faults` kills managers many more times.
//!
//! This test cannot prove that data is synced: a killed process leaves the kernel's cache intact.
//! The simulated disk tests that.

use crate::common::writers::{
    Record, Stop, WRITERS, revisions_differ, verify, wait_for_writes, write,
};
use crate::common::{Server, leader, three_with_profile, whole};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

const ROUNDS: usize = 3;
/// How long writers run on a complete cluster, and then on one without a node.
const CALM: Duration = Duration::from_millis(1_000);
/// Pause of a writer between two writes.
const PAUSE: Duration = Duration::from_millis(3);

/// One round: writers run, a node is killed, writers continue, the node is restarted.
fn round(number: usize, servers: &mut [Server]) {
    thread::sleep(CALM);
    let victim = (leader(servers) + number % 2) % servers.len();
    servers[victim].kill();
    thread::sleep(CALM);
    servers[victim].start();
    whole(servers);
}

#[test]
fn no_acknowledged_write_is_lost_to_sigkill() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers = three_with_profile(dir.path(), "lan");
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let nodes: Vec<SocketAddr> = servers.iter().map(|server| server.http).collect();
    let (record, done) = (Mutex::new(Record::default()), AtomicBool::new(false));
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (nodes, record, done) = (&nodes, &record, &done);
            scope.spawn(move || write(writer, PAUSE, nodes, record, done));
        }
        let _stop = Stop(&done);
        (0..ROUNDS).for_each(|number| round(number, &mut servers));
        wait_for_writes(&record, ROUNDS * 20);
        servers.iter_mut().for_each(Server::kill);
        servers.iter_mut().for_each(Server::start);
        whole(&servers);
        thread::sleep(CALM);
    });
    let record = record.into_inner().unwrap();
    revisions_differ(&record);
    verify(&servers, &record);
    let (acknowledged, unknown, gap) = (record.acknowledged.len(), record.unknown, record.gap);
    println!(
        "kill-nine: {ROUNDS} single kills and one of all three; {acknowledged} writes acknowledged, 0 lost, \
         {unknown} without an answer; longest time without an acknowledged write {} ms",
        gap.as_millis()
    );
}
