//! An import from etcd.

use super::*;
use kv::site::ImportAction::{Cancel, Continue, Install, Stage, Start};
use kv::site::{Import, ImportAction, ImportPage, LeaseTtl};

fn record(key: &'static str) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: key.into(),
        version: 3,
        create_revision: 10,
        mod_revision: 40,
        lease: 77,
    }
}

impl TestState {
    fn import(&mut self, action: ImportAction, id: u64, keys: &[&'static str]) -> Outcome {
        let page = ImportPage {
            keys: keys.iter().copied().map(record).collect(),
            leases: vec![LeaseTtl { id: 77, ttl_ms: 9 }],
        };
        let import = Import {
            action: action.into(),
            id,
            page,
            revision: 50,
        };
        self.op(Op::Site(SiteCommand {
            step: Some(SiteStep::Import(Box::new(import))),
            ..SiteCommand::default()
        }))
    }

    fn finish_work(&mut self) {
        while refusal(&self.import(Continue, 0, &[])) == Some(Refusal::Precondition) {}
        kv::check_invariants(&self.0).unwrap();
    }
}

#[test]
fn a_second_import_replaces_an_interrupted_one_and_keeps_revisions_and_leases() {
    let mut state = TestState::new();
    let first = state.import(Start, 0, &[]).index;
    assert_eq!(refusal(&state.import(Stage, first, &["old"])), None);
    let id = state.import(Start, 0, &[]).index;
    state.finish_work();
    for action in [Stage, Install] {
        assert_eq!(
            refusal(&state.import(action, first, &["z"])),
            Some(Refusal::Conflict)
        );
    }
    for page in [&["a", "b"][..], &["c"], &["a", "b"]] {
        assert_eq!(refusal(&state.import(Stage, id, page)), None);
    }
    assert_eq!(
        refusal(&state.import(Stage, id, &["e", "d"])),
        Some(Refusal::Invalid)
    );
    assert_eq!(state.get("a", 0), None);
    assert_eq!(refusal(&state.import(Install, id, &[])), None);
    assert_eq!(
        refusal(&state.op(Op::Put(put("a", "")))),
        Some(Refusal::NotPrimary)
    );
    state.finish_work();
    assert_eq!(refusal(&state.import(Install, id, &[])), None);
    for key in ["a", "b", "c"] {
        assert_eq!(state.get(key, 0), Some(record(key)));
    }
    assert_eq!(state.get("old", 0), None);
    assert_eq!(
        refusal(&state.import(Start, 0, &[])),
        Some(Refusal::Conflict)
    );
    let revoked = state.op(Op::LeaseRevoke(kv::command::LeaseRevoke { id: 77 }));
    assert_eq!((revoked.revision, state.get("c", 0)), (51, None));
}

#[test]
fn a_cancelled_import_leaves_no_keys_and_a_paired_cluster_starts_none() {
    let mut state = TestState::new();
    let id = state.import(Start, 0, &[]).index;
    assert_eq!(refusal(&state.import(Stage, id, &["a"])), None);
    assert_eq!(refusal(&state.import(Cancel, 0, &[])), None);
    assert_eq!(
        refusal(&state.import(Install, id, &[])),
        Some(Refusal::Conflict)
    );
    assert_eq!(state.op(Op::Put(put("b", ""))).revision, 1);
    state.finish_work();
    assert_eq!(state.get("a", 0), None);
    let mut primary = TestState::new().paired(true, None);
    assert_eq!(
        refusal(&primary.import(Start, 0, &[])),
        Some(Refusal::Conflict)
    );
}
