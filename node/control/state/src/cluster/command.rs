//! The commands of all subjects, and those about the cluster as a whole.

use super::audit::AuditEntry;
use super::backup_schedule::BackupChange;
use base::json_text;
use base::records::{JsonCommand, write};
use base::tolerant::UnknownFields;
use base::types::{ClusterId, Term};
use bytes::Bytes;
use cluster_types::machine::MachineUpdate;
use cluster_types::repair::{RepairChange, RepairSettings};
use cluster_types::webhooks::{Alert, WebhookSettings};
use secrets::seal::PublicKey;
use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use service::Spec;

/// A command of any subject. Its JSON is that of the command inside: the field `type` tells the
/// subject, too.
#[derive(Clone, Debug, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "one command is decoded at a time"
)]
pub enum ClusterCommand {
    Fleet(fleet::Command),
    Topics(topics::Command),
    Access(access::Command),
    Control(ControlCommand),
}

/// Returns [`CommandResult::Nothing`], unless its documentation names another result. A command
/// that no longer applies is refused, or ignored where its documentation says so.
///
/// [`CommandResult::Nothing`]: base::records::CommandResult::Nothing
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum ControlCommand {
    /// Forgets the previous data key. Ignored while a secret needs it.
    PreviousKeyDrop { id: u64 },
    /// Adds entries to the audit log.
    AuditRecord { entries: Vec<AuditEntry> },
    /// Creates or replaces a webhook. `url` is version 1 of its internal secret.
    WebhookSet {
        name: String,
        settings: WebhookSettings,
        url: fleet::secret::Version,
    },
    /// Removes a webhook with its URL and its alerts.
    WebhookRemove { name: String },
    /// Records the new state of a webhook's alerts. Ignored if the webhook is gone.
    AlertsRecord { webhook: String, alerts: Vec<Alert> },
    /// Sets the key for which backups seal the data key.
    RecoveryKeySet { public_key: PublicKey },
    /// Changes the backup schedule, or records the progress of a backup.
    Backup { change: Box<BackupChange> },
    /// Turns automatic repair on or off.
    RepairSet { settings: Option<RepairSettings> },
    /// Records a step of a repair. Refused from the leader of another term.
    RepairRecord { term: Term, change: RepairChange },
    /// Changes the machine `name`.
    MachineUpdate { name: String, update: MachineUpdate },
    /// Ends the promotion of candidates. Ignored while a machine changes.
    ManagersRestored,
    /// Accepts the workers of the clusters from which this one was restored, directly or not.
    /// Refused if it was not restored.
    WorkersAdopt {
        /// Another cluster whose workers are accepted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<ClusterId>,
    },
}

type Parser = fn(&[u8]) -> serde_json::Result<ClusterCommand>;

/// A parser gives up at a type that it does not know, which is the first field in the log.
const PARSERS: [Parser; 4] = [
    |json| fleet::Command::from_json(json).map(ClusterCommand::Fleet),
    |json| serde_json::from_slice(json).map(ClusterCommand::Topics),
    |json| serde_json::from_slice(json).map(ClusterCommand::Access),
    |json| serde_json::from_slice(json).map(ClusterCommand::Control),
];

impl ClusterCommand {
    /// Whether it changes what users have stored. Such a command is refused while the cluster is
    /// read-only.
    pub fn changes_data(&self) -> bool {
        match self {
            ClusterCommand::Fleet(command) => command.changes_data(),
            ClusterCommand::Topics(command) => command.topic().is_some(),
            ClusterCommand::Access(_) | ClusterCommand::Control(_) => false,
        }
    }

    /// Whether only the primary of two sites accepts it. Each site has its own topics and access.
    pub fn needs_primary(&self) -> bool {
        matches!(self, ClusterCommand::Fleet(command) if command.needs_primary())
    }

    /// Parses a command that a person wrote, such as a step of a scenario. Unknown keys are errors.
    #[inline] // So only its callers compile it, and the product has none.
    pub fn from_user_input(given: &serde_json::Value) -> Result<Self, String> {
        // Through text: a parser and a writer for `Value` would be compiled only for this function.
        let describe_error = |error| json_text::without_position(&error);
        let command = Self::from_json(given.to_string().as_bytes()).map_err(describe_error)?;
        if let Some(spec) = given.get("spec").map(ToString::to_string) {
            Spec::from_json(spec.as_bytes(), UnknownFields::Deny).map_err(describe_error)?;
        }
        let known: serde_json::Value =
            serde_json::from_slice(&command.to_json()).map_err(describe_error)?;
        let mut keys = given.as_object().into_iter().flatten();
        match keys.find(|(key, _)| known.get(key).is_none()) {
            Some((key, _)) => Err(format!("unknown field `{key}`")),
            None => Ok(command),
        }
    }

    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Tagged {
            r#type: String,
        }
        if let Some(command) = PARSERS.iter().find_map(|parse| parse(json).ok()) {
            return Ok(command);
        }
        // The useful error is that of the parser which knows the type. It is the only one that
        // wants to read on after the type.
        let name = serde_json::from_slice::<Tagged>(json)?.r#type;
        let start = format!(r#"{{"type":{name:?}"#);
        let knows = |parse: &&Parser| parse(start.as_bytes()).is_err_and(|error| error.is_eof());
        match PARSERS.iter().find(knows) {
            Some(parse) => parse(json),
            None => Err(serde_json::Error::custom(format!(
                "unknown variant `{name}`"
            ))),
        }
    }
}

impl JsonCommand for ClusterCommand {
    fn to_json(&self) -> Bytes {
        match self {
            ClusterCommand::Fleet(command) => command.to_json(),
            ClusterCommand::Topics(command) => command.to_json(),
            ClusterCommand::Access(command) => command.to_json(),
            ClusterCommand::Control(command) => command.to_json(),
        }
    }
}

impl JsonCommand for ControlCommand {
    fn to_json(&self) -> Bytes {
        write(self)
    }
}

impl From<fleet::Command> for ClusterCommand {
    fn from(command: fleet::Command) -> Self {
        ClusterCommand::Fleet(command)
    }
}

impl From<topics::Command> for ClusterCommand {
    fn from(command: topics::Command) -> Self {
        ClusterCommand::Topics(command)
    }
}

impl From<access::Command> for ClusterCommand {
    fn from(command: access::Command) -> Self {
        ClusterCommand::Access(command)
    }
}

impl From<ControlCommand> for ClusterCommand {
    fn from(command: ControlCommand) -> Self {
        ClusterCommand::Control(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_command_gets_the_error_of_its_subject() {
        for (json, expected) in [
            (r#"{"type":"service_scale"}"#, "missing field `name`"),
            (
                r#"{"name":"a","type":"topic_grow"}"#,
                "missing field `partitions`",
            ),
            (r#"{"type":"token_revoke"}"#, "missing field `id`"),
            (r#"{"type":"audit_record"}"#, "missing field `entries`"),
            (
                r#"{"type":"topic_shrink"}"#,
                "unknown variant `topic_shrink`",
            ),
            ("{}", "missing field `type`"),
        ] {
            let error = ClusterCommand::from_json(json.as_bytes()).unwrap_err();
            assert!(error.to_string().starts_with(expected), "{json}: {error}");
        }
    }
}
