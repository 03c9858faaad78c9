//! The `VOLUME`s of an image. The command line adds them to a specification as ordinary volumes,
//! because the scheduler must know them: a new task has to start where the files are.

use super::image::{Config, DOCUMENT_BYTES_MAX, Digest, Document, with_digest};
use futures::StreamExt;
use rt::Images;
use service::Spec;
use service::container::{is_below, is_target, normal_path};
use service::spec::Mount;

/// The readable part of a volume's name. It leaves room for a checksum and a slot.
const NAME_LEN_MAX: usize = 35;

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
    let config: Config = serde_json::from_slice(&bytes).map_err(|error| error.to_string())?;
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

/// Whether `spec` mounts something at `target` or above it.
pub fn is_mounted(spec: &Spec, target: &str) -> bool {
    let container = &spec.container;
    let volumes = spec.volumes.iter().map(|mount| &mount.target);
    volumes
        .chain(container.binds.iter().map(|mount| &mount.target))
        .chain(container.tmpfs.iter().map(|mount| &mount.target))
        .chain(spec.secrets.iter().map(|mount| &mount.target))
        .chain(&container.secret_dirs)
        .any(|dir| dir == target || is_below(target, dir))
}

/// The mount for a `VOLUME`. Its name depends on nothing else, so that an update finds the files.
pub fn mount(service: &str, target: &str) -> Mount {
    let whole = format!("{service}{target}");
    let words = whole
        .to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let checksum = crc32c::crc32c(whole.as_bytes()) >> 8;
    Mount {
        volume: format!("{words:.NAME_LEN_MAX$}-{checksum:06x}"),
        target: target.to_owned(),
        per_replica: true,
        ..Mount::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_and_similar_paths_get_valid_and_distinct_names() {
        let mut spec = Spec::new("a".repeat(63), &["a"]);
        spec.volumes = ["/A_b", "/a/b"]
            .map(|target| mount(&spec.name, target))
            .to_vec();
        assert_eq!(spec.check(), Ok(()));
        assert!(is_mounted(&spec, "/a/b/c") && !is_mounted(&spec, "/a/bc"));
    }
}
