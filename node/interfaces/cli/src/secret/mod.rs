//! `secret`: creates, updates, lists and removes secrets. A value is read from a file, standard
//! input or the command line, and never printed.

pub mod args;

use crate::secret::args::{Secret, Source};
use crate::{CommandOutput, Context, Error, table};
use api_types::Call;
use api_types::operations::{CreateSecret, ListSecrets, RemoveSecret, ShowSecret, UpdateSecret};
use api_types::params::SECRET;
use api_types::secrets::{SecretInfo, SecretRequest, SecretValue};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::Remote;
use secrets::{Plaintext, VALUE_BYTES_MAX};
use zeroize::Zeroizing;

pub async fn run(verb: Secret, remote: &Remote, context: &Context) -> Result<CommandOutput, Error> {
    let answer = match verb {
        Secret::Create {
            name,
            source,
            stack,
        } => {
            let value = STANDARD.encode(&*value(&source, context)?);
            let text = format!("secret {name} created\n");
            let call = Call::<CreateSecret>::new().body(&SecretRequest { name, value, stack });
            let json = remote.send(call).await?;
            CommandOutput::new(json, text)
        }
        Secret::Update { name, source } => {
            let value = STANDARD.encode(&*value(&source, context)?);
            let call = Call::<UpdateSecret>::new().with(&SECRET, name.clone());
            let (written, json) = remote.call(call.body(&SecretValue { value })).await?;
            let version = written.version;
            let text = format!(
                "secret {name} updated (version {version}); running tasks keep the old value, new tasks get this one\n"
            );
            CommandOutput::new(json, text)
        }
        Secret::Ls => {
            let (answer, json) = remote.list(Call::<ListSecrets>::new()).await?;
            let text = listing(&answer.secrets);
            CommandOutput::new(json, text)
        }
        Secret::Inspect { name } => {
            let call = Call::<ShowSecret>::new().with(&SECRET, name);
            let (answer, json) = remote.call(call).await?;
            let text = details(&answer.secret);
            CommandOutput::new(json, text)
        }
        Secret::Rm { name } => {
            let text = format!("secret {name} removed\n");
            let call = Call::<RemoveSecret>::new().with(&SECRET, name);
            let json = remote.send(call).await?;
            CommandOutput::new(json, text)
        }
    };
    Ok(answer)
}

/// Reads the value from its source.
fn value(source: &Source, context: &Context) -> Result<Plaintext, Error> {
    let bytes = match (&source.from_file, &source.from_literal) {
        (Some(file), _) => context.read(file)?,
        (None, Some(text)) => {
            context.err("warning: the value is now in your shell history; prefer --from-file or --from-stdin\n");
            text.clone().into_bytes()
        }
        (None, None) => context.read("-")?,
    };
    let bytes = Zeroizing::new(bytes);
    match bytes.len() {
        1..=VALUE_BYTES_MAX => Ok(bytes),
        length => Err(Error::usage(
            format!("the value has {length} bytes"),
            format!("a secret must have 1 to {VALUE_BYTES_MAX} bytes"),
        )),
    }
}

fn listing(secrets: &[SecretInfo]) -> String {
    let rows = secrets.iter().map(|secret| {
        vec![
            secret.name.clone(),
            secret.version.to_string(),
            secret.bytes.to_string(),
            table::time(secret.updated_ms),
            table::list(&secret.services),
            state(secret).to_owned(),
        ]
    });
    let header = ["name", "version", "bytes", "updated", "services", "state"];
    table::table(&header, rows)
}

fn details(secret: &SecretInfo) -> String {
    let tasks = secret.tasks.iter();
    let tasks: Vec<String> = tasks
        .map(|user| format!("{} (version {})", user.task, user.version))
        .collect();
    let rows = [
        ("name", secret.name.clone()),
        ("version", secret.version.to_string()),
        ("bytes", secret.bytes.to_string()),
        ("created", table::time(secret.created_ms)),
        ("updated", table::time(secret.updated_ms)),
        ("services", table::list(&secret.services)),
        ("tasks", table::list(&tasks)),
        ("state", state(secret).to_owned()),
    ];
    table::pairs(&rows)
}

fn state(secret: &SecretInfo) -> &'static str {
    if secret.readable {
        "ok"
    } else {
        "unreadable: set it again with `secret update`"
    }
}
