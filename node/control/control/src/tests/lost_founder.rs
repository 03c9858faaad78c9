//! The founding members of a grown cluster have lost their disks, and their configurations list no
//! other node. The tests play their callers, which they cannot tell from strangers.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

use crate::testing::{self, Running};
use crate::tests::cluster::{founder, free, stop, wait_for_status};
use base::config::{Config, NewClusterAuth, TokenText};
use base::knobs::Knobs;
use base::member::Member;
use base::types::Role;
use identity::{JoinToken, PrivateKey};
use manager_api::{Condition, Status};
use rt::{TaskGroup, real};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use transport::wire::{FrameReader, FrameWriter, Hello, Kind, Probe, ProbeAnswer};

/// The time for which the node waits for calls is this and `RECONNECT_MAX`.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
const RECONNECT_MAX: Duration = Duration::from_millis(20);

/// Starts n1. It accepts calls while it still opens its data directory.
async fn start(home: &Path, peer: &str, auth: NewClusterAuth) -> Running {
    start_with(Config::single_node(home), peer, auth).await
}

async fn start_with(config: Config, peer: &str, auth: NewClusterAuth) -> Running {
    start_as("n1", config, peer, auth, RECONNECT_MAX).await
}

/// Starts one of the founding members n1 and n3, which are at `peers`.
async fn start_founder(
    home: &Path,
    peers: &[String; 2],
    place: usize,
    auth: NewClusterAuth,
) -> Running {
    start_founder_waiting(home, peers, place, auth, RECONNECT_MAX).await
}

/// The same, with the time for which it waits for calls.
async fn start_founder_waiting(
    home: &Path,
    peers: &[String; 2],
    place: usize,
    auth: NewClusterAuth,
    wait: Duration,
) -> Running {
    let members = vec![founder("n1", &peers[0]), founder("n3", &peers[1])];
    let name = members[place].name.clone();
    let mut config = Config::single_node(home);
    config.data_dir = home.join(&name);
    config.cluster.members = members;
    start_as(&name, config, &peers[place], auth, wait).await
}

async fn start_as(
    name: &str,
    mut config: Config,
    peer: &str,
    auth: NewClusterAuth,
    reconnect_max: Duration,
) -> Running {
    config.name = name.to_owned();
    config.listen.peer = peer.to_owned();
    config.cluster.auth = Some(auth);
    let knobs = Knobs {
        connect_timeout: CONNECT_TIMEOUT,
        reconnect_max,
        ..Knobs::default()
    };
    let env = real::env(name).unwrap();
    testing::start(env, config, knobs).await.unwrap()
}

/// Sends the first bytes of a TLS handshake to `peer`, and waits until it closes the connection.
async fn call_with_tls(peer: &str) {
    let mut stream = real::env("n2").unwrap().net.connect(peer).await.unwrap();
    stream.write_all(&[0x16, 3, 1]).await.unwrap();
    stream.read_u8().await.unwrap_err();
}

/// Tells `peer` that n2 at `own` takes it for a member of cluster 7. Returns the answer.
async fn announce(peer: &str, own: &str) -> Option<ProbeAnswer> {
    let stream = real::env("n2").unwrap().net.connect(peer).await.unwrap();
    let caller = Some(Hello {
        cluster_id: 7,
        name: "n2".to_owned(),
        peer: own.to_owned(),
        ..Hello::default()
    });
    let (read, write) = tokio::io::split(stream);
    let mut writer = FrameWriter::new(write, 1 << 20);
    writer.push(Kind::Probe, &Probe { caller }).unwrap();
    writer.flush(std::future::pending).await.unwrap();
    let frame = FrameReader::new(read, 1 << 20).next().await.ok()??;
    frame.open(Kind::ProbeAnswer, "a probe response").ok()
}

async fn incarnation_at(peer: &str) -> u64 {
    loop {
        if let Some(answer) = announce(peer, "").await {
            return answer.incarnation;
        }
    }
}

/// Answers probes as a member of cluster 7, which has the founding member `name` with the data
/// directory `incarnation`. Returns the address.
async fn answer_probes(tasks: &TaskGroup, name: &str, incarnation: u64) -> String {
    answer_probes_at(tasks, "127.0.0.1:0", 7, name, incarnation).await
}

async fn answer_probes_at(
    tasks: &TaskGroup,
    at: &str,
    cluster_id: u64,
    name: &str,
    incarnation: u64,
) -> String {
    let env = real::env("n2").unwrap();
    let mut listener = env.net.listen(at).await.unwrap();
    let address = listener.local_address();
    let members = vec![Member {
        id: 1,
        name: name.to_owned(),
        incarnation,
        ..Member::default()
    }];
    let answer = ProbeAnswer {
        cluster_id,
        founders: members.clone(),
        members,
        ..ProbeAnswer::default()
    };
    tasks.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (read, write) = tokio::io::split(stream);
            let first = FrameReader::new(read, 1 << 20).next().await;
            if first.is_ok_and(|frame| frame.is_some_and(|frame| frame.kind == Kind::Probe)) {
                let mut writer = FrameWriter::new(write, 1 << 20);
                writer.push(Kind::ProbeAnswer, &answer).unwrap();
                writer.flush(std::future::pending).await.ok();
            }
        }
    });
    address
}

/// Asserts that `node` comes to wait with `words`, and has no cluster after its time for calls.
async fn assert_waits(node: &Running, words: &str) {
    let is_decided = |status: &Status| match &status.condition {
        Condition::Starting { waiting_for } => waiting_for.contains(words),
        _ => true,
    };
    wait_for_status(node, is_decided).await;
    let clock = real::env("clock").unwrap().clock;
    clock.sleep(CONNECT_TIMEOUT * 3).await;
    let status = node.handle.status();
    assert!(status.created.is_none(), "{:?}", status.condition);
}

#[tokio::test]
async fn a_tls_call_does_not_prevent_the_bootstrap() {
    let (home, peer) = (tempfile::tempdir().unwrap(), free());
    let n1 = start(home.path(), &peer, NewClusterAuth::Off).await;
    call_with_tls(&peer).await;
    wait_for_status(&n1, |status| status.role == Role::Leader).await;
    stop(n1).await;
}

#[tokio::test]
async fn a_caller_that_has_stopped_holds_back_the_bootstrap() {
    let (home, peer) = (tempfile::tempdir().unwrap(), free());
    let n2 = TaskGroup::default();
    let own = answer_probes(&n2, "n1", 0).await;
    let n1 = start(home.path(), &peer, NewClusterAuth::Off).await;
    announce(&peer, &own).await;
    let has_asked = |status: &Status| format!("{:?}", status.condition).contains("n2 reports");
    wait_for_status(&n1, has_asked).await;
    n2.stop().await;
    assert_waits(&n1, "is now unreachable").await;
    stop(n1).await;
}

#[tokio::test]
async fn a_caller_of_an_unrelated_cluster_does_not_hold_back_the_bootstrap() {
    let (home, peer) = (tempfile::tempdir().unwrap(), free());
    let n2 = TaskGroup::default();
    let own = answer_probes(&n2, "n9", 0).await;
    let n1 = start(home.path(), &peer, NewClusterAuth::Off).await;
    announce(&peer, &own).await;
    wait_for_status(&n1, |status| status.role == Role::Leader).await;
    stop(n1).await;
    n2.stop().await;
}

#[tokio::test]
async fn a_node_that_requires_auth_does_not_ask_a_caller_to_admit_it() {
    let (home, peer) = (tempfile::tempdir().unwrap(), free());
    let n2 = TaskGroup::default();
    let own = answer_probes(&n2, "n1", 0).await;
    let n1 = start(home.path(), &peer, NewClusterAuth::Required).await;
    announce(&peer, &own).await;
    assert_waits(&n1, "cannot be verified").await;
    stop(n1).await;
    n2.stop().await;
}

#[tokio::test]
async fn a_node_with_a_token_takes_no_identity_from_the_answer_to_a_probe() {
    let (home, peer) = (tempfile::tempdir().unwrap(), free());
    let mut rng = real::env("n2").unwrap().rngs.stream("test");
    let token = JoinToken::generate(PrivateKey::generate(&mut rng).fingerprint(), &mut rng);
    let mut config = Config::single_node(home.path());
    config.cluster.join = true;
    config.cluster.token = Some(TokenText(token.reveal().to_string()));
    let n1 = start_with(config, &peer, NewClusterAuth::Required).await;
    let incarnation = incarnation_at(&peer).await;
    let n2 = TaskGroup::default();
    announce(&peer, &answer_probes(&n2, "n1", incarnation).await).await;
    assert_waits(&n1, "n2 reports: cannot reach").await;
    stop(n1).await;
    n2.stop().await;
}

#[tokio::test]
async fn a_call_to_one_founder_holds_back_all() {
    let (home, peers) = (tempfile::tempdir().unwrap(), [free(), free()]);
    let n2 = TaskGroup::default();
    let n1 = start_founder(home.path(), &peers, 0, NewClusterAuth::Required).await;
    announce(&peers[0], &answer_probes(&n2, "n1", 0).await).await;
    n2.stop().await;
    let n3 = start_founder(home.path(), &peers, 1, NewClusterAuth::Required).await;
    tokio::join!(
        assert_waits(&n1, "cannot be verified"),
        assert_waits(&n3, "n1, which is waiting")
    );
    let condition = format!("{:?}", n3.handle.status().condition);
    assert!(!condition.contains("empty all"), "{condition}");
    stop(n1).await;
    stop(n3).await;
}

#[tokio::test]
async fn no_founder_bootstraps_before_the_wait_of_each_is_over() {
    let (home, peers) = (tempfile::tempdir().unwrap(), [free(), free()]);
    let (auth, hour) = (NewClusterAuth::Off, Duration::from_secs(3600));
    let n3 = start_founder_waiting(home.path(), &peers, 1, auth, hour).await;
    let n1 = start_founder(home.path(), &peers, 0, auth).await;
    assert_waits(&n1, "n3").await;
    stop(n3).await;
    let n3 = start_founder_waiting(home.path(), &peers, 1, auth, CONNECT_TIMEOUT).await;
    let has_cluster = |status: &Status| status.cluster_id.0 != 0;
    let first = wait_for_status(&n1, has_cluster).await.cluster_id;
    assert_eq!(wait_for_status(&n3, has_cluster).await.cluster_id, first);
    stop(n1).await;
    stop(n3).await;
}

#[tokio::test]
async fn tls_calls_do_not_hold_back_several_founders() {
    let (home, peers) = (tempfile::tempdir().unwrap(), [free(), free()]);
    let n1 = start_founder(home.path(), &peers, 0, NewClusterAuth::Off).await;
    tokio::join!(call_with_tls(&peers[0]), call_with_tls(&peers[0]));
    let n3 = start_founder(home.path(), &peers, 1, NewClusterAuth::Off).await;
    wait_for_status(&n1, |status| status.created.is_some()).await;
    stop(n1).await;
    stop(n3).await;
}

/// The test also plays n3, which has bootstrapped, and the caller n2.
#[tokio::test]
async fn a_late_founder_takes_its_identity_unless_another_cluster_lists_it() {
    for cluster in [7, 9] {
        let (home, peers) = (tempfile::tempdir().unwrap(), [free(), free()]);
        let others = TaskGroup::default();
        let n1 = start_founder(home.path(), &peers, 0, NewClusterAuth::Required).await;
        let incarnation = incarnation_at(&peers[0]).await;
        announce(&peers[0], &answer_probes(&others, "n1", 0).await).await;
        let is_listed = |status: &Status| format!("{:?}", status.condition).contains("n2 at");
        wait_for_status(&n1, is_listed).await;
        answer_probes_at(&others, &peers[1], cluster, "n1", incarnation).await;
        if cluster == 7 {
            wait_for_status(&n1, |status| status.created.is_some()).await;
        } else {
            assert_waits(&n1, "may belong to").await;
        }
        stop(n1).await;
        others.stop().await;
    }
}

#[tokio::test]
async fn a_new_cluster_of_several_founders_is_contested_by_a_later_caller() {
    let (home, peers) = (tempfile::tempdir().unwrap(), [free(), free()]);
    let n2 = TaskGroup::default();
    let n1 = start_founder(home.path(), &peers, 0, NewClusterAuth::Off).await;
    let n3 = start_founder(home.path(), &peers, 1, NewClusterAuth::Off).await;
    for node in [&n1, &n3] {
        wait_for_status(node, |status| status.created.is_some()).await;
    }
    for (name, peer) in ["n1", "n3"].into_iter().zip(&peers) {
        announce(peer, &answer_probes(&n2, name, 0).await).await;
    }
    let is_contested = |status: &Status| matches!(status.condition, Condition::Contested { .. });
    tokio::select! {
        biased; // Either may lead.
        _ = wait_for_status(&n1, is_contested) => {}
        _ = wait_for_status(&n3, is_contested) => {}
    }
    stop(n1).await;
    stop(n3).await;
    n2.stop().await;
}
