//! Commands of about the size of a frame.

use super::*;
use host::APPEND_OVERHEAD_BYTES;

#[tokio::test]
async fn a_command_is_refused_unless_its_entry_fits_into_a_frame() {
    const GROUP: GroupId = GroupId(1);
    let home = tempfile::tempdir().unwrap();
    let knobs = Knobs {
        append_bytes_max: 4 << 10,
        frame_bytes_max: 32 << 10,
        ..Knobs::default()
    };
    let nodes = start_three_with(home.path(), &knobs).await;
    let largest = "a=".to_owned() + &"x".repeat(knobs.frame_bytes_max - APPEND_OVERHEAD_BYTES - 2);
    let put = Command {
        op: Some(Op::Put(Put {
            key: "a".into(),
            value: largest.clone().into(),
            ..Put::default()
        })),
        ..Command::default()
    };
    for node in &nodes {
        open(node, GROUP).await;
        let command = format!("{largest}x").into();
        for error in [
            node.handle.propose(put.clone(), None).await.unwrap_err(),
            node.groups.propose(GROUP, command).await.unwrap_err(),
        ] {
            assert_eq!((error.code, error.outcome_unknown), (Code::TooLarge, false));
        }
    }
    propose(&nodes, GROUP, &largest).await;
    for node in nodes {
        stop(node).await;
    }
}
