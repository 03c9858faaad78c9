//! Targets whose input comes from a person or a client.

use api::keys::txn::txn_command;
use api_types::cluster::{MemberRequest, TransferRequest};
use api_types::kv::{LeaseRequest, Record};
use api_types::txn::TxnRequest;
use base::config::{Limits, Sources, load};
use compose::project::Project;
use scenarios::Scenario;
use serde_json::{from_str, to_string};
use service::Spec;

/// A file of services, in any format. It is refused with a reason, or has valid services that
/// managers can read.
pub fn compose(input: &[u8]) -> bool {
    let project = Project {
        ignore_unsupported: true,
        is_stack: true,
        name: Some("shop"),
        ..Project::default()
    };
    let read = compose::read_in("-", &String::from_utf8_lossy(input), &project);
    assert!(!read.as_ref().is_err_and(Vec::is_empty));
    for spec in read.iter().flat_map(|file| &file.specs) {
        let sent = to_string(spec).expect("a service is plain data");
        assert_eq!(from_str::<Spec>(&sent).ok().as_ref(), Some(spec));
        drop(spec.check());
    }
    read.is_ok()
}

/// The configuration of a manager, or a scenario. It loads, or is refused with a reason.
pub fn config(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input).into_owned();
    if let Ok(scenario) = Scenario::parse(&text) {
        let again = toml::to_string(&scenario).expect("a scenario is plain data");
        Scenario::parse(&again).expect("a scenario survives a round trip");
    }
    let sources = Sources {
        file: Some(("node.toml".to_owned(), text)),
        ..Sources::default()
    };
    match load(&sources) {
        Ok(loaded) => {
            loaded.table();
            drop(loaded.config.validate());
            true
        }
        Err(findings) => {
            assert!(
                !findings.is_empty(),
                "a configuration is rejected with a reason"
            );
            false
        }
    }
}

/// A request body that parses must survive a round trip.
pub fn http_json(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let request = from_str::<TxnRequest>(&text).ok();
    if let Some(request) = &request {
        let again = to_string(request).expect("a request is plain data");
        assert_eq!(
            from_str::<TxnRequest>(&again).ok().as_ref(),
            Some(request),
            "a transaction survives a round trip"
        );
        drop(txn_command(request, &Limits::default()));
    }
    if let Ok(record) = from_str::<Record>(&text) {
        drop((record.key_bytes(), record.value_bytes()));
    }
    drop(from_str::<LeaseRequest>(&text));
    drop(from_str::<MemberRequest>(&text));
    drop(from_str::<TransferRequest>(&text));
    request.is_some()
}
