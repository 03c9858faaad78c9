//! Writes to the audit log ([`state::cluster::audit`]) what has no event: refusals, issued tokens
//! and certificates, and requests that change something outside the fleet, such as the members.
//!
//! No request fails because of this: a backup must work without a leader. Entries wait in memory
//! until a leader accepts them, and are also written to the manager's own log. While auth is off,
//! nothing is recorded here.

use crate::Api;
use crate::access::caller;
use crate::server::request::ApiRequest;
use access::AuthMode;
use api_types::Route;
use api_types::operations::Id;
use api_types::upgrade::UpgradeRequest;
use base::error::{Code, Error};
use base::sync::lock;
use http::{Method, Uri};
use state::cluster::audit::AuditEntry;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;

/// Maximum number of entries that wait in a queue. Further ones are only counted.
const WAITING_MAX: usize = 100;
/// Longest part of a message that comes from a request, characters.
const TEXT_CHARS_MAX: usize = 200;
/// Shortest time between two log entries about access: anybody can cause refusals.
const ACCESS_PAUSE: Duration = Duration::from_secs(10);
/// Pause after a leader has not accepted the entries.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// How long a request that may stop this manager waits for its entry.
const STOP_WAIT_MAX: Duration = Duration::from_secs(1);

/// The entries that this manager has not written yet.
#[derive(Default)]
pub(crate) struct Recorder {
    changes: Queue,
    access: Queue,
}

#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    added: Notify,
}

#[derive(Default)]
struct Waiting {
    /// Each with the number of later ones for which it stands.
    entries: Vec<(AuditEntry, u64)>,
    /// Entries for which there was no place.
    dropped: u64,
}

/// An administrative request in progress. Its entry is queued when this is dropped, so a caller
/// cannot avoid it by closing the connection.
pub(crate) struct Attempt {
    api: Arc<Api>,
    /// Has no kind yet.
    entry: AuditEntry,
    /// The kind of the entry; none if there is nothing to record.
    kind: Option<&'static str>,
    is_outcome_known: bool,
}

impl Attempt {
    /// None for requests that change nothing, or that have an event and check all permissions
    /// before.
    pub(crate) async fn begin(call: &ApiRequest, uri: &Uri) -> Option<Attempt> {
        let (route, api) = (call.route, &call.api);
        let kind = kind_of(route);
        let may_be_refused = matches!(route.id, Id::CreateApiKey | Id::RotateApiKey);
        if (kind.is_none() && !may_be_refused) || is_off(api) || is_dry_upgrade(call) {
            return None;
        }
        let mut text = format!("{} {}", route.method, printable(&uri.to_string()));
        if !call.body.is_empty() && has_public_body(route) {
            let body = call.json::<serde_json::Value>().unwrap_or_default();
            text += &format!(" {}", printable(&body.to_string()));
        }
        if may_stop_manager(route) {
            let received = entry(call, "request.received", &text);
            if commit(api, vec![received.clone()], Some(STOP_WAIT_MAX))
                .await
                .is_err()
            {
                api.audit.changes.add(received, false);
            }
        }
        Some(Attempt {
            api: Arc::clone(api),
            entry: entry(call, "", &text),
            kind,
            is_outcome_known: false,
        })
    }

    /// Ends the request, with its error if it has failed.
    pub(crate) fn end(mut self, error: Option<&Error>) {
        self.is_outcome_known = !error.is_some_and(|error| error.outcome_unknown);
        let Some(error) = error.filter(|_| self.is_outcome_known) else {
            return;
        };
        self.kind = None;
        if error.code == Code::Forbidden {
            let mut entry = self.entry.clone();
            "access.refused".clone_into(&mut entry.kind);
            entry.message += &format!(": {}", printable(&error.message));
            self.api.audit.access.add(entry, true);
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let Some(kind) = self.kind else { return };
        let mut entry = self.entry.clone();
        kind.clone_into(&mut entry.kind);
        if !self.is_outcome_known {
            entry.message += "; the outcome is unknown";
        }
        self.api.audit.changes.add(entry, false);
    }
}

/// Records the error of a check of permissions, if it is a refusal.
pub(crate) fn record_refusal(call: &ApiRequest, uri: &Uri, error: &Error) {
    if error.code == Code::Forbidden {
        let (path, reason) = (printable(uri.path()), printable(&error.message));
        let text = format!("{} {path}: {reason}", call.route.method);
        record_access(call, "access.refused", &text);
    }
}

/// Records something that callers can cause at any rate. Of each kind and user, the first one in
/// [`ACCESS_PAUSE`] is kept, and the others are counted.
pub(crate) fn record_access(call: &ApiRequest, kind: &str, text: &str) {
    if !is_off(&call.api) {
        call.api.audit.access.add(entry(call, kind, text), true);
    }
}

/// Writes the entries about changes, until the node's tasks are stopped.
pub(crate) async fn write_changes(api: Arc<Api>) {
    loop {
        write_next(&api, &api.audit.changes, "audit.dropped").await;
    }
}

/// Writes the entries about access, until the node's tasks are stopped.
pub(crate) async fn write_access(api: Arc<Api>) {
    loop {
        write_next(&api, &api.audit.access, "access.dropped").await;
        api.clock.sleep(ACCESS_PAUSE).await;
    }
}

/// The kind of the entry for a change that has no event.
pub(crate) fn kind_of(route: &Route) -> Option<&'static str> {
    Some(match route.id {
        Id::AddMember => "member.added",
        Id::RemoveMember | Id::RunbookRemoveMember => "member.removed",
        Id::TransferLeadership => "leadership.transferred",
        Id::UpgradeCluster => "cluster.upgraded",
        Id::RestartManager => "manager.restarted",
        Id::RestartWorker => "worker.restarted",
        Id::DemoteMember => "member.demoted",
        Id::TakeSnapshot | Id::RunbookTakeSnapshot | Id::RunbookTakeRaftSnapshot => {
            "snapshot.taken"
        }
        Id::TakeBackupSnapshot => "backup.started",
        Id::TakePoint => "point.requested",
        Id::ReadStorageKeys => "backup.keys_read",
        Id::PromoteSite | Id::RejoinSite | Id::PairSite => "site.requested",
        Id::PruneImages => "images.pruned",
        Id::Compact => "history.compacted",
        Id::StartExport => "volume.exported",
        Id::StartKeyImport => "import.started",
        Id::CancelKeyImport => "import.cancelled",
        Id::StartExec => "exec.started",
        Id::StartConnection => "exec.connected",
        Id::StartCopy => "exec.copied",
        Id::TestWebhook => "webhook.tested",
        Id::ResetGroup => "group.reset",
        Id::DeleteGroup => "group.removed",
        _ if route.method == Method::GET => return None,
        _ if route.path.starts_with("/v1/cluster/members/") => "member.updated",
        _ => return None,
    })
}

/// Whether the body says what is changed, and has no secret. Arguments of a program may.
fn has_public_body(route: &Route) -> bool {
    matches!(
        route.id,
        Id::AddMember
            | Id::StartConnection
            | Id::StartCopy
            | Id::RunbookRemoveMember
            | Id::TransferLeadership
            | Id::UpgradeCluster
            | Id::PromoteSite
            | Id::Compact
            | Id::ResetGroup
            | Id::CreateApiKey
    )
}

/// Whether this manager may be unable to write an entry afterwards.
fn may_stop_manager(route: &Route) -> bool {
    matches!(
        route.id,
        Id::RestartManager | Id::RemoveMember | Id::RunbookRemoveMember
    )
}

fn is_dry_upgrade(call: &ApiRequest) -> bool {
    matches!(call.route.id, Id::UpgradeCluster)
        && call.json::<UpgradeRequest>().is_ok_and(|body| body.dry_run)
}

fn is_off(api: &Api) -> bool {
    api.handle.auth_mode() == AuthMode::Off
}

fn entry(call: &ApiRequest, kind: &str, text: &str) -> AuditEntry {
    let (from, manager) = (&call.connected.connection.address(), &call.api.options.name);
    AuditEntry {
        time_ms: call.api.clock.wall_ms(),
        kind: kind.to_owned(),
        user: Some(caller::user(call)).filter(|user| !user.is_empty()),
        message: format!("from {from} at {manager}: {text}"),
    }
}

/// The beginning of a caller's text, without anything that could forge lines on a terminal.
fn printable(text: &str) -> String {
    let plain = |character: char| {
        if matches!(character, ' '..='~') {
            character
        } else {
            '?'
        }
    };
    text.chars().take(TEXT_CHARS_MAX).map(plain).collect()
}

/// Waits for entries and writes them. They may appear twice if a response of the leader is lost.
async fn write_next(api: &Api, queue: &Queue, dropped_kind: &str) {
    let entries = loop {
        queue.added.notified().await;
        let waiting = std::mem::take(&mut *queue.lock());
        if !waiting.entries.is_empty() {
            break waiting.into_entries(dropped_kind, &api.options.name);
        }
    };
    while let Err(error) = commit(api, entries.clone(), None).await {
        tracing::debug!(%error, "audit entries not written, trying again");
        api.clock.sleep(RETRY_PAUSE).await;
    }
}

async fn commit(
    api: &Api,
    entries: Vec<AuditEntry>,
    timeout: Option<Duration>,
) -> Result<(), Error> {
    let command = state::ControlCommand::AuditRecord { entries };
    api.handle.command(&command, timeout).await.map(drop)
}

impl Queue {
    /// If it `may_merge`, an entry is only counted while one of the same kind and user waits.
    fn add(&self, entry: AuditEntry, may_merge: bool) {
        let mut waiting = self.lock();
        let is_like = |other: &AuditEntry| other.kind == entry.kind && other.user == entry.user;
        let mut entries = waiting.entries.iter();
        match entries.position(|(other, _)| may_merge && is_like(other)) {
            Some(at) => waiting.entries[at].1 += 1,
            // Changes need a permission, so they cannot flood the manager's log.
            None if may_merge && waiting.entries.len() == WAITING_MAX => waiting.dropped += 1,
            None => {
                let (kind, user) = (&entry.kind, entry.user.as_deref().unwrap_or_default());
                tracing::info!(kind, user, request = entry.message, "audit");
                if waiting.entries.len() == WAITING_MAX {
                    waiting.dropped += 1;
                    return;
                }
                waiting.entries.push((entry, 0));
                self.added.notify_one();
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        lock(&self.waiting)
    }
}

impl Waiting {
    fn into_entries(self, dropped_kind: &str, manager: &str) -> Vec<AuditEntry> {
        let last = self.entries.last().filter(|_| self.dropped > 0);
        let dropped = last.map(|(last, _)| AuditEntry {
            time_ms: last.time_ms,
            kind: dropped_kind.to_owned(),
            user: None,
            message: format!(
                "{manager} had no buffer space for {} more entries",
                self.dropped
            ),
        });
        let counted = self.entries.into_iter().map(|(mut entry, more)| {
            if more > 0 {
                entry.message += &format!("; and {more} more of this kind and user");
            }
            entry
        });
        counted.chain(dropped).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_not_stored() {
        let queue = Queue::default();
        for _ in 0..3 {
            for user in 0..WAITING_MAX + 2 {
                let entry = AuditEntry {
                    time_ms: 1,
                    kind: "access.refused".to_owned(),
                    user: Some(user.to_string()),
                    message: printable("a\n\u{1b}"),
                };
                queue.add(entry, true);
            }
        }
        let entries = std::mem::take(&mut *queue.lock()).into_entries("access.dropped", "n1");
        assert_eq!(entries.len(), WAITING_MAX + 1);
        assert_eq!(entries[0].message, "a??; and 2 more of this kind and user");
        assert_eq!(
            entries[WAITING_MAX].message,
            "n1 had no buffer space for 6 more entries"
        );
    }
}
