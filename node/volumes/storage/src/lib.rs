//! The storage process, which runs a worker's replicas of volumes.
//!
//! Each volume is a Raft group on a `host` without a control group. The process never talks to
//! managers. It saves the desired state that its worker passes on, and then needs neither.
//!
//! Reading order: [`run`], here; `directory`, its identity and saved state; `context`, what its
//! tasks share; `event_loop`; `peers`, requests between processes; [`control`], requests of the
//! worker; `reconciler`, which opens and deletes replicas; `monitor`, their members and reports;
//! `outages`; `devices`, with their `renewals`, `readers` and `windows`; `space`, how much a volume
//! may hold; `write_back`, `resync` and `scrub`; `snapshots`, for backups; `divergence` and
//! `quarantine`, which keep writes that a group has lost; [`offline`].

mod context;
pub mod control;
mod devices;
mod directory;
mod divergence;
mod event_loop;
mod monitor;
pub mod offline;
mod outages;
mod peers;
mod quarantine;
mod readers;
mod reconciler;
mod renewals;
mod resync;
mod scrub;
mod snapshots;
mod space;
#[cfg(test)]
mod tests;
mod windows;
mod write_back;

use crate::context::Context;
use crate::event_loop::EventLoop;
use crate::peers::PeerAccess;
use crate::reconciler::Reconciler;
use base::config::Config;
use base::knobs::{Knobs, Profile};
use base::sync::lock;
use base::types::{ClusterId, Incarnation};
use host::datadir::{Dirs, conflict, mark_log_unusable};
use rand_core::Rng;
use rt::net::{LimitedListener, Listener};
use rt::{Env, Stream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use transport::{Addresses, Transport};

/// The cluster in logs, snapshots and handshakes. The real id changes when managers are restored,
/// which replicas must survive. Random node ids and certificates keep clusters apart instead.
pub const CLUSTER: ClusterId = ClusterId(1);
/// Open connections on each local listener.
const LOCAL_CONNECTIONS_MAX: usize = 1_024;

pub struct Setup {
    pub env: Env,
    pub knobs: Knobs,
    pub profile: Profile,
    /// The name of the worker.
    pub name: String,
    pub dir: PathBuf,
    /// The worker's directory, where it keeps its certificate if it has one.
    pub credentials_dir: PathBuf,
    pub peers: Box<dyn Listener>,
    /// Callers on this listener and the next are trusted: only the owner may reach them.
    pub devices: Box<dyn Listener>,
    pub control: Box<dyn Listener>,
}

/// Runs until `stop` resolves, or the worker asks for it, and leadership is transferred.
///
/// After an error the caller must start the process again. It then recovers as after a crash, or
/// as a new member if its log is lost.
pub async fn run(
    setup: Setup,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), String> {
    let (env, knobs) = (setup.env, limit_knobs(setup.knobs));
    let files_thread = env.io_threads.open("storage files");
    let stream = format!("storage {:?} {}", env.clock.now(), env.clock.wall_ms());
    let mut rng = env.rngs.stream(&stream);
    // It is also the node id, which must be exact as a number in JSON.
    let unused = Incarnation((rng.next_u64() >> 16).max(1));
    let (dir, name, limits) = (setup.dir.clone(), setup.name.clone(), knobs.clone());
    let opened = files_thread.run(move || directory::open(&dir, name, unused, &limits));
    let opened = opened.await.map_err(|closed| closed.to_string())??;
    let (identity, address) = (opened.identity, setup.peers.local_address());
    tracing::info!(node = %identity.id, %address, "the storage process is starting");

    let tasks = env.tasks();
    let access = PeerAccess::new(&env, identity.clone());
    let (inbound, inbox) = mpsc::channel(knobs.inbox_len_max);
    let transport = Transport::start(transport::Setup {
        env: env.clone(),
        knobs: knobs.clone(),
        tasks: tasks.clone(),
        listener: setup.peers,
        policy: Arc::clone(&access.policy),
        security: access.security(),
        inbound,
        advertise: Addresses::default(),
    });
    let shared = host::Shared::new(host::Setup {
        env,
        config: Config {
            name: setup.name,
            data_dir: setup.dir.clone(),
            profile: setup.profile,
            ..Config::default()
        },
        knobs,
        tasks: tasks.clone(),
        transport,
        metrics: telemetry::Metrics::new(),
        describe_group: Arc::new(|_| None),
    });
    let (context, queues) = Context::new(&shared, identity.id, address, &setup.credentials_dir);
    let reconciler = Reconciler::new(
        &context,
        access,
        opened.saved,
        setup.credentials_dir,
        files_thread.clone(),
    );
    tasks.spawn(reconciler.run());
    tasks.spawn(accept(Arc::clone(&context), setup.devices, devices::serve));
    tasks.spawn(accept(Arc::clone(&context), setup.control, control::serve));
    let stopped = Arc::clone(&context);
    tasks.spawn(async move {
        stop.await;
        stopped.stop();
    });

    let mut event_loop = EventLoop::new(
        &context,
        shared,
        identity.clone(),
        opened.volumes,
        queues,
        inbox,
        rng.next_u64(),
    );
    let result = event_loop.run().await;
    let lost = event_loop.finish().await;
    tasks.stop().await;
    for replica in context.replicas() {
        replica.tasks.stop().await;
    }
    // No job may write to an image after the lock is released.
    context.drain_threads().await;

    let divergence = lock(&context.divergence).clone();
    if let Some(reason) = divergence.clone().or(lost) {
        // If this fails, the next start finds the loss again.
        let dirs = Dirs::new(&setup.dir);
        let marked = files_thread.run(move || {
            if divergence.is_some() {
                conflict::mark(&dirs.groups_log, &reason);
            }
            mark_log_unusable(&dirs, &identity, &reason)
        });
        marked.await.map_err(|closed| closed.to_string())??;
    }
    drop(opened.lock);
    result
}

/// Entries of volumes are far larger than those of managers, so fewer may wait in memory. A dead
/// connection must be noticed well within a writer's lease.
fn limit_knobs(knobs: Knobs) -> Knobs {
    Knobs {
        inbox_len_max: knobs.inbox_len_max.min(64),
        append_inflight_max: knobs.append_inflight_max.min(32),
        uncommitted_bytes_max: knobs.uncommitted_bytes_max.min(16 << 20),
        frame_bytes_max: knobs.frame_bytes_max.min(8 << 20),
        peer_idle_timeout: knobs.peer_idle_timeout.min(Duration::from_millis(2_500)),
        // The next flush usually carries the commit index, which halves the number of messages.
        commit_broadcast_delay: knobs.commit_broadcast_delay.max(Duration::from_millis(10)),
        ..knobs
    }
}

async fn accept<F>(
    context: Arc<Context>,
    listener: Box<dyn Listener>,
    serve: fn(Arc<Context>, Stream) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(LOCAL_CONNECTIONS_MAX));
    let mut listener = LimitedListener::new(listener, permits, context.env.clock.clone());
    loop {
        match listener.accept().await {
            Ok(accepted) => {
                let (served, permit) = (
                    serve(Arc::clone(&context), accepted.stream),
                    accepted.permit,
                );
                context.tasks.spawn(async move {
                    served.await;
                    drop(permit);
                });
            }
            Err(error) => tracing::debug!(%error, "cannot accept a local connection"),
        }
    }
}
