//! `volume fsck`: saves a replicated volume as it is, and has its file system repaired.

use crate::services::POLL_INTERVAL;
use crate::stacks::restore::take_point;
use crate::{CommandOutput, Context, Error, printable};
use api_types::operations::{CheckVolume, ShowVolume};
use api_types::volumes::VolumeInfo;
use client::remote::Remote;
use operator::volumes::{Export, ExportMethod, of};
use serde_json::json;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

/// The first restore point of a large stack reads all its data.
const POINT_TIMEOUT: Duration = Duration::from_hours(24);
/// The longest wait for replicas to report the repaired file system.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(
    name: &str,
    copy: Option<&Path>,
    no_restore_point: bool,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let volume = show(name, remote).await?;
    // The managers refuse the check of any other volume, with the reason.
    if volume.replication.is_some() && volume.copy.is_some() {
        match copy {
            Some(file) => context.err(&save_image(name, file, remote).await?),
            None if no_restore_point => {}
            None => context.err(&save_point(&volume, remote).await?),
        }
    }

    remote.send(of::<CheckVolume>(name)).await?;
    context.err(&format!(
        "stopping the tasks of volume {name} to check it\n"
    ));
    let volume = wait_for_check(name, remote).await?;

    let output = printable_lines(volume.last_check.as_deref().unwrap_or_default());
    let text = format!("{output}volume {name} has a consistent file system; its tasks restart\n");
    Ok(CommandOutput::new(json!(volume), text))
}

/// The output of a check has the names of files, which tasks have chosen.
pub(super) fn printable_lines(output: &str) -> String {
    output.lines().map(|line| printable(line) + "\n").collect()
}

async fn save_point(volume: &VolumeInfo, remote: &Remote) -> Result<String, Error> {
    let name = &volume.name;
    let refusal = |why: &str| {
        Error::local(
            format!("volume {name} was not checked, because it has no restore point: {why}"),
            format!("add `--copy {name}.img` to save it in a file, or --no-restore-point"),
        )
    };

    let stack = volume.stack.as_ref();
    let stack = stack.ok_or_else(|| refusal("it belongs to no stack"))?;
    let point = take_point(stack, false, POINT_TIMEOUT, remote).await;
    let point = point.map_err(|error| refusal(error.message()))?;
    Ok(format!(
        "to undo the repair: seaworthy stack restore {stack} --point {} --volume {name}\n",
        point.id
    ))
}

#[expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a file of the user"
)]
async fn save_image(name: &str, path: &Path, remote: &Remote) -> Result<String, Error> {
    let failed = |why: String| {
        let message = format!("cannot save volume {name} to {}: {why}", path.display());
        Error::local(message, "the volume was not checked")
    };
    let mut options = std::fs::OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    let file = file.map_err(|error| failed(error.to_string()))?;

    let saving = async {
        let method = ExportMethod::Snapshot { pause_max: None };
        let export = Export::start(remote, name, method, None).await;
        let write = |offset, data: &[u8]| {
            (file.write_all_at(data, offset)).map_err(|error| error.to_string())
        };
        let export = export.map_err(|error| error.message().to_owned())?;
        let size_bytes = export.read_image(write).await?;
        let completed = file.set_len(size_bytes).and_then(|()| file.sync_all());
        completed.map_err(|error| error.to_string())
    };
    if let Err(why) = saving.await {
        std::fs::remove_file(path).ok(); // The first error is the one to report.
        return Err(failed(why));
    }
    Ok(format!(
        "saved the image of volume {name} to {}\n",
        path.display()
    ))
}

async fn wait_for_check(name: &str, remote: &Remote) -> Result<VolumeInfo, Error> {
    let mut ended_at = None;
    loop {
        let volume = show(name, remote).await?;
        if let Some(why) = &volume.failure {
            return Err(Error::local(
                format!(
                    "volume {name} may be only partly repaired: {}",
                    printable(why)
                ),
                "run the command again, or restore the volume",
            ));
        }

        let now = remote.clock.now();
        if volume.transfer.is_none() {
            let has_errors = (volume.replication.as_ref()).is_some_and(|it| it.file_system_errors);
            if !has_errors || now.since(*ended_at.get_or_insert(now)) >= STATUS_TIMEOUT {
                return Ok(volume);
            }
        }
        remote.clock.sleep(POLL_INTERVAL).await;
    }
}

async fn show(name: &str, remote: &Remote) -> Result<VolumeInfo, Error> {
    Ok(remote.call(of::<ShowVolume>(name)).await?.0.volume)
}
