//! `site witness`: runs a witness until TERM or INT. It needs no graceful stop.

use crate::logs;
use base::config::LogFormat;
use cli::{Error, Exit};
use std::path::Path;

pub(crate) async fn run(
    data_dir: &str,
    listen: &str,
    metrics_listen: Option<&str>,
) -> Result<Exit, Error> {
    logs::init("info", LogFormat::Text, None)?;
    let failed = |why: String| Error::local(format!("the witness cannot run: {why}"), "");
    let env = rt::real::env("witness").map_err(|error| failed(error.to_string()))?;
    let interrupted = crate::catch_interrupt().map_err(|error| failed(error.to_string()))?;
    tokio::select! {
        biased; // A failure is reported, also at the moment of a signal.
        ended = site::witness::run(&env, Path::new(data_dir), listen, metrics_listen) => {
            let Err(why) = ended;
            Err(failed(why))
        }
        _ = interrupted => Ok(Exit::Ok),
    }
}
