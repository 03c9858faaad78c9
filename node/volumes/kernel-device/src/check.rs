//! The check process: attaches a volume, and has `e2fsck` repair its file system.
//!
//! It ends with its worker's connection, or when a later writer fences it. For the volume that is a
//! power cut during the check, which may then be repeated.

use crate::handle::{clean_up, start_and_connect};
use crate::process::ended;
use crate::protocol::{DeviceOptions, receive, send};
use crate::{filesystem, fuse};
use device::Device;
use rt::Env;
use rt::real::unix_net;
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

/// The first argument of a check process. Its [`CheckOptions`] follow as JSON.
pub const RUN_CHECK: &str = "run-check";
/// For the worker's connection, and for a quorum at the beginning.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Of a long output, this much of the beginning and of the end is returned. The log has all.
const OUTPUT_END_BYTES: usize = 2_000;

/// Unlike the options of a device process, these make a restarted worker end the process.
#[derive(Serialize, Deserialize)]
pub struct CheckOptions {
    pub check: DeviceOptions,
}

/// The output, or why the file system may still have errors.
type Response = Result<String, String>;

/// Runs a check process to its end, and returns the output.
pub async fn check_file_system(options: DeviceOptions) -> io::Result<String> {
    let paths = options.paths.clone();
    clean_up(&paths).await?;

    let checking = async {
        let options = CheckOptions { check: options };
        let mut stream = start_and_connect(RUN_CHECK, &options, &paths).await?;
        receive::<Response>(&mut stream).await
    };
    let response = checking.await;
    clean_up(&paths).await?;
    response?.map_err(io::Error::other)
}

/// The process must exit afterwards, which aborts FUSE.
pub async fn run_check(env: &Env, options: DeviceOptions) -> io::Result<()> {
    let _lock = options.paths.device().lock()?;
    let mut listener = unix_net().listen(&options.paths.socket()).await?;
    let (mut worker, _) = timeout(TIMEOUT, listener.accept()).await??;

    let response: Response = tokio::select! {
        biased; // The worker sends nothing, so the read only notices its exit.
        _ = worker.read_u8() => return Ok(()),
        checked = check(env, &options) => checked.map_err(|error| error.to_string()),
    };
    send(&mut worker, &response).await
}

async fn check(env: &Env, options: &DeviceOptions) -> io::Result<String> {
    let attached = timeout(TIMEOUT, Device::attach(env, options.device_config())).await;
    let attached = attached.map_err(|_| io::Error::other("it has no quorum; see `volume ls`"))?;
    let device = attached.map_err(io::Error::other)?;
    if !device.is_formatted() {
        device.detach().await.map_err(io::Error::other)?;
        return Ok("The volume has no file system yet.".to_owned());
    }

    let paths = &options.paths;
    let image = paths.image();
    fuse::serve(device.clone(), &image)?;
    let output = tokio::select! {
        biased; // The I/O of an ended device never completes.
        error = ended(&device) => return Err(error),
        output = filesystem::check(&image, &paths.mount) => output?,
    };
    tracing::warn!(group = %options.group, output, "checked a file system");

    device.detach().await.map_err(io::Error::other)?;
    Ok(shorten(&output))
}

fn shorten(output: &str) -> String {
    if output.len() <= 2 * OUTPUT_END_BYTES {
        return output.to_owned();
    }
    let beginning = &output[..output.floor_char_boundary(OUTPUT_END_BYTES)];
    let end = &output[output.ceil_char_boundary(output.len() - OUTPUT_END_BYTES)..];
    format!("{beginning}\n[the worker's log has the whole output]\n{end}")
}
