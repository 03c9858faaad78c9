//! The configuration of an image, for the CLI. It adds `VOLUME`s to a specification as ordinary
//! volumes, because the scheduler must know them: a new task has to start where the files are.

use super::image::{Config, DOCUMENT_BYTES_MAX, Digest, Document, with_digest};
use futures::StreamExt;
use rt::Images;
use service::container::{is_target, normal_path};
use service::spec::Health;

/// Reads the configuration of `image` from its registry. That of one platform stands for all.
pub async fn fetch(registries: &Images, image: &str) -> Result<Vec<u8>, String> {
    let document = async |reference: &str| {
        let bytes = registries
            .manifest(reference)
            .await
            .map_err(|error| error.to_string())?;
        let parse = |platform| Document::parse(&bytes, image, platform, None);
        parse("linux/amd64")
            .or_else(|_| parse("linux/arm64"))
            .map_err(|error| error.message)
    };
    let mut found = document(image).await?;
    if let Document::Choice(chosen) = &found {
        let digest = chosen.digest().map_err(|error| error.message)?;
        found = document(&with_digest(image, &digest)).await?;
    }
    let Document::Manifest(manifest) = found else {
        return Err("it is a nested index".to_owned());
    };
    let digest = manifest.config.digest().map_err(|error| error.message)?;
    let blob = registries.blob(image, &digest.to_string()).await;
    let (mut blob, mut bytes) = (blob.map_err(|error| error.to_string())?, Vec::new());
    while bytes.len() as u64 <= DOCUMENT_BYTES_MAX
        && let Some(piece) = blob.next().await
    {
        bytes.extend(piece.map_err(|error| error.to_string())?);
    }
    let verified = digest.expect(&Digest::of(&bytes), "its configuration");
    verified.map_err(|error| error.message)?;
    Ok(bytes)
}

/// The `VOLUME`s in the configuration of an image.
pub fn volumes(bytes: &[u8]) -> Result<Vec<String>, String> {
    let config: Config = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    let paths = config
        .config
        .and_then(|config| config.volumes)
        .unwrap_or_default()
        .into_keys();
    let paths = paths.map(|path| normal_path(&format!("/{path}")));
    Ok(paths
        .filter(|path| is_target(path) && !path.contains(char::is_control))
        .collect())
}

/// The TCP ports of `EXPOSE`, in ascending order.
pub fn tcp_ports(bytes: &[u8]) -> Vec<u16> {
    let config: serde_json::Value = serde_json::from_slice(bytes).unwrap_or_default();
    let exposed = config["config"]["ExposedPorts"]
        .as_object()
        .into_iter()
        .flatten();
    let ports = exposed.filter_map(|(port, _)| port.trim_end_matches("/tcp").parse::<u16>().ok());
    let mut ports = Vec::from_iter(ports.filter(|port| *port > 0));
    ports.sort_unstable();
    ports
}

/// The `HEALTHCHECK`, as a worker runs it.
pub fn health(bytes: &[u8]) -> Option<Health> {
    let config = serde_json::from_slice::<Config>(bytes).ok()?.config?;
    config.healthcheck?.health(config.shell)
}
