//! Periodic tasks of the control group: late requests, expired leases, old history, and a disk
//! that is full or stalls.

use super::Control;
use super::control_state::Question;
use super::responder::Responder;
use base::types::{CONTROL_GROUP, Role};
use host::Host;
use host::limits::stall::{ApplyProgress, STALLED};
use kv::command::{Compact, LeaseExpire};
use replica::Input;
use rt::Instant;
use state::command::{Command, Op};

/// Maximum number of leases that one entry expires.
const EXPIRE_MAX: usize = 2_048;

impl Control {
    pub(crate) fn run_periodic_tasks(&mut self, host: &mut Host, now: Instant) {
        self.check_membership(host, now);
        let abandoned = self.requests.responders.abandoned(Responder::is_closed);
        self.step(host, Input::Expire { abandoned });
        self.reads.drop_abandoned();
        self.retry_pending(host, now);
        self.expire_leases(host, now);
        self.compact_history(host, now);
        self.check_namespaces(host, now);
        if let Some(reason) = self.yield_reason(host, now) {
            self.step(host, Input::YieldLeadership { reason });
        }
        self.run_membership_tasks(host, now);
        self.step(host, Input::CheckSnapshots);
    }

    /// Why this node should not lead the control group; none if it may.
    pub(crate) fn yield_reason(&self, host: &Host, now: Instant) -> Option<&'static str> {
        let has_stalled = self.group.applier.pace(now) == ApplyProgress::Stalled;
        if self.is_stopping() {
            // The transfer that began with the shutdown may have failed.
            Some("the node is stopping")
        } else {
            (host.unhealthy_reason(now)).or(has_stalled.then_some(STALLED))
        }
    }

    /// Compacts history that is too old or too large, and has compacted history removed.
    fn compact_history(&mut self, host: &mut Host, now: Instant) {
        let (retention, knobs) = (&mut self.retention, &host.shared.knobs);
        retention.observe(self.revision, now, knobs);
        let history = retention.history;
        // On a nearly full disk there are hardly any other entries that would remove the rest.
        let rest = (host.disk.read_only && history.has_compacted).then_some(history.compacted);
        let Some(revision) = rest.or(retention.due(self.revision, knobs)) else {
            return;
        };
        let site = self.shared.cluster.cluster().site.clone();
        // A fenced site refuses it, because its export needs the history. So does an import.
        let follows = site.as_ref().is_some_and(|site| site.state.role.follows());
        let is_fenced = self.leases.is_paused && !follows;
        if self.raft().role() != Role::Leader
            || self.group.replica.applied().0 < self.retention.proposed
            || host.disk.read_only && !host.has_reserve_space(CONTROL_GROUP)
            || is_fenced && revision > history.compacted
        {
            return;
        }
        let command = Command {
            op: Some(Op::Compact(Compact {
                revision: revision.0,
            })),
            site_lease_epoch: site.map_or(0, |site| site.state.epoch),
            ..Command::default()
        };
        // Raft may refuse it: the next run tries again.
        self.propose_own_command(host, command);
        self.retention.proposed = self.raft().last_index();
    }

    /// Measures the keys of built-in services, and compacts those with too much history.
    fn check_namespaces(&mut self, host: &mut Host, now: Instant) {
        let knobs = &host.shared.knobs;
        if self.namespaces.is_check_due(now, knobs) {
            self.ask(Question::Namespaces);
        }

        let compacted = self.retention.history.compacted;
        let Some(compact) = self.namespaces.due(self.revision.0, compacted.0) else {
            return;
        };
        let site = self.shared.cluster.cluster().site.clone();
        let follows = site.as_ref().is_some_and(|site| site.state.role.follows());
        if self.raft().role() != Role::Leader
            || self.group.replica.applied().0 < self.retention.proposed
            || host.disk.read_only && !host.has_reserve_space(CONTROL_GROUP)
            || self.leases.is_paused && !follows && compact.revision != 0
        {
            return;
        }
        let command = Command {
            op: Some(Op::CompactNamespace(compact)),
            site_lease_epoch: site.map_or(0, |site| site.state.epoch),
            ..Command::default()
        };
        self.propose_own_command(host, command);
        self.retention.proposed = self.raft().last_index();
    }

    /// Proposes the expiry of leases.
    fn expire_leases(&mut self, host: &mut Host, now: Instant) {
        self.leases.forget_expiries(self.group.replica.applied().0);
        if self.leases.is_paused {
            return;
        }
        let leads = self.raft().role() == Role::Leader;
        let is_full = host.disk.read_only && !host.has_reserve_space(CONTROL_GROUP);
        if leads && (is_full || self.members.check_uncontested().is_err()) {
            // No client can renew its lease: each lease gets its full time again afterwards.
            return self.leases.reset(true);
        }
        // The applier's queue keeps the order: the leases are read after all previous entries.
        if self.leases.must_load && self.raft().has_committed_in_term() {
            self.leases.must_load = false;
            self.ask(Question::Leases);
        }
        if !leads {
            return;
        }
        let leases = self.leases.take_expired(now, EXPIRE_MAX);
        if leases.is_empty() {
            return;
        }
        let op = Op::LeaseExpire(LeaseExpire {
            leases: leases.clone(),
        });
        if self.propose_own(host, op) {
            let index = self.raft().last_index();
            self.leases.set_expiring(&leases, index);
        } else {
            self.leases.reset_proposed(&leases);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::event_loop::tests::ManualNode;
    use base::config::Config;
    use base::error::{Code, Error};
    use base::knobs::Knobs;
    use base::types::Consistency;
    use base::types::Role;
    use kv::command::{Compact, Delete, Get, LeaseGrant, LeaseKeepAlive, Put};
    use manager_api::Handle;
    use rt::io_thread::{IoThreadDriver, IoThreadsDriver, Job};
    use rt::net::BoxFuture;
    use rt::{Clock, IoThread, IoThreads, real};
    use state::command::{Command, Done, Op, Outcome};
    use std::sync::Arc;
    use std::time::Duration;

    /// Shortest duration of a job on the slow I/O thread: longer than the interval between checks
    /// of the leases.
    const SLOW: Duration = Duration::from_millis(60);

    /// I/O threads, of which the store's is slow.
    struct Slow(IoThreads, Clock);

    impl IoThreadsDriver for Slow {
        fn open(&self, name: &'static str) -> Arc<dyn IoThreadDriver> {
            let pause = if name == "store" {
                SLOW
            } else {
                Duration::ZERO
            };
            Arc::new(Late(self.0.open(name), self.1.clone(), pause))
        }
    }

    /// An I/O thread whose jobs end some time after they have run.
    struct Late(IoThread, Clock, Duration);

    impl IoThreadDriver for Late {
        fn submit(&self, job: Job) -> BoxFuture<'static, bool> {
            let (ran, clock, pause) = (self.0.run(job), self.1.clone(), self.2);
            Box::pin(async move {
                let ran = ran.await.is_ok();
                if !pause.is_zero() {
                    clock.sleep(pause).await;
                }
                ran
            })
        }
    }

    /// Waits until `node` leads.
    async fn lead(node: &Handle) {
        let mut status = node.subscribe_status();
        let leads = status.wait_for(|status| status.role == Role::Leader);
        let clock = real::env("n1").unwrap().clock;
        let timeout = Duration::from_secs(20);
        clock.timeout(timeout, leads).await.unwrap().unwrap();
    }

    async fn ask(node: &Handle, op: Op) -> Result<Outcome, Error> {
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        node.propose(command, None).await
    }

    fn put(key: &'static str, lease: u64) -> Op {
        Op::Put(Put {
            key: key.into(),
            lease,
            ..Put::default()
        })
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn a_full_disk_accepts_commands_that_free_space_and_expires_no_leases() {
        let home = tempfile::tempdir().unwrap();
        let free = store::disk_space(home.path()).unwrap().free;
        let start = async |disk_low_bytes| {
            let knobs = Knobs {
                disk_low_bytes,
                ..Knobs::default()
            };
            let env = real::env("n1").unwrap();
            let started = crate::testing::start(env, Config::single_node(home.path()), knobs);
            let node = started.await.unwrap();
            lead(&node.handle).await;
            if disk_low_bytes > free {
                let mut status = node.handle.subscribe_status();
                status.wait_for(|status| status.read_only).await.unwrap();
            }
            node
        };
        let clock = real::env("n1").unwrap().clock;
        let ttl = Duration::from_secs(1);
        let node = start(0).await;
        let grant = Op::LeaseGrant(LeaseGrant {
            ttl_ms: 1_000,
            id: 0,
        });
        let Some(Done::Lease(lease)) = ask(&node.handle, grant).await.unwrap().done else {
            panic!("no lease")
        };
        ask(&node.handle, put("tied", lease.id)).await.unwrap();
        ask(&node.handle, put("free", 0)).await.unwrap();
        node.handle.stop("test").await;
        node.ended().await;

        let count = async |node: &Handle, key: &'static str| {
            let get = Get {
                key: key.into(),
                ..Get::default()
            };
            let read = node.read(get, Consistency::Local, None).await;
            read.unwrap().0.count
        };
        let delete = || {
            Op::Delete(Delete {
                key: "free".into(),
                ..Delete::default()
            })
        };
        let renew = || Op::LeaseKeepAlive(LeaseKeepAlive { id: lease.id });
        // Less than a quarter of `disk_low_bytes` is free.
        let node = start(free * 8).await;
        for op in [delete(), renew()] {
            assert_eq!(
                ask(&node.handle, op).await.unwrap_err().code,
                Code::ReadOnly
            );
        }
        clock.sleep(ttl * 2).await;
        assert_eq!(count(&node.handle, "tied").await, 1);
        node.handle.stop("test").await;
        node.ended().await;

        let node = start(free * 2).await;
        let open = Op::SessionOpen(state::command::SessionOpen {});
        for op in [
            renew(),
            open,
            delete(),
            Op::Compact(Compact { revision: 1 }),
        ] {
            ask(&node.handle, op).await.unwrap();
        }
        let refused = ask(&node.handle, put("more", 0)).await.unwrap_err();
        assert_eq!(refused.code, Code::ReadOnly);
        assert_eq!(count(&node.handle, "free").await, 0);
        clock.sleep(ttl * 2).await;
        assert_eq!(count(&node.handle, "tied").await, 0, "nobody renewed it");
        node.handle.stop("test").await;
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn leases_of_the_previous_leader_expire_while_the_applier_is_busy() {
        let home = tempfile::tempdir().unwrap();
        let start =
            |env| crate::testing::start(env, Config::single_node(home.path()), Knobs::default());
        let node = start(real::env("n1").unwrap()).await.unwrap();
        lead(&node.handle).await;
        let grant = Op::LeaseGrant(LeaseGrant { ttl_ms: 100, id: 0 });
        let granted = ask(&node.handle, grant).await.unwrap();
        let Some(Done::Lease(lease)) = granted.done else {
            panic!("no lease: {granted:?}")
        };
        ask(&node.handle, put("tied", lease.id)).await.unwrap();
        node.handle.stop("test").await;
        node.ended().await;

        let mut env = real::env("n1").unwrap();
        let clock = env.clock.clone();
        env.io_threads = IoThreads::new(Slow(env.io_threads.clone(), clock.clone()));
        let node = start(env).await.unwrap();
        lead(&node.handle).await;
        // Half of the writers get their response while the entries of the others are applied, so
        // the applier always has work.
        let write = async |place: u32| {
            clock.sleep(SLOW * 3 / 2 * (place % 2)).await;
            loop {
                ask(&node.handle, put("busy", 0)).await.unwrap();
            }
        };
        let gone = async {
            let tied = Get {
                key: "tied".into(),
                ..Get::default()
            };
            loop {
                let read = node.handle.read(tied.clone(), Consistency::Local, None);
                if read.await.unwrap().0.count == 0 {
                    return;
                }
                clock.sleep(SLOW).await;
            }
        };
        let ended = clock.timeout(Duration::from_secs(10), async {
            tokio::select! {
                biased; // Writers never return.
                _ = futures::future::join_all((0..8).map(write)) => {}
                () = gone => {}
            }
        });
        assert!(ended.await.is_ok(), "the lease has no timer");
        node.handle.stop("test").await;
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn renewals_write_no_entries() {
        let (home, env) = (tempfile::tempdir().unwrap(), real::env("n1").unwrap());
        let node = crate::testing::start(env, Config::single_node(home.path()), Knobs::default());
        let node = node.await.unwrap();
        lead(&node.handle).await;
        let (id, ttl_ms) = (7, 600_000);
        let granted = ask(&node.handle, Op::LeaseGrant(LeaseGrant { ttl_ms, id }))
            .await
            .unwrap();
        let renew = || ask(&node.handle, Op::LeaseKeepAlive(LeaseKeepAlive { id }));
        for _ in 0..100 {
            assert_eq!(renew().await.unwrap().done, granted.done);
        }
        let revoke = Op::LeaseRevoke(kv::command::LeaseRevoke { id });
        // A new node writes some entries of its own.
        assert!(ask(&node.handle, revoke).await.unwrap().index < granted.index + 20);
        assert!(matches!(
            renew().await.unwrap().done,
            Some(Done::Refused(_))
        ));
        node.handle.stop("test").await;
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn a_contested_leader_expires_no_leases() {
        let mut node = ManualNode::start().await;
        let due = [crate::group::control_state::LeaseChange {
            id: base::types::LeaseId(1),
            alive: Some(crate::group::control_state::LiveLease {
                ttl: Duration::ZERO,
                renewals: 0,
            }),
        }];
        for expires in [true, false] {
            let (control, host) = node.parts();
            let (before, now) = (control.raft().commit(), host.now());
            control.leases.update(&due, false, now);
            control.expire_leases(host, now);
            node.settle().await;
            let (control, _) = node.parts();
            assert_eq!(control.raft().commit() > before, expires);
            control.on_older_cluster("n2 calls".to_owned());
        }
    }

    /// Whether the node renews a lease that has a timer without an entry.
    fn renews(node: &mut ManualNode, site_lease_epoch: u64) -> bool {
        let (control, host) = node.parts();
        let granted = crate::group::control_state::LeaseChange {
            id: base::types::LeaseId(1),
            alive: Some(crate::group::control_state::LiveLease {
                ttl: Duration::from_secs(60),
                renewals: 0,
            }),
        };
        control.leases.update(&[granted], false, host.now());
        let command = Command {
            op: Some(Op::LeaseKeepAlive(LeaseKeepAlive { id: 1 })),
            site_lease_epoch,
            ..Command::default()
        };
        control.renew(host, &command).is_some()
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn a_new_leader_renews_no_lease_before_it_has_applied_the_earlier_terms() {
        let mut node = ManualNode::start().await;
        node.follow_control_leader().await;
        let (control, host) = node.parts();
        for _ in 0..host.shared.config.profile.timing().election_ticks_max {
            control.step(host, replica::Input::Tick);
        }
        assert_eq!(control.raft().role(), Role::Leader);
        assert!(!renews(&mut node, 0));
        node.settle().await;
        assert!(renews(&mut node, 0));
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn only_a_primary_site_with_its_site_lease_renews_leases() {
        let mut node = ManualNode::start().await;
        for (role, epoch, expected) in [
            ("primary", 2, true),
            ("primary", 1, false),
            ("yielding", 2, false),
        ] {
            let site = serde_json::json!({
                "name": "east", "lease_ms": 10_000, "primary_revision": 0,
                "state": { "pair": 1, "role": role, "epoch": 2, "version": 1, "peer_version": 1, "has_standby": true },
                "peer": { "name": "west", "cluster_id": base::types::ClusterId(8), "endpoints": [] },
            });
            let publisher = &node.parts().0.shared.cluster;
            let mut cluster = publisher.cluster();
            Arc::make_mut(&mut cluster).site =
                Some(Arc::new(serde_json::from_value(site).unwrap()));
            publisher.notify(publisher.publish(cluster));
            assert_eq!(renews(&mut node, epoch), expected, "{role} {epoch}");
        }
    }
}
