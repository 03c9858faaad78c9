//! Copies the files of managers, as somebody does who restores by hand.
#![expect(clippy::disallowed_methods, reason = "the disks are simulated")]

use std::path::Path;

/// The path of a file on its disk, and its contents.
pub(super) type File = (String, Vec<u8>);

/// The files on the disk of `name` whose paths contain `part`.
pub(super) fn read(name: &str, part: &str) -> Vec<File> {
    let disk = simdisk::disk(name);
    let paths = disk.list_files().into_iter().map(|(path, _)| path);
    let paths = paths.filter(|path| path.contains(part));
    let files = paths.filter_map(|path| Some((path.clone(), disk.read_file(&path)?)));
    files.collect()
}

pub(super) fn write(name: &str, files: &[File]) {
    for (path, bytes) in files {
        let path = format!("/simdisk/{name}/{}", path.trim_start_matches('/'));
        let dir = Path::new(&path).parent().expect("a file is in a directory");
        let written = std::fs::create_dir_all(dir).and_then(|()| std::fs::write(&path, bytes));
        written.expect("the disk has power and space");
    }
}
