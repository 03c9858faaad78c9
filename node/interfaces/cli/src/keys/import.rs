//! `kv import`: reads a running etcd at one revision, and stages and installs its keys.

use crate::keys::args::Import;
use crate::{CommandOutput, Context, Error};
use api_types::Call;
use api_types::kv::KeyImportRequest;
use api_types::operations::{CancelKeyImport, ContinueKeyImport, StartKeyImport};
use base::error::Code;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::remote::Remote;
use etcd_protocol::source::{PemFile, PemFiles, Source};
use kv::command::KeyValue;
use kv::site::ImportPage;
use serde_json::json;
use std::time::Duration;

/// Size of a page with more than one key, bytes.
const PAGE_BYTES_MAX: usize = 512 << 10;
/// etcd limits a range only by its number of keys. That number grows and shrinks towards this size.
const READ_BYTES: usize = 8 << 20;
/// How long a step is repeated, for example during an election.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const AGAIN: &str =
    "run this command again, or cancel the import with `seaworthy kv import --cancel`";

pub(super) async fn run(
    options: &Import,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let Some(url) = &options.url else {
        let json = remote.send(Call::<CancelKeyImport>::new()).await?;
        finish_work(remote, 0).await?;
        return Ok(CommandOutput::new(json, "import cancelled\n".to_owned()));
    };
    // An earlier import may have been interrupted during its installation.
    finish_work(remote, 0).await?;
    let source = connect(url, options, context).await?;
    let (revision, keys) = source.position().await.map_err(unreachable)?;
    let leases = source.leases().await.map_err(unreachable)?;

    let id = remote.call(Call::<StartKeyImport>::new()).await?.0.index.0;
    context.note(&format!("copying {keys} keys at revision {revision}"));
    finish_work(remote, id).await?;
    for leases in leases.chunks(ImportPage::LEN_MAX) {
        let page = ImportPage {
            leases: leases.to_vec(),
            keys: Vec::new(),
        };
        stage(remote, id, page).await?;
    }
    let copied = copy_keys(&source, revision, remote, id).await?;
    if copied != keys {
        return Err(interrupted(format!(
            "it reported {keys} keys, but sent {copied}"
        )));
    }
    let (latest, _) = source.position().await.map_err(interrupted)?;
    if !options.accept_loss
        && let Some(key) = source
            .written_key(revision, latest)
            .await
            .map_err(interrupted)?
    {
        let message = format!("{} was written during the copy", key.escape_ascii());
        return Err(Error::local(
            message,
            format!("stop all etcd clients, and {AGAIN}"),
        ));
    }

    context.note("installing the keys");
    // A watch that has seen later changes than the copy must read the keys again.
    let revision = latest + u64::from(latest > revision);
    let install = KeyImportRequest {
        id,
        revision: Some(revision),
        page_base64: None,
    };
    send(remote, &install).await?;
    let (revision, leases) = (finish_work(remote, id).await?, leases.len());
    Ok(CommandOutput::new(
        json!({ "keys": keys, "leases": leases, "revision": revision }),
        format!("imported {keys} keys and {leases} leases; the revision is {revision}\n"),
    ))
}

async fn connect(url: &str, options: &Import, context: &Context) -> Result<Source, Error> {
    let read = |path: &Option<String>| {
        let file = |path: String| context.read(&path).map(|content| PemFile { path, content });
        path.clone().map(file).transpose()
    };
    let files = PemFiles {
        own: read(&options.cert)?.zip(read(&options.key)?),
        authorities: read(&options.cacert)?,
    };
    let connecting = Source::connect(&context.env, &context.tasks, url, &files);
    let mut source = connecting.await.map_err(unreachable)?;
    if let Some(user) = options.user.clone() {
        let password = context.variables.get("ETCDCTL_PASSWORD").cloned();
        let missing = || Error::usage("--user needs a password", "set ETCDCTL_PASSWORD");
        source
            .log_in(user, password.ok_or_else(missing)?)
            .await
            .map_err(unreachable)?;
    }
    Ok(source)
}

/// Returns the number of keys.
async fn copy_keys(source: &Source, revision: u64, remote: &Remote, id: u64) -> Result<u64, Error> {
    let size = |kv: &KeyValue| kv.key.len() + kv.value.len();
    let (mut after, mut limit, mut copied) = (Bytes::new(), 16, 0);
    loop {
        let keys = source
            .keys(revision, &after, limit)
            .await
            .map_err(interrupted)?;
        let Some(last) = keys.last() else {
            return Ok(copied);
        };
        after = last.key.clone();
        copied += keys.len() as u64;
        limit = match keys.iter().map(size).sum() {
            0..READ_BYTES => (2 * limit).min(ImportPage::LEN_MAX / 2),
            _ => limit.div_ceil(4),
        };
        let (mut page, mut bytes) = (ImportPage::default(), 0);
        for kv in keys {
            if kv.key.len() > kv::KEY_BYTES_MAX || kv.value.len() > kv::VALUE_BYTES_MAX {
                let key = kv.key.escape_ascii().to_string();
                let message =
                    format!("the key {key:.200} or its value is too long for any setting");
                return Err(Error::local(
                    message,
                    format!("delete it in etcd, and {AGAIN}"),
                ));
            }
            if bytes > 0 && bytes + size(&kv) > PAGE_BYTES_MAX {
                stage(remote, id, std::mem::take(&mut page)).await?;
                bytes = 0;
            }
            bytes += size(&kv);
            page.keys.push(kv);
        }
        stage(remote, id, page).await?;
    }
}

async fn stage(remote: &Remote, id: u64, page: ImportPage) -> Result<(), Error> {
    let page_base64 = Some(STANDARD.encode(page.to_bytes()));
    send(
        remote,
        &KeyImportRequest {
            id,
            page_base64,
            revision: None,
        },
    )
    .await
    .map(drop)
}

/// Lets the cluster drop or install its staged keys, some with each request. Returns its revision.
async fn finish_work(remote: &Remote, id: u64) -> Result<u64, Error> {
    let request = KeyImportRequest {
        id,
        ..KeyImportRequest::default()
    };
    loop {
        match send(remote, &request).await {
            Err(Error::Remote(error)) if error.code == Code::PreconditionFailed => {}
            done => return done,
        }
    }
}

/// Returns the revision of the cluster.
async fn send(remote: &Remote, request: &KeyImportRequest) -> Result<u64, Error> {
    let end = remote.clock.now().plus(STEP_TIMEOUT);
    // Before the start, a cluster that cannot be reached is reported at once.
    let may_repeat = || request.id != 0 && remote.clock.now() < end;
    loop {
        match remote
            .call(Call::<ContinueKeyImport>::new().body(request))
            .await
        {
            Err(Error::Remote(error))
                if (error.retryable || error.outcome_unknown) && may_repeat() =>
            {
                remote.clock.sleep(RETRY_PAUSE).await;
            }
            done => return Ok(done?.0.revision.0),
        }
    }
}

fn unreachable(why: String) -> Error {
    let hint = "use the URL, certificates and user with which `etcdctl get` reads all keys";
    Error::local(format!("cannot read etcd: {why}"), hint)
}

fn interrupted(why: String) -> Error {
    Error::local(format!("cannot read etcd: {why}"), AGAIN)
}
