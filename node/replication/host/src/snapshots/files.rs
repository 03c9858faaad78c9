//! The snapshot files of a group: written, verified, fetched from a leader, and read for followers.

use crate::group::{Group, GroupResult};
use crate::snapshots::fetch::{Fetch, Offer};
use crate::snapshots::transfer::{FetchError, FileErrorReporter, TransferProgress, open_source};
use crate::{Host, TaskResult};
use base::error::Error;
use base::types::{ClusterId, GroupId, Index, NodeId, Term};
use raft::eraftpb::Message;
use replica::Input;
use replica::state_machine::{SnapshotTarget, StateMachine};
use rt::{Clock, Instant};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use store::snapshot;
use store::snapshot::SnapshotInfo;
use tokio::sync::{mpsc, oneshot, watch};
use transport::SnapshotSource;
use transport::wire::SnapshotRequest;

/// Time for which the status reports that a snapshot could not be written or fetched.
const ERROR_REPORT_TIME: Duration = Duration::from_secs(30);

/// A snapshot that was written.
pub struct TakenSnapshot {
    /// For requests of operators.
    pub info: SnapshotInfo,
    /// For followers.
    pub meta: snapshot::Meta,
}

/// Result of a fetch.
pub struct FetchResult {
    /// The message that offered the snapshot; Raft gets it after the file has arrived.
    pub message: Message,
    /// The file, or why it could not be fetched.
    pub result: Result<PathBuf, FetchError>,
}

/// The installations of a replica.
#[derive(Clone, Copy, Default)]
struct Installs {
    /// The snapshot of the last one that has begun.
    last: Index,
    /// True while a snapshot is being installed.
    is_running: bool,
}

/// The replica that has started a task. Its group may be removed or closed meanwhile, and opened
/// again with another replica.
#[derive(Clone)]
pub struct Owner {
    group: GroupId,
    /// See [`SnapshotFiles::installs`].
    installs: watch::Receiver<Installs>,
    results: mpsc::Sender<TaskResult>,
}

impl Owner {
    /// The group of the replica; none if the replica has ended.
    pub fn running_group(&self) -> Option<GroupId> {
        self.installs.has_changed().ok().map(|_| self.group)
    }

    /// Passes a result to the replica.
    pub async fn report(&self, result: GroupResult) {
        let result = TaskResult::Replica(self.clone(), result);
        // The event loop may have ended.
        drop(self.results.send(result).await);
    }

    /// Waits for the end of the installation of the snapshot at `index`. Raft may ignore the
    /// snapshot, so it must begin within `timeout`.
    pub async fn installed(&mut self, index: Index, clock: &Clock, timeout: Duration) {
        let begun = self.installs.wait_for(|now| now.last >= index);
        clock.timeout(timeout, begun).await.ok();
        self.installs.wait_for(|now| !now.is_running).await.ok();
    }

    /// Runs `work`, and cancels it when the replica ends.
    async fn while_running(mut self, work: impl Future<Output = ()>) {
        tokio::select! {
            biased; // A replica that has ended touches no more files.
            _ = self.installs.wait_for(|_| false) => {}
            () = work => {}
        }
    }
}

#[derive(Default)]
pub struct SnapshotFiles {
    dir: PathBuf,
    /// Fetched files that can be installed.
    fetched: BTreeMap<Index, PathBuf>,
    /// The newest offer for the fetch that waits or runs.
    offers: Option<watch::Sender<Offer>>,
    /// Closed when the replica ends.
    installs: watch::Sender<Installs>,
    /// Files that are being read for followers.
    sending: BTreeMap<NodeId, TransferProgress>,
    /// How often a snapshot of the leader has begun to replace the state.
    replacements_started: u64,
    /// How many of those replacements are complete.
    replacements_completed: u64,
    /// Generation of the state that the snapshot is taken from.
    taken_from: u64,
    /// True if the current state was found corrupt.
    is_state_corrupt: bool,
    /// True from the loss of the state until a snapshot has replaced it.
    is_state_lost: bool,
    /// Why the last snapshot could not be written or fetched, and the time.
    last_error: Option<(String, Instant)>,
}

impl SnapshotFiles {
    pub fn new(dir: PathBuf) -> Self {
        SnapshotFiles {
            dir,
            ..SnapshotFiles::default()
        }
    }

    fn owner(&self, group: GroupId, results: &mpsc::Sender<TaskResult>) -> Owner {
        Owner {
            group,
            installs: self.installs.subscribe(),
            results: results.clone(),
        }
    }

    /// The files of `group` that exist at startup, newest first. The state is restored already: if
    /// they cannot be read now, the next snapshot only comes earlier.
    pub fn existing(&self, host: &Host, group: GroupId) -> Vec<snapshot::Meta> {
        existing_snapshots(&self.dir, host.identity.cluster_id, group).unwrap_or_default()
    }

    /// Generation of the state: changes whenever views of it may lose their files.
    pub fn generation(&self) -> u64 {
        self.replacements_started + self.replacements_completed
    }

    /// Whether a read in the state of `generation` found corruption in the current state: the
    /// replica could not compact its log, and would return wrong reads. False if the read was from
    /// an earlier generation, whose files are removed.
    pub(crate) fn is_corruption_of(&mut self, generation: u64) -> bool {
        let is_current = self.replacements_started == self.replacements_completed
            && generation == self.generation();
        self.is_state_corrupt |= is_current;
        is_current
    }

    /// The corruption because of which a snapshot could not be taken, if the state is corrupt.
    pub(crate) fn state_corruption(&mut self, error: &snapshot::Error) -> Option<String> {
        match error {
            snapshot::Error::State(error) if error.is_corruption() => self
                .is_corruption_of(self.taken_from)
                .then(|| error.to_string()),
            _ => None,
        }
    }

    /// Whether the node ends because its state was found corrupt.
    pub fn is_state_corrupt(&self) -> bool {
        self.is_state_corrupt
    }

    /// Why a snapshot could not be written or fetched recently. Both are retried soon, as long as
    /// one is needed.
    pub fn recent_error(&self, now: Instant) -> Option<&str> {
        let (reason, at) = self.last_error.as_ref()?;
        (now.since(*at) < ERROR_REPORT_TIME).then_some(reason)
    }

    /// When a follower has last read a file, among the running transfers.
    pub(crate) fn last_read(&self) -> Option<Instant> {
        self.sending.values().map(|transfer| transfer.get().0).max()
    }

    pub(crate) fn set_error(&mut self, reason: String, now: Instant) {
        self.last_error = Some((reason, now));
    }

    pub(crate) fn clear_error(&mut self) {
        self.last_error = None;
    }

    /// The fetched file of the snapshot at `index`, which replaces the state now.
    pub(crate) fn start_install(&mut self, index: Index) -> Option<PathBuf> {
        let file = self.fetched.get(&index).cloned()?;
        self.replacements_started += 1;
        self.installs.send_replace(Installs {
            last: index,
            is_running: true,
        });
        Some(file)
    }

    /// The snapshot at `index` has replaced the state.
    pub fn installed(&mut self, index: Index) {
        self.replacements_completed += 1;
        let is_running = self.replacements_started > self.replacements_completed;
        self.installs.send_modify(|now| now.is_running = is_running);
        self.is_state_lost = false;
        self.fetched.retain(|at, _| *at > index);
    }

    /// The replica has failed. Other groups must not wait for its installation.
    pub(crate) fn cancel_install(&self) {
        self.installs.send_replace(Installs::default());
    }

    /// The state is lost. A snapshot that was to be installed is fetched again.
    pub(crate) fn lose_state(&mut self) {
        self.replacements_started += 1;
        self.replacements_completed = self.replacements_started;
        self.cancel_install();
        self.fetched.clear();
        self.is_state_corrupt = false;
        self.is_state_lost = true;
    }

    /// Whether the state was given up, and no snapshot has replaced it yet.
    pub(crate) fn is_state_lost(&self) -> bool {
        self.is_state_lost
    }

    /// Writes a frozen view to a file, in parallel with everything else.
    pub fn write<M: StateMachine>(
        &mut self,
        host: &Host,
        group: GroupId,
        view: M::View,
        held: Vec<Index>,
    ) {
        let keep = host.shared.knobs.snapshots_kept;
        let target = SnapshotTarget {
            dir: self.dir.clone(),
            group,
            time_ms: host.shared.env.clock.wall_ms(),
            spare: host.free_bytes_min(group),
        };
        self.taken_from = self.generation();
        let job = host.snapshot_thread_of(group).run(move || {
            let info = M::write(&view, &target)?;
            let name = snapshot::file_name(info.index.0, info.term.0);
            let meta = snapshot::read_meta(&target.dir.join(name))?;
            // The new snapshot is durable, so the log may be trimmed in any case.
            warn_if_kept(snapshot::remove_old(&target.dir, keep, info.index, &held));
            Ok::<_, snapshot::Error>(TakenSnapshot { info, meta })
        });
        let owner = self.owner(group, &host.results);
        host.shared.tasks.spawn(async move {
            // A closed I/O thread, or an ended event loop: the node is stopping.
            if let Ok(result) = job.await {
                owner.report(GroupResult::SnapshotTaken(result)).await;
            }
        });
    }

    /// Removes snapshots except the newest `keep`, those in `held`, and those after `newest`.
    pub(crate) fn remove_old(
        &self,
        host: &Host,
        group: GroupId,
        keep: usize,
        newest: Index,
        held: Vec<Index>,
    ) {
        let dir = self.dir.clone();
        let remove = move || snapshot::remove_old(&dir, keep, newest, &held);
        let removed = host.snapshot_thread_of(group).run(remove);
        host.shared.tasks.spawn(async move {
            if let Ok(result) = removed.await {
                warn_if_kept(result);
            }
        });
    }

    /// Removes the complete files after the entry `last`. The same thread completes all files, so
    /// no later one is removed. A fetch does not wait for this: without space, it is repeated.
    pub(crate) fn remove_unused(&mut self, host: &Host, group: GroupId, last: Index) {
        self.fetched.retain(|at, _| *at <= last);
        let dir = self.dir.clone();
        let removed = (host.snapshot_thread_of(group)).run(move || remove_after(&dir, last));
        host.shared.tasks.spawn(async move {
            if let Ok(Err(error)) = removed.await {
                tracing::warn!(%error, "unused snapshots are kept until the next fetch");
            }
        });
    }

    /// Verifies the snapshot file with this index and term. Removes it if it is corrupt: otherwise
    /// it would count as a kept snapshot.
    pub fn verify(&self, host: &Host, group: GroupId, index: Index, term: Term) {
        let path = self.dir.join(snapshot::file_name(index.0, term.0));
        let job = host
            .snapshot_thread_of(group)
            .run(move || match snapshot::verify(&path) {
                Ok(_) => Some(Ok(())),
                Err(fault) if fault.is_file_corrupt() => {
                    let removed = snapshot::discard(&path);
                    Some(Err(removed.err().unwrap_or(fault).to_string()))
                }
                Err(_) => None,
            });
        let owner = self.owner(group, &host.results);
        host.shared.tasks.spawn(async move {
            if let Ok(found) = job.await {
                let verified = GroupResult::SnapshotVerified(index, found);
                owner.report(verified).await;
            }
        });
    }

    /// Fetches the snapshot file of an offer.
    pub(crate) fn fetch(&mut self, host: &Host, group: GroupId, offer: Offer) {
        let offers = self.offers.insert(watch::Sender::new(offer)).subscribe();
        let owner = self.owner(group, &host.results);
        let fetch = Fetch::new(host, group, self.dir.clone(), offers).run(owner.clone());
        host.shared.tasks.spawn(owner.while_running(fetch));
    }

    /// Replaces the offer of a fetch that still waits, unless `offer` is from an earlier leader.
    pub(crate) fn update_offer(&self, offer: Offer) {
        let is_current =
            |offers: &&watch::Sender<Offer>| offers.borrow().message.term <= offer.message.term;
        if let Some(offers) = self.offers.as_ref().filter(is_current) {
            offers.send_replace(offer);
        }
    }

    /// Handles the result of a fetch.
    pub(crate) fn on_fetched<M: StateMachine>(
        &mut self,
        FetchResult { message, result }: FetchResult,
        now: Instant,
    ) -> Input<M> {
        let is_here = result.is_ok();
        self.offers = None;
        match result {
            Ok(path) => {
                let index = Index(message.get_snapshot().get_metadata().index);
                self.fetched.insert(index, path);
                self.clear_error();
            }
            Err(FetchError { reason, .. }) => {
                tracing::warn!(%reason, "a snapshot could not be fetched");
                let error_text = format!("the leader's snapshot could not be fetched: {reason}");
                self.set_error(error_text, now);
            }
        }
        Input::SnapshotFetched { message, is_here }
    }
}

/// The usable snapshots of `group` in `dir`, newest first. Blocks on the disk.
pub(crate) fn existing_snapshots(
    dir: &Path,
    cluster: ClusterId,
    group: GroupId,
) -> Result<Vec<snapshot::Meta>, String> {
    let mut metas = readable(snapshot::list(dir)).map_err(|error| error.to_string())?;
    metas.retain(|meta| (meta.cluster_id, meta.group) == (cluster, group));
    Ok(metas)
}

/// Removes the readable snapshots in `dir` after the entry `last`. Blocks on the disk.
fn remove_after(dir: &Path, last: Index) -> Result<(), snapshot::Error> {
    for file in snapshot::list(dir)? {
        if file.meta.is_ok_and(|meta| meta.index > last) {
            snapshot::discard(&file.path)?;
        }
    }
    Ok(())
}

/// The listed files that are not corrupt. An error if memory or file descriptors ran out: the file
/// may be intact.
fn readable(
    listed: Result<Vec<snapshot::ListedSnapshot>, snapshot::Error>,
) -> Result<Vec<snapshot::Meta>, snapshot::Error> {
    let metas = match listed {
        Ok(files) => files.into_iter().map(|file| file.meta).collect(),
        Err(error) => vec![Err(error)],
    };
    let counts = |meta: &Result<_, snapshot::Error>| match meta {
        Ok(_) => true,
        Err(error) => error.is_resource_exhausted(),
    };
    metas.into_iter().filter(counts).collect()
}

impl<M: StateMachine> Group<M> {
    /// Opens a snapshot file for the follower `from`; returns the input that reports it.
    pub fn serve_snapshot(
        &mut self,
        host: &Host,
        from: NodeId,
        request: SnapshotRequest,
        reply: oneshot::Sender<Result<SnapshotSource, Error>>,
    ) -> Input<M> {
        let index = Index(request.index);
        let progress = TransferProgress::new(host.now());
        self.files.sending.insert(from, progress.clone());
        let clock = host.shared.env.clock.clone();
        let name = snapshot::file_name(request.index, request.term);
        let path = self.files.dir.join(name);
        let io_thread = host.files_thread_of(self.id).clone();
        let errors = FileErrorReporter {
            group: self.id,
            index,
            results: host.results.clone(),
        };
        host.shared.tasks.spawn(async move {
            // The requester may have given up.
            drop(reply.send(open_source(io_thread, path, clock, progress, errors).await));
        });
        Input::SnapshotRequested { by: from, index }
    }

    /// The progress of the files that are being read for followers.
    pub fn transfer_progress(&mut self) -> Vec<Input<M>> {
        let replica = &self.replica;
        self.files
            .sending
            .retain(|to, _| replica.is_sending_snapshot(*to));
        let sending = self.files.sending.iter();
        let inputs = sending.map(|(to, progress)| {
            let (at, is_complete) = progress.get();
            Input::SnapshotProgress {
                to: *to,
                at,
                is_complete,
            }
        });
        inputs.collect()
    }
}

fn warn_if_kept(removed: Result<(), snapshot::Error>) {
    if let Err(error) = removed {
        tracing::warn!(%error, "old snapshots could not be removed; retrying after the next snapshot");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};

    #[test]
    fn the_tasks_and_results_of_a_replica_end_with_it() {
        let (group, (results, mut received)) = (GroupId(5), mpsc::channel(1));
        let files = SnapshotFiles::new(PathBuf::new());
        let owner = files.owner(group, &results);
        let mut task = pin!(owner.clone().while_running(async {
            let result = GroupResult::SnapshotVerified(Index(1), None);
            owner.report(result).await;
            std::future::pending().await
        }));
        let mut context = Context::from_waker(Waker::noop());
        assert!(task.as_mut().poll(&mut context).is_pending());
        let Ok(TaskResult::Replica(sender, _)) = received.try_recv() else {
            panic!("no result for the replica");
        };
        assert_eq!(sender.running_group(), Some(group));
        drop(files);
        assert!(task.as_mut().poll(&mut context).is_ready());
        assert_eq!(sender.running_group(), None);
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn the_end_of_the_previous_installation_does_not_end_the_wait_for_the_next() {
        let clock = rt::real::env("n1").unwrap().clock;
        let mut files = SnapshotFiles::new(PathBuf::new());
        files.fetched = [5, 9].map(|at| (Index(at), PathBuf::new())).into();
        files.start_install(Index(5));
        let mut owner = files.owner(GroupId(5), &mpsc::channel(1).0);
        let mut wait = pin!(owner.installed(Index(9), &clock, Duration::from_secs(3_600)));
        let mut context = Context::from_waker(Waker::noop());
        files.installed(Index(5));
        assert!(wait.as_mut().poll(&mut context).is_pending());
        files.start_install(Index(9));
        assert!(wait.as_mut().poll(&mut context).is_pending());
        files.installed(Index(9));
        assert!(wait.as_mut().poll(&mut context).is_ready());
    }

    #[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
    #[tokio::test]
    async fn nobody_waits_for_the_installation_of_a_replica_that_has_failed_or_lost_its_state() {
        let clock = rt::real::env("n1").unwrap().clock;
        let ends: [fn(&mut SnapshotFiles); 2] =
            [|files| files.cancel_install(), SnapshotFiles::lose_state];
        for end in ends {
            let mut files = SnapshotFiles::new(PathBuf::new());
            files.fetched.insert(Index(5), PathBuf::new());
            files.start_install(Index(5));
            let mut owner = files.owner(GroupId(5), &mpsc::channel(1).0);
            let mut wait = pin!(owner.installed(Index(5), &clock, Duration::from_secs(3_600)));
            let mut context = Context::from_waker(Waker::noop());
            assert!(wait.as_mut().poll(&mut context).is_pending());
            end(&mut files);
            assert!(wait.as_mut().poll(&mut context).is_ready());
        }
    }

    #[test]
    fn a_file_that_cannot_be_opened_now_is_not_taken_for_a_corrupt_one() {
        const EIO: i32 = 5;
        const EMFILE: i32 = 24;
        let error = |code| snapshot::Error::Io {
            what: "open",
            path: PathBuf::new(),
            source: std::io::Error::from_raw_os_error(code),
        };
        let file = |code| snapshot::ListedSnapshot {
            path: PathBuf::new(),
            meta: Err(error(code)),
        };
        assert!(readable(Ok(vec![file(EIO)])).is_ok_and(|metas| metas.is_empty()));
        assert!(readable(Ok(vec![file(EIO), file(EMFILE)])).is_err());
        assert!(readable(Err(error(EMFILE))).is_err());
    }
}
