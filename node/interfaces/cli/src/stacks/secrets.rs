//! The secrets in which `apply` stores the files of a stack: `STACK-apply.LABEL.N`.
//!
//! They are never updated. New contents get a new name, so they start a rollout, and a rollback
//! returns to the old contents. A hash in the name would let readers test guesses of a password.

use crate::Error;
use api_types::Call;
use api_types::operations::{CompareSecret, ListSecrets, RemoveSecret};
use api_types::params::{NAME_PREFIX, SECRET};
use api_types::secrets::{SecretInfo, SecretRequest, SecretValue};
use base::error::Code;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::Remote;
use compose::project::Stack;
use service::{Spec, UPLOADED_SECRET_INFIX};

/// Replaces the provisional names in `specs`. Returns the secrets that must be created.
pub(crate) async fn resolve(
    stack: &Stack,
    specs: &mut [Spec],
    remote: &Remote,
) -> Result<Vec<SecretRequest>, Error> {
    let mut missing = Vec::new();
    if stack.uploads.is_empty() {
        return Ok(missing);
    }
    let stored = list(&stack.name, remote).await?;
    let mut number = stored
        .iter()
        .filter_map(|secret| number(&secret.name))
        .max()
        .map_or(0, u64::from);
    for (provisional, upload) in &stack.uploads {
        let uses = specs.iter_mut().flat_map(|spec| {
            let files = spec.secrets.iter_mut().map(|mount| &mut mount.secret);
            let routes = spec.routes.iter_mut();
            let parts = spec
                .container
                .archives
                .iter_mut()
                .flat_map(|archive| &mut archive.parts);
            let volumes = spec.container.network_volumes.iter_mut();
            files
                .chain(parts)
                .chain(volumes.flat_map(|volume| &mut volume.secret))
                .chain(&mut spec.container.registry_secret)
                .chain(routes.flat_map(|route| &mut route.certificate))
        });
        let uses = Vec::from_iter(uses.filter(|secret| *secret == provisional));
        if uses.is_empty() {
            continue;
        }
        let prefix = format!("{}{UPLOADED_SECRET_INFIX}{}.", stack.name, upload.label);
        let value = SecretValue {
            value: STANDARD.encode(&upload.value),
        };
        let mut same = None;
        for secret in &stored {
            if same.is_none()
                && secret.name.starts_with(&prefix)
                && secret
                    .stack
                    .as_ref()
                    .is_none_or(|owner| *owner == stack.name)
                && secret.bytes == upload.value.len() as u64
            {
                let call = Call::<CompareSecret>::new().with(&SECRET, secret.name.clone());
                let (compared, _) = remote.call(call.body(&value)).await?;
                same = compared.equal.then(|| secret.name.clone());
            }
        }
        let name = same.unwrap_or_else(|| {
            number += 1;
            let name = format!("{prefix}{number}");
            missing.push(SecretRequest {
                name: name.clone(),
                value: value.value,
                stack: Some(stack.name.clone()),
            });
            name
        });
        for secret in uses {
            secret.clone_from(&name);
        }
    }
    Ok(missing)
}

/// Removes the secrets that no service needs, not even for a rollback. Returns their names.
pub(crate) async fn remove_unused(stack: &str, remote: &Remote) -> Result<Vec<String>, Error> {
    let stored = match list(stack, remote).await {
        // A stack without files needs no permissions for secrets.
        Err(Error::Remote(error)) if error.code == Code::Forbidden => Vec::new(),
        stored => stored?,
    };
    let mut removed = Vec::new();
    for secret in stored {
        let is_own = secret.stack.as_ref().is_none_or(|owner| owner == stack);
        if is_own && secret.services.is_empty() && secret.tasks.is_empty() {
            remote
                .send(Call::<RemoveSecret>::new().with(&SECRET, secret.name.clone()))
                .await?;
            removed.push(secret.name);
        }
    }
    Ok(removed)
}

async fn list(stack: &str, remote: &Remote) -> Result<Vec<SecretInfo>, Error> {
    let call =
        Call::<ListSecrets>::new().with(&NAME_PREFIX, format!("{stack}{UPLOADED_SECRET_INFIX}"));
    let mut secrets = remote.list(call).await?.0.secrets;
    secrets.retain(|secret| number(&secret.name).is_some());
    Ok(secrets)
}

fn number(name: &str) -> Option<u32> {
    name.rsplit_once('.')?.1.parse().ok()
}
