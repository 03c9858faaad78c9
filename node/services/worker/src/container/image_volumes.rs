//! The `VOLUME`s of an image. The command line adds them to a specification as ordinary volumes,
//! because the scheduler must know them: a new task has to start where the files are.

use super::image::{Config, DOCUMENT_BYTES_MAX, Digest, Document, with_digest};
use futures::StreamExt;
use rt::Images;
use service::container::{is_target, normal_path};

/// Reads the `VOLUME`s of `image` from its registry. The platforms of an image have the same ones.
pub async fn targets(registries: &Images, image: &str) -> Result<Vec<String>, String> {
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
    of_config(&bytes)
}

/// The `VOLUME`s in the configuration of an image.
pub fn of_config(bytes: &[u8]) -> Result<Vec<String>, String> {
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
