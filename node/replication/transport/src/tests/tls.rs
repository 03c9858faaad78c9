//! Managers with certificates, without, and with those of others.
#![expect(
    clippy::disallowed_methods,
    reason = "tokio::test builds the runtime of a test"
)]

use super::*;
use crate::wire::{Join, Reason};
use ::identity::{
    CaRecord, CertificateAuthority, Credentials, Identity as Holder, PrivateKey, SigningRequest,
    Subject,
};
use base::types::WorkerId;
use rand_chacha::ChaCha8Rng;
use rt::Rngs;
use secrets::seal::DataKey;

/// Answers with the new member's id.
pub(super) struct TestIssuer;

impl Issuer for TestIssuer {
    fn issue(&self, _: Join, id: NodeId) -> BoxFuture<'static, Result<String, Error>> {
        Box::pin(async move { Ok(format!("certificate of {id}")) })
    }
}

/// The CA of the test cluster.
struct TestCa {
    authority: CertificateAuthority,
    record: CaRecord,
    rng: ChaCha8Rng,
}

impl TestCa {
    fn new() -> Self {
        Self::with_seed(3)
    }

    fn with_seed(seed: u8) -> Self {
        let mut rng = Rngs::from_seed([seed; 32]).stream("test");
        let authority = CertificateAuthority::new(PrivateKey::generate(&mut rng));
        let record = authority.seal(&DataKey::generate(&mut rng), &mut rng);
        TestCa {
            authority,
            record,
            rng,
        }
    }

    /// Gives a node the certificate of `subject`.
    fn install(&mut self, node: &Node, subject: Subject) {
        let key = PrivateKey::generate(&mut self.rng);
        let request = SigningRequest::verify(&SigningRequest::create(&key, &[])).unwrap();
        let holder = Holder {
            cluster: CLUSTER,
            subject,
        };
        let now_ms = node.env.clock.wall_ms();
        let day = Duration::from_hours(24);
        let certificate = self
            .authority
            .issue(&request, &holder, day, now_ms, &mut self.rng);
        let credentials = Credentials::new(key, certificate, self.record.trust(CLUSTER));
        node.tls.install(&credentials.unwrap()).unwrap();
    }
}

fn require_certificates(node: &Node, is_required: bool) {
    node.requires_certificates.send_replace(Some(is_required));
}

fn call_two(node: &Node) {
    node.transport.set_peers([(NodeId(2), peer(2, 12))].into());
}

/// Waits until node 2 has refused node 1; returns the reason.
async fn wait_for_refusal(one: &mut Node) -> Reject {
    let clock = one.env.clock.clone();
    let waiting = async {
        loop {
            if let Some(Inbound::Rejected { reject, .. }) = one.inbound.recv().await {
                return reject;
            }
        }
    };
    clock.timeout(SOON, waiting).await.unwrap()
}

/// Whether a Raft message from node 1 reaches node 2.
async fn reaches(one: &Node, two: &mut Node) -> bool {
    let clock = one.env.clock.clone();
    let sending = async {
        loop {
            let message = Message {
                from: 1,
                to: 2,
                msg_type: MessageType::MsgHeartbeat.into(),
                term: 1,
                ..Message::default()
            };
            one.transport.send(NodeId(2), GROUP, vec![message]);
            clock.sleep(Duration::from_millis(10)).await;
        }
    };
    let arriving = async {
        while let Some(inbound) = two.inbound.recv().await {
            if let Inbound::Raft { .. } = inbound {
                return true;
            }
        }
        false
    };
    tokio::select! {
        biased;
        arrived = clock.timeout(Duration::from_millis(700), arriving) => arrived.unwrap_or(false),
        () = sending => false,
    }
}

#[tokio::test]
async fn required_accepts_members_with_their_own_certificate_only() {
    let net = TestNet::default();
    let mut authority = TestCa::new();
    let mut one = start(&net, 1, knobs(), 64).await;
    let mut two = start(&net, 2, knobs(), 64).await;
    authority.install(&two, Subject::Manager(NodeId(2)));
    require_certificates(&two, true);
    call_two(&one);
    let reject = wait_for_refusal(&mut one).await;
    assert_eq!(reject.reason(), Reason::NotProven, "{}", reject.text);
    for other in [Subject::Manager(NodeId(3)), Subject::Worker(WorkerId(1))] {
        authority.install(&one, other.clone());
        let text = loop {
            let reject = wait_for_refusal(&mut one).await;
            if reject.text.contains(&other.to_string()) {
                break reject.text;
            }
        };
        assert!(text.contains("has the certificate of"), "{text}");
    }
    assert!(!reaches(&one, &mut two).await);
    authority.install(&one, Subject::Manager(NodeId(1)));
    assert!(reaches(&one, &mut two).await);
}

#[tokio::test]
async fn cluster_moves_to_tls_without_an_interruption() {
    let net = TestNet::default();
    let mut authority = TestCa::new();
    let one = start(&net, 1, knobs(), 64).await;
    let mut two = start(&net, 2, knobs(), 64).await;
    require_certificates(&one, false);
    require_certificates(&two, false);
    call_two(&one);
    assert!(reaches(&one, &mut two).await, "without certificates");
    authority.install(&one, Subject::Manager(NodeId(1)));
    net.reset("node2:1");
    assert!(reaches(&one, &mut two).await, "node 2 has none yet");
    authority.install(&two, Subject::Manager(NodeId(2)));
    let before = net.made("node2:1");
    require_certificates(&one, true);
    require_certificates(&two, true);
    assert!(reaches(&one, &mut two).await, "with TLS");
    one.env.clock.sleep(Duration::from_millis(50)).await;
    assert!(net.made("node2:1") > before, "the old connection has ended");
    assert!(reaches(&one, &mut two).await, "with TLS");
}

/// Its state does not say yet whether members need certificates.
#[tokio::test]
async fn starting_node_with_a_certificate_requires_them() {
    let net = TestNet::default();
    let mut authority = TestCa::new();
    let mut one = start(&net, 1, knobs(), 64).await;
    let mut two = start(&net, 2, knobs(), 64).await;
    authority.install(&two, Subject::Manager(NodeId(2)));
    call_two(&one);
    let reject = wait_for_refusal(&mut one).await;
    assert_eq!(reject.reason(), Reason::NotProven, "{}", reject.text);
    require_certificates(&two, false);
    assert!(reaches(&one, &mut two).await);
}

#[tokio::test]
async fn required_refuses_join_tokens_on_connections_without_tls() {
    let net = TestNet::default();
    let one = start(&net, 1, knobs(), 64).await;
    let two = start(&net, 2, knobs(), 64).await;
    require_certificates(&two, true);
    let joining = one
        .transport
        .join("node2:1", Join::default(), one.deadline(1_000));
    let refused = joining.await.unwrap_err();
    assert!(refused.message.contains("requires TLS"), "{refused}");
}

/// Node 2 has lost its disk. It waits, or has created a cluster with another CA.
#[tokio::test]
async fn a_node_that_a_member_cannot_verify_learns_who_calls_it() {
    for has_cluster in [false, true] {
        let net = TestNet::default();
        let advertise = Addresses {
            peer: address(1),
            ..Addresses::default()
        };
        let on = Net::new(net.clone());
        let one = start_as(on, &address(1), 1, patient_knobs(), 64, advertise).await;
        let two = start(&net, 2, patient_knobs(), 64).await;
        TestCa::new().install(&one, Subject::Manager(NodeId(1)));
        require_certificates(&one, true);
        two.policy.reset();
        if has_cluster {
            two.policy.set_identity(Identity {
                cluster_id: ClusterId(0xdef),
                ..identity(1, 99)
            });
            TestCa::with_seed(4).install(&two, Subject::Manager(NodeId(1)));
            require_certificates(&two, true);
        }
        call_two(&one);
        let clock = &one.env.clock;
        let noted = clock.timeout(SOON, async {
            while two.policy.callers().is_empty() {
                clock.sleep(Duration::from_millis(2)).await;
            }
        });
        noted.await.expect("the caller is noted");
        assert_eq!(two.policy.callers(), [("n1".to_owned(), address(1))]);
    }
}

#[tokio::test]
async fn a_node_that_requires_certificates_notes_a_caller_of_another_cluster_without_one() {
    let net = TestNet::default();
    let advertise = Addresses {
        peer: address(1),
        ..Addresses::default()
    };
    let on = Net::new(net.clone());
    let mut one = start_as(on, &address(1), 1, patient_knobs(), 64, advertise).await;
    let two = start(&net, 2, patient_knobs(), 64).await;
    two.policy.set_identity(Identity {
        cluster_id: ClusterId(0xdef),
        ..identity(1, 99)
    });
    require_certificates(&two, true);
    call_two(&one);
    let reject = wait_for_refusal(&mut one).await;
    assert_eq!(reject.reason(), Reason::NotProven, "{}", reject.text);
    assert_eq!(two.policy.callers(), [("n1".to_owned(), address(1))]);
}
