//! Targets whose input comes from a registry, or from somebody who imports a volume.

use oci::image::Document;
use std::fs;
use std::io;
use std::path::Path;

const TAR_BLOCK_BYTES: usize = 512;
/// What a layer may unpack to, bytes.
const LAYER_BYTES_MAX: u64 = 1 << 20;

/// The input is read as an index, a manifest, and a configuration.
pub fn manifests(input: &[u8]) -> bool {
    drop(oci::image_config::volumes(input));
    drop(oci::image_config::tcp_ports(input));
    drop(oci::image_config::health(input));
    let is_config = oci::image::manifest_of(input).is_ok();

    let descriptors = match Document::parse(input, "app", "linux/amd64", None) {
        Ok(Document::Manifest(manifest)) => manifest.layers,
        Ok(Document::Choice(descriptor)) => vec![descriptor],
        Err(_) => return is_config,
    };
    // Digests become the names of files.
    for digest in descriptors.iter().filter_map(|it| it.digest().ok()) {
        assert!(digest.hex().bytes().all(|byte| byte.is_ascii_hexdigit()));
    }
    true
}

/// Each part is a layer, plain or compressed. They are unpacked on top of each other.
pub fn layers(input: &[u8]) -> bool {
    unpack_confined(|home, root| {
        let file = home.join("layer");
        crate::parts(input).into_iter().try_for_each(|layer| {
            fs::write(&file, repaired_tar(layer))?;
            let unpacked = worker::container::unpack_layer(&file, root, LAYER_BYTES_MAX);
            fs::remove_file(&file).and(unpacked)
        })
    })
}

/// An archive for `volume import`.
pub fn volume_archives(input: &[u8]) -> bool {
    unpack_confined(|_, root| worker::unpack_volume(&repaired_tar(input), root))
}

/// Calls `unpack` with a directory, and an empty one inside it. Only the latter may change.
fn unpack_confined(unpack: impl FnOnce(&Path, &Path) -> io::Result<()>) -> bool {
    let home = tempfile::tempdir().expect("a temporary directory");
    let root = home.path().join("root");
    let outside = home.path().join("outside");
    fs::create_dir(&root).expect("a directory");
    fs::write(&outside, "unchanged").expect("a file");
    let describe = || {
        let metadata = fs::symlink_metadata(&outside).expect("the file outside is kept");
        let links = std::os::unix::fs::MetadataExt::nlink(&metadata);
        let names = fs::read_dir(home.path()).expect("the directory").count();
        (
            fs::read(&outside).ok(),
            metadata.permissions(),
            links,
            names,
        )
    };

    let before = describe();
    let is_accepted = unpack(home.path(), &root).is_ok();
    assert_eq!(describe(), before);

    worker::tree::remove(&root).expect("whatever was unpacked can be removed");
    is_accepted
}

/// Corrects the checksum of each block that looks like a header.
fn repaired_tar(input: &[u8]) -> Vec<u8> {
    let mut archive = input.to_vec();
    let blocks = archive.as_chunks_mut::<TAR_BLOCK_BYTES>().0.iter_mut();
    for header in blocks.filter(|block| block[257..].starts_with(b"ustar")) {
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    }
    archive
}
