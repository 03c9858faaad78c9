//! The only place of the program that starts a manager.

pub(crate) use server::{Ended, Running};

use base::config::Config;
use base::knobs::Knobs;
use rt::Env;
use rt::objects::Objects;
use server::StartError;

pub(crate) async fn start(env: Env, config: Config) -> Result<Running, StartError> {
    let authority = acme::open(&config.acme).map_err(StartError::Config)?;
    let running = start_copy(env, config).await?;
    running.notify_webhooks(std::sync::Arc::new(crate::webhooks::HttpSender::default()));
    running.order_certificates(authority);
    running.run_backups(std::sync::Arc::new(|location, variables| {
        object_storage::open(location, variables, object_storage::Access::Read)
    }));
    Ok(running)
}

/// For drills: orders of a copy would count for the rate limits of the real cluster.
pub(crate) async fn start_copy(env: Env, config: Config) -> Result<Running, StartError> {
    server::start_with_remote(env, config, Knobs::default(), open_remote).await
}

/// Opens the remote storage of topics, with credentials from the environment.
fn open_remote(location: &str) -> Result<Objects, String> {
    object_storage::open_remote(location, &crate::variables())
}
