//! A series of writes that a client checks before it makes the first one.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::Spec;

/// Changes in the order in which the client would make them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = ChangesRequest { changes: vec![Change::RestartService { name: "web".to_owned() }] })]
pub struct ChangesRequest {
    pub changes: Vec<Change>,
}

/// One write. It needs the permissions of the operation with the same name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
#[schemars(rename = "CheckedChange")]
pub enum Change {
    CreateSecret {
        name: String,
        /// Length of the value.
        bytes: usize,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stack: Option<String>,
    },
    PutService {
        spec: Box<Spec>,
    },
    RestartService {
        name: String,
    },
    RemoveService {
        name: String,
    },
}
