//! `api-key` and `cluster auth`: API keys with their tokens and certificates, and whether
//! requests need permissions.

pub mod args;

pub mod contexts;
pub mod discovery;
pub(crate) mod token;

use crate::access::args::Key;
use crate::args::to_millis;
use crate::{CommandOutput, Context, Error, table};
use access::AuthMode;
use api_types::Call;
use api_types::access::{
    ApiKeyCreated, ApiKeyInfo, ApiKeyRequest, AuthRequest, CertificateRequest, KeysRequest,
    ReadOnlyRequest, RotateRequest, SignedTokenRequest,
};
use api_types::operations::{
    CreateApiKey, IssueCertificate, IssueSignedToken, ListApiKeys, ListTokens, RevokeApiKey,
    RotateApiKey, RotateKeys, SetAuth, SetReadOnly, ShowAuth, ShowBackupSettings, ShowReadOnly,
};
use api_types::params::API_KEY;
use client::remote::Remote;
use identity::{
    Credentials, Grants, PrivateKey, SigningRequest, Subject, admin_key, credentials_file, request,
};
use serde_json::json;
use std::path::Path;
use std::time::Duration;
use zeroize::Zeroizing;

pub(crate) async fn run(
    verb: Key,
    remote: impl FnOnce() -> Result<Remote, Error>,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let answer = match verb {
        Key::Create {
            user,
            grants,
            all,
            ttl,
        } => {
            let grants = if all {
                Grants::all().iter().map(ToString::to_string).collect()
            } else {
                grants
            };
            let request = ApiKeyRequest {
                user,
                grants,
                ttl_ms: ttl.map(to_millis),
                member: None,
            };
            let call = Call::<CreateApiKey>::new().body(&request);
            let (made, json) = remote()?.call(call).await?;
            let text = created(&made);
            CommandOutput::new(json, text)
        }
        Key::Admin { data_dir, ttl } => admin(&data_dir, ttl, context)?,
        Key::Token { ttl } => {
            let ttl_ms = Some(to_millis(ttl));
            let call = Call::<IssueSignedToken>::new().body(&SignedTokenRequest { ttl_ms });
            let (issued, json) = remote()?.call(call).await?;
            let text = issued.token + "\n";
            CommandOutput::new(json, text)
        }
        Key::Certificate { file, ttl } => certificate(file, ttl, &remote()?, context).await?,
        Key::Ls => list(&remote()?, context).await?,
        Key::Rotate { id, overlap } => {
            let overlap_ms = Some(to_millis(overlap));
            let end_ms = context
                .env
                .clock
                .wall_ms()
                .saturating_add(to_millis(overlap));
            let call = Call::<RotateApiKey>::new().with(&API_KEY, id);
            let call = call.body(&RotateRequest { overlap_ms });
            let (made, json) = remote()?.call(call).await?;
            let mut text = created(&made);
            if !overlap.is_zero() {
                text += &format!(
                    "\nThe old value works until {}. If it has leaked, revoke it now:\n  \
                     seaworthy api-key rotate {} --overlap 0s\n",
                    table::time(end_ms),
                    made.id
                );
            }
            CommandOutput::new(json, text)
        }
        Key::Revoke { id } => {
            let text = format!("API key {id} revoked\n");
            let call = Call::<RevokeApiKey>::new().with(&API_KEY, id);
            let json = remote()?.send(call).await?;
            CommandOutput::new(json, text)
        }
    };
    Ok(answer)
}

fn created(made: &ApiKeyCreated) -> String {
    let mut text = format!(
        "API key {} of {} will not be shown again. To use it:\n  export SEAWORTHY_API_KEY={}\n",
        made.id, made.user, made.key
    );
    if let Some(authority) = &made.authority {
        text += &format!("  export SEAWORTHY_AUTHORITY={authority}\n");
    }
    text
}

/// Makes a private key, gets a certificate for it, and saves both in `path`.
async fn certificate(
    path: String,
    ttl: Duration,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let is_of_user = |file: &[u8]| {
        Credentials::from_pem(file).is_ok_and(|old| !old.identity().subject.is_node())
    };
    let old = context.read_if_exists(&path)?.map(Zeroizing::new);
    if old.is_some_and(|old| !old.is_empty() && !is_of_user(&old)) {
        let message = format!("{path} exists, and is not the certificate of an API key");
        return Err(Error::usage(message, "use another file"));
    }
    let key = PrivateKey::generate(&mut context.env.rngs.stream("certificate"));
    let wanted = CertificateRequest {
        signing_request: request::to_pem(&SigningRequest::create(&key, &[])),
        ttl_ms: Some(to_millis(ttl)),
    };
    let call = Call::<IssueCertificate>::new().body(&wanted);
    let (issued, json) = remote.call(call).await?;
    let credentials = Credentials::from_response(key, &issued.certificate)
        .map_err(|error| Error::local(format!("cannot use the response: {error}"), ""))?;
    let absolute = std::path::absolute(&path).map_or(path, |path| path.display().to_string());
    let text = format!(
        "The certificate has the permissions of API key {} of {} until {}. To use it:\n  \
         unset SEAWORTHY_API_KEY\n  export SEAWORTHY_CERTIFICATE={absolute}\n",
        issued.key_id,
        issued.user,
        table::time(issued.expires_ms)
    );
    let pem = credentials.to_pem().to_string();
    context.save_private(absolute, pem).await?;
    Ok(CommandOutput::new(json, text))
}

/// Makes an admin key with the credentials of a manager.
fn admin(data_dir: &Path, ttl: Duration, context: &Context) -> Result<CommandOutput, Error> {
    if ttl > admin_key::LIFETIME_MAX {
        let message = "an admin key is valid for at most 24h";
        return Err(Error::usage(
            message,
            "create a long-lived key with `api-key create --all`",
        ));
    }
    let path = data_dir.join(credentials_file::NAME).display().to_string();
    let file = context.read_if_exists(&path)?.map(Zeroizing::new);
    let file = file.ok_or_else(|| {
        let hint = "use the data directory of a manager; the file is written a few seconds after the \
         cluster is created, or after `cluster auth warn`";
        Error::local(format!("{path} does not exist"), hint)
    })?;
    let credentials = Credentials::from_pem(&file)
        .map_err(|error| Error::local(format!("cannot use {path}: {error}"), ""))?;
    let maker = &credentials.identity().subject;
    if !matches!(maker, Subject::Manager(_)) {
        let message = format!("{path} belongs to {maker}, not to a manager");
        return Err(Error::local(message, "use the data directory of a manager"));
    }
    let (now_ms, until_ms) = (
        context.env.clock.wall_ms(),
        credentials.certificate().valid_until_ms(),
    );
    if now_ms >= until_ms {
        let message = format!(
            "the certificate in {path} expired {}",
            table::time(until_ms)
        );
        let hint = "start this manager, which gets a new certificate as soon as the cluster has a leader; or use another manager";
        return Err(Error::local(message, hint));
    }
    let end_ms = now_ms.saturating_add(to_millis(ttl)).min(until_ms);
    let key = admin_key::create(&credentials, end_ms);
    let authority = credentials.trust().root.fingerprint().to_string();
    let text = format!(
        "This admin API key is valid until {}. To use it:\n  export SEAWORTHY_API_KEY={}\n  \
         export SEAWORTHY_AUTHORITY={authority}\n",
        table::time(end_ms),
        *key
    );
    let json = json!({ "key": *key, "expires_ms": end_ms, "authority": authority });
    Ok(CommandOutput::new(json, text))
}

async fn list(remote: &Remote, context: &Context) -> Result<CommandOutput, Error> {
    let (answer, json) = remote.list(Call::<ListApiKeys>::new()).await?;
    let now_ms = context.env.clock.wall_ms();
    let state = |key: &ApiKeyInfo| match (key.revoked_ms, key.expires_ms) {
        (Some(_), _) => "revoked",
        (None, Some(end)) if end <= now_ms => "expired",
        _ => "valid",
    };
    let rows = answer.keys.iter().map(|key| {
        vec![
            key.id.clone(),
            key.user.clone(),
            state(key).to_owned(),
            match (key.expires_ms, key.member) {
                (Some(expires_ms), _) => table::time(expires_ms),
                (None, Some(member)) => format!("with manager {member}"),
                (None, None) => "never".to_owned(),
            },
            key.grants.join(", "),
        ]
    });
    let text = table::table(&["id", "user", "state", "expires", "permissions"], rows);
    Ok(CommandOutput::new(json, text))
}

/// Runs `cluster auth`: shows the mode, or sets it.
pub(crate) async fn auth(mode: Option<AuthMode>, remote: &Remote) -> Result<CommandOutput, Error> {
    let Some(mode) = mode else {
        let (answer, json) = remote.call(Call::<ShowAuth>::new()).await?;
        let tls = answer.authority.map_or_else(String::new, |authority| {
            format!("\nTo use TLS:\n  export SEAWORTHY_AUTHORITY={authority}\n")
        });
        let waits_for = match answer.rotation_waits_for.as_slice() {
            [] => String::new(),
            nodes => format!(
                "\nThe previous CA is accepted until these nodes have new certificates: {}\n",
                nodes.join(", ")
            ),
        };
        let text = format!("{}\n{tls}{waits_for}", answer.mode);
        return Ok(CommandOutput::new(json, text));
    };
    // Everybody could create keys and tokens until now.
    let existing = match mode {
        AuthMode::Required => existing_access(remote).await?,
        AuthMode::Off | AuthMode::Warn => String::new(),
    };
    let call = Call::<SetAuth>::new().body(&AuthRequest { mode });
    let json = remote.send(call).await?;
    let text = format!("auth is now {mode}\n{existing}");
    Ok(CommandOutput::new(json, text))
}

/// Runs `cluster ca`.
pub(crate) async fn authority(remote: &Remote) -> Result<CommandOutput, Error> {
    let (answer, json) = remote.call(Call::<ShowAuth>::new()).await?;
    let text = answer.certificate.ok_or_else(|| {
        Error::local(
            "the cluster has no certificate authority",
            "create one with `seaworthy cluster auth warn`",
        )
    })?;
    Ok(CommandOutput::new(json, text))
}

/// Runs `cluster read-only`.
pub(crate) async fn read_only(
    mode: Option<bool>,
    ttl: Option<Duration>,
    remote: &Remote,
) -> Result<CommandOutput, Error> {
    let Some(read_only) = mode else {
        let (answer, json) = remote.call(Call::<ShowReadOnly>::new()).await?;
        let text = match (answer.since_ms, answer.until_ms) {
            (None, _) => "off\n".to_owned(),
            (Some(since), None) => format!("on since {}\n", table::time(since)),
            (Some(since), Some(until)) => {
                let (since, until) = (table::time(since), table::time(until));
                format!("on since {since}, until {until}\n")
            }
        };
        return Ok(CommandOutput::new(json, text));
    };
    if ttl.is_some() && !read_only {
        let hint = "use `cluster read-only on --for 10m`";
        return Err(Error::usage("--for needs the mode `on`", hint));
    }
    let request = ReadOnlyRequest {
        read_only,
        ttl_ms: ttl.map(to_millis),
    };
    let json = remote
        .send(Call::<SetReadOnly>::new().body(&request))
        .await?;
    let text = if read_only {
        "the cluster is read-only; to allow writes again: seaworthy cluster read-only off\n"
    } else {
        "the cluster accepts writes again\n"
    };
    Ok(CommandOutput::new(json, text.to_owned()))
}

/// Runs `cluster rotate-keys`.
pub(crate) async fn rotate_keys(finish: bool, remote: &Remote) -> Result<CommandOutput, Error> {
    let call = Call::<RotateKeys>::new().body(&KeysRequest { finish });
    let json = remote.send(call).await?;
    let text = if finish {
        "certificates of the previous CA are now rejected\n".to_owned()
    } else {
        let (answer, _) = remote.call(Call::<ShowAuth>::new()).await?;
        match answer.authority {
            None => "key replaced\n".to_owned(),
            Some(authority) => format!(
                "keys replaced; existing join tokens expire when all nodes have new \
                 certificates\nUse the new CA from now on:\n  export \
                 SEAWORTHY_AUTHORITY={authority}\n"
            ),
        }
    };
    Ok(CommandOutput::new(json, text))
}

/// Who has access as soon as requests need permissions.
async fn existing_access(remote: &Remote) -> Result<String, Error> {
    let (keys, _) = remote.call(Call::<ListApiKeys>::new()).await?;
    let (tokens, _) = remote.call(Call::<ListTokens>::new()).await?;
    let (backup, _) = remote.call(Call::<ShowBackupSettings>::new()).await?;
    let valid = keys.keys.iter().filter(|key| key.revoked_ms.is_none());
    let keys: Vec<String> = valid
        .map(|key| format!("{} ({})", key.id, key.user))
        .collect();
    let mut text =
        "\nThese credentials still grant access. Revoke any that you do not recognize:\n"
            .to_owned();
    text += &format!("  API keys: {}\n", keys.join(", "));
    if !tokens.tokens.is_empty() {
        let count = tokens.tokens.len();
        text += &format!("  join tokens: {count}, see `seaworthy cluster token ls`\n");
    }
    if let Some(key) = backup.recovery_key {
        text += &format!("  backup recovery key: {key}\n");
    }
    Ok(text)
}
