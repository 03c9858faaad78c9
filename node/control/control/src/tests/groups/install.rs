//! A node that installs the snapshot of one group.

use super::*;

#[tokio::test]
async fn other_groups_go_on_while_one_installs_a_snapshot() {
    const LARGE: GroupId = GroupId(1);
    const OTHER: GroupId = GroupId(2);
    let (home, env) = (tempfile::tempdir().unwrap(), real::env("test").unwrap());
    let knobs = Knobs {
        snapshot_log_bytes: 100_000,
        ..Knobs::default()
    };
    let nodes = start_three_with(home.path(), &knobs).await;
    let follower = &nodes[2];
    for node in &nodes[..2] {
        open(node, LARGE).await;
        open(node, OTHER).await;
    }
    propose(&nodes, LARGE, "a=1").await;
    let machine = open(follower, LARGE).await;
    open(follower, OTHER).await;
    wait_for_state(follower, LARGE, WAIT_TIMEOUT).await;

    let barrier = machine.lock().unwrap().pause_install();
    let thread = env.io_threads.open("test");
    let meet = async || {
        let barrier = Arc::clone(&barrier);
        let met = thread.run(move || _ = barrier.wait());
        env.clock.timeout(WAIT_TIMEOUT, met).await.unwrap().unwrap();
    };
    let reported = follower
        .groups
        .report_corruption(LARGE, "a test".to_owned());
    reported.await.unwrap();
    meet().await;
    // The second is more than the backlog that all groups share.
    let commit = async |node: &Running| node.groups.status(LARGE).await.unwrap().commit_index;
    for length in [1, 150_000] {
        propose(&nodes, LARGE, &format!("b={}", "x".repeat(length))).await;
        let newest = commit(&nodes[0]).await.max(commit(&nodes[1]).await);
        let received = async {
            while commit(follower).await < newest {
                env.clock.sleep(Duration::from_millis(5)).await;
            }
        };
        // After a stall it can need another snapshot instead, which waits for this one.
        _ = env.clock.timeout(Duration::from_secs(5), received).await;
    }
    propose(&nodes, OTHER, "a=1").await;
    wait_for_state(follower, OTHER, WAIT_TIMEOUT).await;
    if let Err(error) = follower.groups.propose(OTHER, "a=2".into()).await {
        assert!(!error.to_string().contains("behind in applying"), "{error}");
    }

    let started = follower.groups.start_removal(OTHER);
    let removal = env
        .clock
        .timeout(WAIT_TIMEOUT, started)
        .await
        .unwrap()
        .unwrap();
    assert!(!follower.groups.running().await.unwrap().contains(&OTHER));

    meet().await;
    removal.await.unwrap().unwrap();
    assert!(!follower.groups.dir(OTHER).exists());
    wait_for_state(follower, LARGE, WAIT_TIMEOUT).await;
    assert!(machine.lock().unwrap().get("b").is_some());
    for node in nodes {
        node.crash().await;
    }
}
