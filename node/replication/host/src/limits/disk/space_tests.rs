//! What a node does when its disk is nearly full.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

use super::*;
use crate::groups::log::GroupsLog;
use crate::log_writer::{LogWriter, wal_options};
use crate::{Setup, Shared};
use base::config::Config;
use base::knobs::Knobs;
use base::types::{ClusterId, Incarnation, NodeId};
use base::view::Writes;
use rt::clock::{ClockDriver, Sleep};
use std::sync::{Arc, Mutex};
use store::Store;
use tokio::sync::{mpsc, watch};
use transport::{Identity, PeerPolicy, Security, Transport};

/// A clock that only the test sets. No timer expires.
#[derive(Clone, Default)]
struct ManualClock(Arc<Mutex<Instant>>);

impl ClockDriver for ManualClock {
    fn now(&self) -> Instant {
        *self.0.lock().unwrap()
    }

    fn wall_ms(&self) -> u64 {
        0
    }

    fn sleep_until(&self, _: Instant) -> Sleep {
        Box::pin(std::future::pending())
    }
}

/// A host without groups and without an event loop.
struct Node {
    host: Host,
    store: Store,
    clock: ManualClock,
    _home: tempfile::TempDir,
}

impl Node {
    async fn start() -> Self {
        let (home, mut env) = (tempfile::tempdir().unwrap(), rt::real::env("n1").unwrap());
        let (clock, knobs) = (ManualClock::default(), Knobs::default());
        env.clock = rt::Clock::new(clock.clone());
        let (config, dirs) = (Config::single_node(home.path()), Dirs::new(home.path()));
        let transport = Transport::start(transport::Setup {
            env: env.clone(),
            knobs: knobs.clone(),
            tasks: env.tasks(),
            listener: env.net.listen(&config.listen.peer).await.unwrap(),
            policy: Arc::new(PeerPolicy::default()),
            security: Security {
                tls: tls::Tls::new(env.clock.clone(), Arc::new(|_: &identity::Peer| false)),
                requires_certificates: watch::channel(None).1,
                issuer: Arc::new(transport::security::RejectJoins),
            },
            inbound: mpsc::channel(1).0,
            advertise: transport::Addresses::default(),
        });
        let store = Store::create(&dirs.store, &knobs).unwrap();
        let (wal, _) = wal::Wal::open(&dirs.wal, wal_options(&knobs)).unwrap();
        let thread = env.io_threads.open("wal");
        let writer = LogWriter::new(wal, thread.clone(), thread, env.clock.clone());
        let reclaimer = SpaceReclaimer::default();
        store.set_reclaimer(&reclaimer);
        let disk = DiskState::new(clock.now(), reclaimer, Volumes::find(&dirs).unwrap());
        let shared = Shared::new(Setup {
            tasks: env.tasks(),
            env,
            config,
            knobs,
            transport,
            metrics: telemetry::Metrics::new(),
            describe_group: Arc::new(|_| None),
        });
        let me = Identity {
            cluster_id: ClusterId(1),
            id: NodeId(1),
            incarnation: Incarnation(1),
            name: "n1".to_owned(),
        };
        let groups_log = GroupsLog::new(&shared, &me);
        let host = Host::new(
            shared,
            me,
            Some(writer),
            groups_log,
            disk,
            mpsc::channel(1).0,
        );
        Node {
            host,
            store,
            clock,
            _home: home,
        }
    }

    fn pass(&self, span: Duration) {
        let now = self.clock.now().plus(span);
        *self.clock.0.lock().unwrap() = now;
    }

    /// Deletes a record with the data of a user.
    fn delete_key(&self) {
        let mut writes = Writes::default();
        writes.set(b"\x10a"[..].into(), None);
        self.store.write(writes).unwrap();
    }
}

#[tokio::test]
async fn space_is_freed_when_deletions_have_ended_and_one_attempt_at_a_time() {
    let mut node = Node::start().await;
    let is_due = |node: &mut Node| {
        let host = &mut node.host;
        host.disk.is_reclaim_due(host.now())
    };
    assert!(!is_due(&mut node), "nothing was deleted");
    for _ in 0..RECLAIM_CHECKS_MAX {
        node.delete_key();
        assert!(!is_due(&mut node), "more deletions may follow");
    }
    node.delete_key();
    assert!(is_due(&mut node), "it has waited long enough");
    node.host.disk.deletions = (0, 0);
    assert!(!is_due(&mut node));
    assert!(is_due(&mut node), "no more deletions have followed");

    node.host.disk.is_reclaiming = true;
    assert!(!is_due(&mut node), "an attempt is running");
    let ms = Duration::from_millis;
    for (result, pause) in [
        (Ok(Reclaimed::All), ms(700)),
        (Err("a test".to_owned()), RECLAIM_PAUSE),
    ] {
        node.host.on_space_reclaimed(ms(700), &result);
        node.pass(pause - ms(1));
        assert!(!is_due(&mut node), "{result:?}");
        node.pass(ms(1));
        assert!(is_due(&mut node), "{result:?}");
    }
}

#[tokio::test]
async fn an_old_snapshot_makes_room_only_if_deleted_records_cannot() {
    let mut node = Node::start().await;
    let low = node.host.shared.knobs.disk_low_bytes;
    let must_remove = |node: &mut Node, after, free| {
        node.pass(after);
        let host = &mut node.host;
        host.on_disk_checked(Some(DiskUse::with_free(free)))
    };
    let (pause, ms) = (RECLAIM_PAUSE, Duration::from_millis(1));
    assert!(!must_remove(&mut node, pause, low), "there is space");
    assert!(must_remove(&mut node, ms, low - 1), "nothing was deleted");
    assert!(!must_remove(&mut node, pause - ms, low - 1));
    assert!(must_remove(&mut node, ms, low + low / 4 - 1));
    assert!(!must_remove(&mut node, pause, low + low / 4));

    node.delete_key();
    // The deletion stays pending.
    node.host.disk.is_reclaiming = true;
    assert!(!must_remove(&mut node, pause, low / 4));
    assert!(must_remove(&mut node, pause, low / 4 - 1), "no reserve");
    node.host.disk.reclaim_failed = true;
    assert!(must_remove(&mut node, pause, low / 4));
}

#[tokio::test]
async fn a_full_volume_stops_only_what_is_written_to_it() {
    let mut node = Node::start().await;
    let host = &mut node.host;
    let low = host.shared.knobs.disk_low_bytes;
    let (plenty, group) = (100 * low, GroupId(5));
    let disk = |log_free, groups_free| DiskUse {
        log_free: Some(log_free),
        groups_free: Some(groups_free),
        state: 10 * low,
        ..DiskUse::with_free(plenty)
    };
    host.on_disk_checked(Some(disk(2 * low, 0)));
    assert!(
        !host.disk.read_only,
        "no copy of the state is next to the log"
    );
    assert!(!host.accepts_entries() && !host.has_reserve_space(group));
    assert!(host.is_short_for_groups() && host.space_for_trim(group) == 0);
    assert!(host.has_reserve_space(CONTROL_GROUP) && host.space_for_trim(CONTROL_GROUP) > 0);
    assert_eq!(host.disk.free(), Some(0));

    host.on_disk_checked(Some(disk(0, plenty)));
    assert!(host.disk.read_only && !host.has_reserve_space(CONTROL_GROUP));
    assert_eq!(host.disk.missing, low + low / 4);
    assert!(host.accepts_entries() && !host.is_short_for_groups());
    assert_eq!(host.disk.free(), Some(0));
}

#[tokio::test]
async fn a_full_log_leaves_no_space_for_the_groups_on_its_volume() {
    let mut node = Node::start().await;
    let host = &mut node.host;
    // As if the store had a volume of its own.
    host.disk.groups_free = Some(u64::MAX);
    let group = GroupId(5);
    host.on_disk_full();
    assert!(host.has_reserve_space(group));
    host.on_log_disk_full();
    assert!(!host.has_reserve_space(group));
}
