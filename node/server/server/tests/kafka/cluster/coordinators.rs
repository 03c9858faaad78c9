//! Which managers coordinate consumer groups.

use super::*;
use stream::group::shares::{SHARES, share_of};

/// Waits until each group is listed once, and each running manager lists one at least.
async fn wait_until_spread(cluster: &Cluster<'_>, groups: &[String]) {
    let clock = &cluster.any().env.clock;
    let waiting = async {
        loop {
            let mut lists = Vec::new();
            for node in cluster.nodes.iter().flatten() {
                let (mut client, request) = (node.connect().await, ListGroupsRequest::default());
                let listed: ListGroupsResponse = client.call(LIST_GROUPS, 4, &request).await;
                lists.push(Vec::from_iter(
                    listed.groups.into_iter().map(|group| group.group_id),
                ));
            }
            let mut all = lists.concat();
            all.sort_by_key(|group| share_of(group));
            if all == groups && !lists.iter().any(Vec::is_empty) {
                return;
            }
            clock.sleep(Duration::from_millis(50)).await;
        }
    };
    let waited = clock.timeout(Duration::from_secs(60), waiting).await;
    waited.expect("the groups are spread");
}

#[tokio::test]
async fn groups_leave_a_stopped_manager_with_their_offsets_and_return() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    cluster.create("a", 1).await;
    let mut groups = Vec::from_iter((0..20).map(|number| format!("g{number}")));
    groups.sort_by_key(|group| share_of(group));
    groups.dedup_by_key(|group| share_of(group));
    assert_eq!(groups.len(), SHARES as usize);
    for (offset, group) in (1..).zip(&groups) {
        cluster.commit(group, "a", offset).await;
    }
    wait_until_spread(&cluster, &groups).await;

    cluster.stop(1).await;
    wait_until_spread(&cluster, &groups).await;
    for (offset, group) in (1..).zip(&groups) {
        assert_eq!(cluster.committed(group).await, Some(offset));
        cluster.commit(group, "a", offset + 10).await;
    }

    cluster.restart(1).await;
    wait_until_spread(&cluster, &groups).await;
    for (offset, group) in (11..).zip(&groups) {
        assert_eq!(cluster.committed(group).await, Some(offset));
    }
    cluster.stop_all().await;
}

#[tokio::test]
async fn coordinators_that_stay_write_nothing_to_the_control_group() {
    let home = tempfile::tempdir().unwrap();
    let node = Node::start(home.path()).await;
    let mut client = node.connect().await;
    crate::create(&mut client, "a").await;
    crate::wait_for_coordinator(&mut client).await;
    let (clock, handle) = (&node.env.clock, &node.running.handle);
    let is_quiet = async {
        let mut before = None;
        while before != Some(handle.status().applied_index) {
            before = Some(handle.status().applied_index);
            // Several checks of the shares.
            clock.sleep(Duration::from_secs(1)).await;
        }
    };
    let is_quiet = clock.timeout(WAIT_TIMEOUT, is_quiet).await;
    is_quiet.expect("the log stops growing");
    node.stop().await;
}
