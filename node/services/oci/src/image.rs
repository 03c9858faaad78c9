//! Image references, manifests, layers and configurations. Pure.

use crate::{Error, permanent_error};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::Digest as _;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

/// Maximum number of layers of an image.
const LAYERS_MAX: usize = 512;
/// Maximum compressed size of all layers together, bytes.
const LAYERS_BYTES_MAX: u64 = 32 << 30;
/// Maximum size of a manifest, index or configuration, bytes.
pub const DOCUMENT_BYTES_MAX: u64 = 8 << 20;
/// The annotation with an image's name in the index of an OCI layout.
const REF_NAME: &str = "org.opencontainers.image.ref.name";

/// Where an image comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// An OCI layout on this machine; with an image name if it contains several.
    Layout(PathBuf, Option<String>),
    /// A directory or an archive on this machine.
    RootFs(PathBuf),
    /// A registry's `host/name:tag` or `host/name@digest`.
    Registry(String),
}

impl Source {
    /// Parses the image of a specification.
    pub fn parse(image: &str) -> Result<Source, Error> {
        let absolute = |path: &str| {
            if path.starts_with('/') {
                Ok(PathBuf::from(path))
            } else {
                Err(permanent_error(format!(
                    "image {image} has the relative path {path:?}: use an absolute path on the worker's machine"
                )))
            }
        };
        if let Some(path) = image.strip_prefix("rootfs:") {
            return Ok(Source::RootFs(absolute(path)?));
        }
        if let Some(rest) = image.strip_prefix("oci:") {
            return Ok(match rest.rsplit_once(':') {
                Some((path, name)) if !name.contains('/') => {
                    Source::Layout(absolute(path)?, Some(name.to_owned()))
                }
                _ => Source::Layout(absolute(rest)?, None),
            });
        }
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/@".contains(&byte);
        if !image.is_empty() && image.bytes().all(plain) {
            Ok(Source::Registry(image.to_owned()))
        } else {
            Err(permanent_error(format!(
                "{image:?} is not an image reference: use host/name:tag, oci:/path/to/layout:tag or rootfs:/path/to/archive.tar.gz"
            )))
        }
    }
}

/// Whether `image` is a name in a registry, and neither an upload nor a path of the workers.
pub fn is_in_registry(image: &str) -> bool {
    matches!(Source::parse(image), Ok(Source::Registry(_)))
        && service::uploaded::stack_of(image).is_none()
}

/// Whether `image` is a name in a registry that can move to other contents.
pub fn is_tag(image: &str) -> bool {
    is_in_registry(image) && pinned(image).is_none()
}

/// `tag` with the digest of `document`, which its registry has for it. An index is pinned as a
/// whole, so that each worker still chooses its platform. None if it is neither manifest nor index.
pub fn pin(tag: &str, document: &[u8]) -> Option<String> {
    let is_valid = serde_json::from_slice::<Index>(document).is_ok()
        || serde_json::from_slice::<Manifest>(document).is_ok();
    is_valid.then(|| format!("{tag}@{}", Digest::of(document)))
}

/// The digest in a registry reference, if it has one.
pub fn pinned(reference: &str) -> Option<Result<Digest, Error>> {
    let (_, digest) = reference.rsplit_once('@')?;
    Some(Digest::parse(digest))
}

/// The reference of another manifest in the same repository.
pub fn with_digest(reference: &str, digest: &Digest) -> String {
    let unpinned = reference
        .split_once('@')
        .map_or(reference, |(name, _)| name);
    let repository = match unpinned.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => name,
        _ => unpinned,
    };
    format!("{repository}@{digest}")
}

/// A SHA-256 digest in hex. Other kinds are not supported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Digest(String);

impl Digest {
    /// Parses `sha256:HEX`.
    pub fn parse(text: &str) -> Result<Digest, Error> {
        let hex = text.strip_prefix("sha256:").unwrap_or_default();
        let is_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        if hex.len() == 64 && hex.bytes().all(is_hex) {
            Ok(Digest(hex.to_owned()))
        } else {
            Err(permanent_error(format!(
                "unsupported digest {text:?}: only sha256 with 64 lower-case hex digits is supported"
            )))
        }
    }

    pub fn of(bytes: &[u8]) -> Digest {
        Digest::from_hasher(sha2::Sha256::new_with_prefix(bytes))
    }

    pub fn from_hasher(hasher: sha2::Sha256) -> Digest {
        Digest(base16ct::lower::encode_string(&hasher.finalize()))
    }

    /// The hex digits, used as file name.
    pub fn hex(&self) -> &str {
        &self.0
    }

    /// Returns an error unless `found`, the digest of `what`, is equal.
    pub fn expect(&self, found: &Digest, what: &str) -> Result<(), Error> {
        if self != found {
            return Err(super::temporary_error(format!(
                "{what} is corrupt or was tampered with: its digest is {found}, expected {self}"
            )));
        }
        Ok(())
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "sha256:{}", self.0)
    }
}

/// A reference to a blob or a manifest.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    #[serde(default)]
    media_type: String,
    /// In text form, not validated.
    digest: String,
    /// Size, bytes.
    pub size: u64,
    /// Platform of the image; set in an index.
    platform: Option<Platform>,
    /// The index of an OCI layout has image names here.
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

impl Descriptor {
    /// The same layer without compression.
    pub fn uncompressed(&self, diff_id: &Digest, size: u64) -> Descriptor {
        Descriptor {
            digest: diff_id.to_string(),
            size,
            ..self.clone()
        }
    }

    pub fn digest(&self) -> Result<Digest, Error> {
        Digest::parse(&self.digest)
    }
}

/// A platform, such as `linux/amd64`.
#[derive(Clone, Debug, Deserialize)]
struct Platform {
    architecture: String,
    os: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Manifest {
    pub config: Descriptor,
    /// Lowest first.
    pub layers: Vec<Descriptor>,
}

#[derive(Clone, Debug, Deserialize)]
struct Index {
    manifests: Vec<Descriptor>,
}

/// A parsed manifest or index.
#[derive(Clone, Debug)]
pub enum Document {
    Manifest(Manifest),
    /// An index; with the manifest chosen from it.
    Choice(Descriptor),
}

/// A phrase that follows the name of a document. It quotes nothing of it, unlike the error.
pub fn describe_invalid(error: &serde_json::Error) -> String {
    let text = error.to_string();
    if error.is_data() && !text.starts_with("missing field") {
        return "is invalid: a value has the wrong type".to_owned();
    }
    format!("is invalid: {text}")
}

impl Document {
    /// Parses a manifest, or chooses the manifest for `platform` and `name` from an index.
    pub fn parse(
        bytes: &[u8],
        image: &str,
        platform: &str,
        name: Option<&str>,
    ) -> Result<Document, Error> {
        let wrong =
            |why: &dyn fmt::Display| permanent_error(format!("the manifest of {image} {why}"));
        let value: serde_json::Value = serde_json::from_slice(bytes)
            .map_err(|error| wrong(&format_args!("is not JSON: {error}")))?;
        let odd = |error: serde_json::Error| wrong(&describe_invalid(&error));
        if value.get("manifests").is_some() {
            let index: Index = serde_json::from_value(value).map_err(odd)?;
            return choose(index, image, platform, name).map(Document::Choice);
        }
        let manifest: Manifest = serde_json::from_value(value).map_err(odd)?;
        let layers = manifest.layers.iter();
        let bytes = layers.fold(0_u64, |sum, layer| sum.saturating_add(layer.size));
        if manifest.layers.len() > LAYERS_MAX || bytes > LAYERS_BYTES_MAX {
            return Err(wrong(&format_args!(
                "lists {} layers with {bytes} bytes: the limits are {LAYERS_MAX} layers and {LAYERS_BYTES_MAX} bytes",
                manifest.layers.len()
            )));
        }
        if manifest.config.size > DOCUMENT_BYTES_MAX {
            return Err(wrong(&"has a configuration that is too long"));
        }
        if let Some(layer) = manifest.layers.iter().find(|layer| !layer.is_tar()) {
            return Err(wrong(&format_args!(
                "has a layer of the unsupported type {:?}: push the image with tar, tar+gzip or tar+zstd layers",
                layer.media_type
            )));
        }
        Ok(Document::Manifest(manifest))
    }
}

impl Descriptor {
    /// Whether this worker can unpack the layer.
    fn is_tar(&self) -> bool {
        let kind = &self.media_type;
        let forms = ["tar", "tar+gzip", "tar.gzip", "tar+zstd", "tar.zstd"];
        let is_tar = forms.iter().any(|form| kind.ends_with(form));
        is_tar && !kind.contains("foreign")
    }

    /// Whether the manifest is for `platform`, such as `linux/amd64`, or for any platform.
    fn fits(&self, platform: &str) -> bool {
        let own = self.platform.as_ref();
        own.is_none_or(|own| format!("{}/{}", own.os, own.architecture) == platform)
    }
}

/// Chooses the manifest for a platform and a name.
fn choose(
    index: Index,
    image: &str,
    platform: &str,
    name: Option<&str>,
) -> Result<Descriptor, Error> {
    let called = |descriptor: &Descriptor| descriptor.annotations.get(REF_NAME).cloned();
    let mut names: Vec<String> = index.manifests.iter().filter_map(called).collect();
    names.dedup();
    let mut named: Vec<Descriptor> = index.manifests;
    match name {
        Some(name) => named.retain(|descriptor| called(descriptor).as_deref() == Some(name)),
        None if names.len() > 1 => {
            return Err(permanent_error(format!(
                "{image} contains several images: append one of :{}",
                names.join(", :")
            )));
        }
        None => {}
    }
    if named.is_empty() {
        return Err(permanent_error(format!(
            "{image} does not exist; available names: {}",
            names.join(", ")
        )));
    }
    let fitting = named
        .into_iter()
        .find(|descriptor| descriptor.fits(platform));
    fitting.ok_or_else(|| {
        permanent_error(format!(
            "{image} does not support {platform}: build it for that platform, or constrain the service to other workers"
        ))
    })
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Config {
    /// Default settings for its containers.
    #[serde(default)]
    pub config: Option<ImageConfig>,
    pub rootfs: Option<RootFs>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct RootFs {
    /// The digests of the uncompressed layers, lowest first.
    pub diff_ids: Option<Vec<String>>,
}

/// An image's default settings for its containers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageConfig {
    /// `user` or `user:group`, names or numbers.
    pub user: Option<String>,
    /// `NAME=value`.
    pub env: Option<Vec<String>>,
    /// First part of the command.
    pub entrypoint: Option<Vec<String>>,
    /// Second part of the command.
    pub cmd: Option<Vec<String>>,
    pub working_dir: Option<String>,
    /// Signal for a graceful stop.
    pub stop_signal: Option<String>,
    pub healthcheck: Option<super::health::ImageCheck>,
    /// Runs a health check that is one line.
    pub shell: Option<Vec<String>>,
    /// The keys are directories whose files must outlive the container.
    pub volumes: Option<BTreeMap<String, serde_json::Value>>,
}

/// The manifest of an uploaded image, and its diff ids. It depends only on the configuration, so
/// the same build has the same digest however it was compressed. Stored references contain that
/// digest: the text must never change.
pub fn manifest_of(config: &[u8]) -> Result<(Bytes, Vec<String>), Error> {
    let parsed = serde_json::from_slice::<Config>(config).ok();
    let diff_ids = parsed.and_then(|parsed| parsed.rootfs?.diff_ids);
    let diff_ids =
        diff_ids.ok_or_else(|| permanent_error("the image's configuration is invalid"))?;
    let mut layers = Vec::new();
    for id in &diff_ids {
        let digest = Digest::parse(id)?;
        layers.push(format!(
            r#"{{"mediaType":"tar","digest":"{digest}","size":0}}"#
        ));
    }
    let (digest, size, layers) = (Digest::of(config), config.len(), layers.join(","));
    let text = format!(r#"{{"config":{{"digest":"{digest}","size":{size}}},"layers":[{layers}]}}"#);
    Ok((text.into(), diff_ids))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(arch: &str, name: &str) -> String {
        let digest = Digest::of(arch.as_bytes());
        format!(
            r#"{{"mediaType":"m","digest":"{digest}","size":1,"platform":{{"os":"linux","architecture":"{arch}"}},
            "annotations":{{"{REF_NAME}":"{name}"}}}}"#
        )
    }

    fn choice(index: &str, name: Option<&str>) -> Result<Digest, Error> {
        match Document::parse(index.as_bytes(), "i", "linux/arm64", name)? {
            Document::Choice(descriptor) => descriptor.digest(),
            Document::Manifest(_) => panic!("it is an index"),
        }
    }

    #[test]
    fn the_prefix_of_an_image_selects_its_source() {
        let layout = |path: &str, name: Option<&str>| {
            Ok(Source::Layout(path.into(), name.map(str::to_owned)))
        };
        assert_eq!(Source::parse("oci:/a/b:1.2"), layout("/a/b", Some("1.2")));
        assert_eq!(Source::parse("oci:/a:x/b"), layout("/a:x/b", None));
        let archive = Source::RootFs("/r.tar.gz".into());
        assert_eq!(Source::parse("rootfs:/r.tar.gz"), Ok(archive));
        let registry = "localhost:5000/web:1";
        assert_eq!(
            Source::parse(registry),
            Ok(Source::Registry(registry.to_owned()))
        );
        for bad in ["", "oci:a/b", "rootfs:x", "we b", "--root=/"] {
            assert!(Source::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_sibling_keeps_host_and_port() {
        let digest = Digest::of(b"");
        for own in [
            "h:5/a/b",
            "h:5/a/b:tag",
            "h:5/a/b@sha256:00",
            "h:5/a/b:tag@sha256:00",
        ] {
            assert_eq!(with_digest(own, &digest), format!("h:5/a/b@{digest}"));
        }
        assert_eq!(
            digest.hex(),
            "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
        );
    }

    #[test]
    fn the_manifest_for_this_platform_is_chosen() {
        let index = format!(
            r#"{{"manifests":[{},{}]}}"#,
            entry("amd64", "1"),
            entry("arm64", "1")
        );
        assert_eq!(choice(&index, None), Ok(Digest::of(b"arm64")));
        assert_eq!(choice(&index, Some("1")), Ok(Digest::of(b"arm64")));
        assert!(
            choice(&index, Some("2"))
                .unwrap_err()
                .message
                .contains("available names: 1")
        );
        let other = format!(r#"{{"manifests":[{}]}}"#, entry("s390x", "1"));
        assert!(
            choice(&other, None)
                .unwrap_err()
                .message
                .contains("linux/arm64")
        );
        let two = format!(
            r#"{{"manifests":[{},{}]}}"#,
            entry("arm64", "1"),
            entry("arm64", "2")
        );
        assert!(choice(&two, None).unwrap_err().message.contains(":1, :2"));
    }

    #[test]
    fn invalid_manifests_are_refused_with_an_error() {
        let parse = |text: &str| Document::parse(text.as_bytes(), "i", "linux/amd64", None);
        let digest = Digest::of(b"");
        let layer = |kind: &str, size: u64| {
            let descriptor =
                format!(r#"{{"mediaType":"{kind}","digest":"{digest}","size":{size}}}"#);
            format!(r#"{{"config":{descriptor},"layers":[{descriptor}]}}"#)
        };
        assert!(parse(&layer("x.tar+gzip", 1)).is_ok());
        assert!(parse(&layer("x.tar+zstd", 1)).is_ok());
        for bad in [
            "",
            "{}",
            "[]",
            &layer("x.tar+xz", 1),
            &layer("x.tar", u64::MAX),
        ] {
            let refusal = parse(bad).unwrap_err();
            assert!(
                refusal.is_permanent && refusal.message.contains("of i "),
                "{refusal:?}"
            );
        }
        assert!(Digest::parse("sha512:00").is_err());
        assert!(Digest::parse("sha256:../../../etc").is_err());
    }
}
