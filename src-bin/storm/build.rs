//! Derives the first seed of sweeps from the sources that decide what a run does. So each change
//! gets new seeds, and the same sources get the same ones on every machine.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_macros,
    reason = "build scripts read files and write to standard output"
)]

use std::io;
use std::path::Path;
use xxhash_rust::xxh3::Xxh3;

/// The workspace, from the folder of this package.
const ROOT: &str = "../..";
const SOURCES: [&str; 4] = ["node", "sim", "workloads", "scenarios"];
/// The ends of the names of files and folders that change no run.
const SKIPPED: [&str; 7] = [
    "~", "target", "tests", "tests.rs", "benches", "assets", ".golden",
];
/// First seeds are this far apart, so that two sweeps share no run. There are as many of them.
const SPACING: u64 = 1_000_000;

fn main() -> io::Result<()> {
    let mut hasher = Xxh3::new();
    for folder in SOURCES {
        let folder = Path::new(ROOT).join(folder);
        println!("cargo::rerun-if-changed={}", folder.display());
        hash_folder(&folder, &mut hasher)?;
    }
    let first_seed = (1 + hasher.digest() % SPACING) * SPACING;
    println!("cargo::rustc-env=STORM_FIRST_SEED={first_seed}");
    Ok(())
}

/// Hashes the names and contents of all files, except tests and what editors and builds leave.
fn hash_folder(folder: &Path, hasher: &mut Xxh3) -> io::Result<()> {
    let mut entries = folder.read_dir()?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let (name, path) = (entry.file_name(), entry.path());
        let name = name.to_string_lossy();
        if name.starts_with(['.', '#']) || SKIPPED.iter().any(|end| name.ends_with(end)) {
            continue;
        }
        if path.is_dir() {
            hash_folder(&path, hasher)?;
        } else {
            hasher.update(path.as_os_str().as_encoded_bytes());
            hasher.update(&std::fs::read(&path)?);
        }
    }
    Ok(())
}
