//! Runs a replica without HTTP API and manager, for tests.
#![allow(clippy::unwrap_used, reason = "only tests use it")]

use super::{Prepared, Setup, prepare};
use base::config::Config;
use base::knobs::Knobs;
use host::{Ended, Groups};
use kv::command::Put;
use manager_api::Handle;
use rt::{Env, TaskGroup};
use state::command::{Command, Op};
use telemetry::Metrics;
use tokio::sync::oneshot;

pub struct Running {
    pub handle: Handle,
    pub groups: Groups,
    tasks: TaskGroup,
    ended: oneshot::Receiver<Ended>,
}

impl Running {
    /// Ends all connections and tasks at once, as a crash does. The event loop itself goes on, but
    /// reaches nobody.
    pub async fn crash(self) {
        self.tasks.stop().await;
    }

    /// Waits until the replica has ended.
    pub async fn ended(self) -> Ended {
        self.ended.await.unwrap()
    }
}

/// Starts a replica that listens at `config.listen.peer`.
pub async fn start(env: Env, config: Config, knobs: Knobs) -> std::io::Result<Running> {
    let peer_listener = env.net.listen(&config.listen.peer).await?;
    let tasks = env.tasks();
    let Prepared {
        replica,
        handle,
        groups,
        calls,
        ..
    } = prepare(Setup {
        env,
        config,
        knobs,
        tasks: tasks.clone(),
        metrics: Metrics::new(),
        peer_listener,
    });
    let (exit_sender, ended) = oneshot::channel();
    tasks.detach(async move {
        let end = replica.run().await;
        drop((calls, exit_sender.send(end)));
    });
    Ok(Running {
        handle,
        groups,
        tasks,
        ended,
    })
}

/// A put of an empty value, for tests that only need an entry in the log.
pub fn put_command() -> Command {
    let put = Put {
        key: "a".into(),
        ..Put::default()
    };
    Command {
        op: Some(Op::Put(put)),
        ..Command::default()
    }
}
