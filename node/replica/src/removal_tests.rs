//! Tests of a removal that is committed, but not confirmed.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

use crate::cluster_tests::{WAIT_TIMEOUT, founder, free, stop, wait_for_status};
use crate::testing::{self, Running};
use base::config::{Config, MemberConfig};
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::NodeId;
use rt::io_thread::{IoThreadDriver, IoThreadsDriver, Job};
use rt::net::BoxFuture;
use rt::{IoThread, IoThreads, real};
use state::MemberChange;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::RwLock;

/// I/O threads that run no job while somebody holds `stall` for writing.
struct Stalling<T> {
    inner: T,
    stall: Arc<RwLock<()>>,
}

impl IoThreadsDriver for Stalling<IoThreads> {
    fn open(&self, name: &'static str) -> Arc<dyn IoThreadDriver> {
        Arc::new(Stalling {
            inner: self.inner.open(name),
            stall: Arc::clone(&self.stall),
        })
    }
}

impl IoThreadDriver for Stalling<IoThread> {
    fn submit(&self, job: Job) -> BoxFuture<'static, bool> {
        let stall = Arc::clone(&self.stall);
        let running = self.inner.run(move || {
            drop(stall.blocking_read());
            job();
        });
        Box::pin(async move { running.await.is_ok() })
    }
}

async fn start(
    home: &Path,
    own: &MemberConfig,
    all: &[MemberConfig],
) -> (Running, Arc<RwLock<()>>) {
    let mut config = Config::single_node(home);
    config.name.clone_from(&own.name);
    config.data_dir = home.join(&own.name);
    config.listen.peer.clone_from(&own.peer);
    config.cluster.members = all.to_vec();
    let (mut env, stall) = (real::env(&own.name).unwrap(), Arc::default());
    env.io_threads = IoThreads::new(Stalling {
        inner: env.io_threads,
        stall: Arc::clone(&stall),
    });
    let node = testing::start(env, config, Knobs::default()).await;
    (node.unwrap(), stall)
}

/// Repeats the removal of `id` until its result `is_final`.
async fn remove(node: &Running, id: NodeId, is_final: fn(&Error) -> bool) -> Result<NodeId, Error> {
    let clock = real::env("remove").unwrap().clock;
    let removal = async {
        loop {
            let change = MemberChange::Remove { id };
            match node.handle.change_members(change, None).await {
                Err(error) if !is_final(&error) => clock.sleep(Duration::from_millis(20)).await,
                result => return result,
            }
        }
    };
    let ended = clock.timeout(WAIT_TIMEOUT, removal).await;
    ended.expect("the removal ends in time")
}

#[tokio::test]
async fn a_removed_member_is_not_found_only_after_the_confirmation() {
    let home = tempfile::tempdir().unwrap();
    let mut members = Vec::new();
    for name in ["n1", "n2", "n3"] {
        members.push(founder(name, &free().await));
    }
    let mut nodes = Vec::new();
    for one in &members {
        nodes.push(start(home.path(), one, &members).await);
    }
    for (node, _) in &nodes {
        wait_for_status(node, |status| {
            status.applied_index.0 > 0 && status.leader.0 != 0
        })
        .await;
    }
    let leads = |node: &Running| node.handle.status().leader == node.handle.status().id;
    nodes.sort_by_key(|(node, _)| leads(node));
    let (id, leader) = (nodes[0].0.handle.status().id, &nodes[2].0);

    // The leader and the leaving member commit the change. The third one cannot record it.
    let stall = nodes[1].1.write().await;
    tokio::select! {
        biased; // The removal must not end first.
        ended = remove(leader, id, |error| error.code != Code::Conflict) => panic!("{ended:?}"),
        _ = wait_for_status(leader, |status| status.members.len() == 2) => {}
    }
    let early = remove(leader, id, |_| true).await.unwrap_err();
    assert!(early.retryable, "{early:?}");

    drop(stall);
    let late = remove(leader, id, |error| !error.retryable).await;
    assert_eq!(late.unwrap_err().code, Code::NotFound);
    for (node, _) in nodes {
        stop(node).await;
    }
}
