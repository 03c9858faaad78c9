//! Reads the output of `docker save`, or an OCI archive, for an upload. Call it on an I/O thread.
#![expect(clippy::disallowed_types, reason = "runs on an I/O thread")]

use super::image::{Config, DOCUMENT_BYTES_MAX, Digest, manifest_of};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The step of [`SavedImage::read_part`].
pub const PART_BYTES: u64 = 1 << 20;
/// How deep indexes may be nested.
const DEPTH_MAX: usize = 4;

pub struct SavedImage {
    file: File,
    /// The regular files by name, and the layers by diff id.
    members: BTreeMap<String, Range<u64>>,
    pub config: String,
    /// For its reference in the cluster.
    pub digest: String,
}

impl SavedImage {
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        // On macOS, opening `/dev/fd/N` shares the offset of that descriptor.
        file.rewind()?;
        let members =
            members(&file).map_err(|_| invalid("it is not a tar archive, plain or with gzip"))?;
        let mut image = SavedImage {
            file,
            members,
            config: String::new(),
            digest: String::new(),
        };
        let (config, layers) = image.contents()?;
        let config = image.document(&config)?;
        let (manifest, diff_ids) = manifest_of(&config).map_err(|error| invalid(&error.message))?;
        // Docker stores a repeated layer as a link, which `members` omits.
        for (id, name) in diff_ids.iter().zip(&layers) {
            if let Some(range) = image.members.get(name).cloned() {
                image.members.insert(id.clone(), range);
            }
        }
        image.digest = Digest::of(&manifest).to_string();
        image.config = String::from_utf8(config).map_err(io::Error::other)?;
        Ok(image)
    }

    pub fn has_health_check(&self) -> bool {
        let parsed = serde_json::from_str::<Config>(&self.config).ok();
        parsed
            .and_then(|parsed| parsed.config?.healthcheck?.health(None))
            .is_some()
    }

    /// The size of a layer in the archive.
    pub fn size(&self, diff_id: &str) -> io::Result<u64> {
        self.member(diff_id).map(|range| range.end - range.start)
    }

    /// A compressed part of a layer. A series of gzip members is a valid gzip stream.
    pub fn read_part(&self, diff_id: &str, offset: u64) -> io::Result<Vec<u8>> {
        let part = self.read(diff_id, offset, PART_BYTES)?;
        let magic = self.read(diff_id, 0, 2)?;
        if self.read(diff_id, 257, 5)? != b"ustar"
            || matches!(magic[..], [0x1f, 0x8b] | [0x28, 0xb5])
        {
            return Ok(part);
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&part)?;
        encoder.finish()
    }

    /// The names of the configuration and of the layers.
    fn contents(&self) -> io::Result<(String, Vec<String>)> {
        let json =
            |name: &str| io::Result::Ok(serde_json::from_slice::<Value>(&self.document(name)?)?);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let only = |mut images: Vec<Value>| match (images.pop(), images.is_empty()) {
            (Some(image), true) => Ok(image),
            _ => Err(invalid(
                "it must contain exactly one image, for one platform",
            )),
        };
        if self.members.contains_key("manifest.json") {
            let image = only(list(&json("manifest.json")?))?;
            let layers = Vec::from_iter(list(&image["Layers"]).iter().map(text));
            return Ok((text(&image["Config"]), layers));
        }
        let blob = |value: &Value| format!("blobs/{}", text(&value["digest"]).replace(':', "/"));
        let mut document = json("index.json")?;
        for _ in 0..DEPTH_MAX {
            if document["manifests"].is_null() {
                let layers = Vec::from_iter(list(&document["layers"]).iter().map(blob));
                return Ok((blob(&document["config"]), layers));
            }
            // Without attestations, and platforms that were not saved.
            let mut images = list(&document["manifests"]);
            images.retain(|own| {
                own["platform"]["os"] != "unknown" && self.member(&blob(own)).is_ok()
            });
            images.dedup_by_key(|own| own["digest"].clone());
            document = json(&blob(&only(images)?))?;
        }
        Err(invalid("its indexes are nested too deeply"))
    }

    fn document(&self, name: &str) -> io::Result<Vec<u8>> {
        self.read(name, 0, DOCUMENT_BYTES_MAX)
    }

    fn read(&self, name: &str, offset: u64, bytes_max: u64) -> io::Result<Vec<u8>> {
        let range = self.member(name)?;
        let start = range.start + offset;
        let mut bytes = vec![0; range.end.saturating_sub(start).min(bytes_max) as usize];
        self.file.read_exact_at(&mut bytes, start)?;
        Ok(bytes)
    }

    fn member(&self, name: &str) -> io::Result<&Range<u64>> {
        let found = self.members.get(name);
        found.ok_or_else(|| invalid(&format!("it has no {name:?}")))
    }
}

fn members(file: &File) -> io::Result<BTreeMap<String, Range<u64>>> {
    let (mut archive, mut members) = (tar::Archive::new(file), BTreeMap::new());
    for entry in archive.entries_with_seek()? {
        let entry = entry?;
        if entry.header().entry_type().is_file() {
            let name = entry
                .path()?
                .to_string_lossy()
                .trim_start_matches("./")
                .to_owned();
            let start = entry.raw_file_position();
            members.insert(name, start..start.saturating_add(entry.size()));
        }
    }
    Ok(members)
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
