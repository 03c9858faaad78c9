//! Says which volumes a backup lacks: their files are only on their workers.

use crate::CommandOutput;
use api_types::Call;
use api_types::header::ConsistencyName;
use api_types::operations::ListVolumes;
use api_types::params::CONSISTENCY;
use client::remote::Remote;
use serde_json::json;
use std::time::Duration;

/// The backup is stored already, so the names are not worth a long wait.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The volumes of a cluster, if it tells them. Needs no leader, as a backup needs none.
pub(super) async fn names(mut remote: Remote) -> Option<Vec<String>> {
    remote.timeout = TIMEOUT;
    let call = Call::<ListVolumes>::new().with(&CONSISTENCY, ConsistencyName::Local);
    let volumes = remote.list(call).await.ok()?.0.volumes;
    Some(volumes.into_iter().map(|volume| volume.name).collect())
}

/// Adds the volumes to the result of a command. `names` is none if they are unknown.
pub fn add_left_out(answer: &mut CommandOutput, names: Option<Vec<String>>) {
    answer.json["volumes_left_out"] = json!(names);
    let which = match names {
        Some(names) if names.is_empty() => return,
        Some(names) => format!("these volumes: {}", names.join(", ")),
        None => "volumes".to_owned(),
    };
    answer.text += &format!("not in the backup: the files of {which}\n");
}
