//! `cp`: copies files between this machine and a container, as a tar archive in an exec session.

use crate::context::{InputStream, Unpacker};
use crate::services::args::Cp;
use crate::services::session::{self, Reader, Session};
use crate::{CommandOutput, Context, Error, Exit, Output};
use api_types::Call;
use api_types::exec::{CopyRequest, INPUT_BYTES_MAX};
use api_types::operations::StartCopy;
use client::remote::Remote;
use serde_json::json;
use std::io;

/// In place of a local path: a tar archive on standard input or output.
const STREAM: &str = "-";

pub(super) async fn run(
    options: &Cp,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let Cp {
        source,
        destination,
        ..
    } = options;
    let (name, path, upload) = match (in_container(source), in_container(destination)) {
        (Some((name, path)), None) => (name, path, false),
        (None, Some((name, path))) => (name, path, true),
        _ => {
            let message = "exactly one of the two paths must be in a service";
            let hint = "write it as SERVICE:PATH, and a local path with a colon as ./PATH";
            return Err(Error::usage(message, hint));
        }
    };
    let request = CopyRequest {
        path: if path.is_empty() { "/" } else { path }.to_owned(),
        upload,
        keep_owners: options.archive,
    };

    let tasks = if upload && name.parse::<u64>().is_err() {
        let all = session::running_tasks(name, remote).await?;
        Vec::from_iter(all.iter().map(|task| task.id))
    } else {
        vec![session::find_task(name, remote).await?]
    };
    if tasks.len() > 1 && source == STREAM {
        let message = format!("{name} has several tasks, and the input can be read only once");
        return Err(Error::usage(message, format!("name one, as in {name}.1")));
    }

    let start = |task| Session::start(Call::<StartCopy>::new().body(&request), task, remote);
    if upload {
        for task in &tasks {
            let archive = match source.as_str() {
                STREAM => context.take_input(),
                path => (context.copier.pack)(path).map_err(local_error)?,
            };
            send(start(*task).await?, archive, context).await?;
        }
    } else if destination == STREAM {
        let print = |bytes: &[u8]| context.out_bytes(bytes);
        receive(start(tasks[0]).await?.reader(), print).await?;
        return Ok(Exit::Ok);
    } else {
        let unpacker = (context.copier.unpack)(destination, &request.path, options.archive);
        download(start(tasks[0]).await?, unpacker.map_err(local_error)?).await?;
    }

    let json = json!({ "tasks": tasks, "source": source, "destination": destination });
    let text = format!("copied {source} to {destination}\n");
    context.print(output, &CommandOutput::new(json, text))
}

/// Splits `SERVICE:PATH`. None for a local path.
pub(super) fn in_container(argument: &str) -> Option<(&str, &str)> {
    let (name, path) = argument.split_once(':')?;
    (!name.is_empty() && !name.contains('/')).then_some((name, path))
}

async fn send(session: Session<'_>, archive: InputStream, context: &Context) -> Result<(), Error> {
    tokio::select! {
        biased; // The container's reason for refusing the rest is the better error.
        ended = receive(session.reader(), |_| Ok(())) => ended,
        Err(error) = session.send(archive, INPUT_BYTES_MAX, context) => Err(error),
    }
}

async fn download(session: Session<'_>, mut unpacker: Box<dyn Unpacker>) -> Result<(), Error> {
    let write = |bytes: &[u8]| unpacker.write(bytes).map_err(local_error);
    let received = receive(session.reader(), write).await;
    // Also after an error, so that an incomplete file is removed.
    let unpacked = unpacker.finish().map_err(local_error);
    received.and(unpacked)
}

/// Passes the session's stdout to `write`. Its stderr is the reason if it fails.
async fn receive(
    mut reader: Reader<'_>,
    mut write: impl FnMut(&[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut errors = Vec::new();
    loop {
        let chunk = reader.read().await?;
        write(&chunk.stdout)?;
        errors.extend(chunk.stderr);
        errors.truncate(session::ERROR_BYTES_MAX);

        match chunk.exit_code {
            None => {}
            Some(0) => return Ok(()),
            Some(code) => return Err(session::helper_error(code, &errors)),
        }
    }
}

fn local_error(error: io::Error) -> Error {
    Error::local(format!("cannot copy: {error}"), "")
}
