//! Finds the commit from which the simulator was built.
//!
//! The build script of `storm` records the [`hash`] of its sources, which needs no git. Later,
//! [`commit`] compares it with a checkout. So it does not matter where the binary was built, or
//! whether its sources were committed before or after the build.
#![expect(
    clippy::disallowed_methods,
    reason = "reads the checkout and runs git, outside of any simulated run"
)]

use std::hash::{Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fmt, fs, io};

/// The files and directories that can affect the result of a run, relative to the workspace.
pub const PATHS: [&str; 10] = [
    ".cargo",
    "Cargo.lock",
    "Cargo.toml",
    "docs/operate/handbook/alerts.md", // The web UI includes it.
    "node",
    "rust-toolchain.toml",
    "scenarios",
    "sim",
    "src-bin/storm",
    "workloads",
];

/// Why no commit describes the binary.
#[derive(Debug)]
pub enum Error {
    /// Git is missing, or found no commit. Has git's message.
    NoCheckout(String),
    /// Has the changed files, as `git status` lists them.
    Uncommitted(String),
    /// The sources of the binary differ from those of the checked-out commit.
    OtherSources {
        commit: String,
    },
    Unreadable(io::Error),
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::NoCheckout(message) => {
                write!(out, "run it in a git checkout of Seaworthy: {message}")
            }
            Error::Uncommitted(files) => write!(
                out,
                "these changes could affect the result; commit or stash them first:\n{files}"
            ),
            Error::OtherSources { commit } => write!(
                out,
                "this binary was not built from the checked-out commit {commit}; \
                 use `cargo run -p storm --`, which rebuilds it"
            ),
            Error::Unreadable(error) => write!(out, "cannot read the sources: {error}"),
        }
    }
}

impl std::error::Error for Error {}

/// The commit that is checked out in `dir`, if its sources are unchanged and have `built_hash`.
pub fn commit(dir: &Path, built_hash: &str) -> Result<String, Error> {
    let root = PathBuf::from(git(dir, &["rev-parse", "--show-toplevel"])?);
    let commit = git(&root, &["rev-parse", "--short=12", "HEAD"])?;

    // An untracked file counts: a committed one may refer to it.
    let status = ["status", "--porcelain", "--untracked-files=normal", "--"];
    let changed = git(&root, &[&status[..], &PATHS].concat())?;
    if !changed.is_empty() {
        return Err(Error::Uncommitted(changed));
    }

    if hash(&root).map_err(Error::Unreadable)? != built_hash {
        return Err(Error::OtherSources { commit });
    }
    Ok(commit)
}

/// A hash of the names and contents of all files in [`PATHS`], in the workspace `root`.
#[expect(
    clippy::disallowed_types,
    reason = "a hash is compared only with one from the same build, and so the same Rust release"
)]
pub fn hash(root: &Path) -> io::Result<String> {
    let mut hasher = std::hash::DefaultHasher::new();
    for path in PATHS {
        hash_path(root, Path::new(path), &mut hasher)?;
    }
    Ok(format!("{:016x}", hasher.finish()))
}

fn hash_path(root: &Path, path: &Path, hasher: &mut impl Hasher) -> io::Result<()> {
    let full_path = root.join(path);
    if full_path.is_dir() {
        let names = fs::read_dir(full_path)?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.sort();
        for name in names {
            hash_path(root, &path.join(name), hasher)?;
        }
    } else if full_path.is_file() {
        // Anything else, such as the dangling symlink that an editor uses as a lock, is no source.
        path.hash(hasher);
        fs::read(full_path)?.hash(hasher);
    }
    Ok(())
}

/// Runs git in `dir`, and returns its output.
fn git(dir: &Path, args: &[&str]) -> Result<String, Error> {
    let output = Command::new("git").args(args).current_dir(dir).output();
    let output = output.map_err(|error| Error::NoCheckout(format!("cannot run git: {error}")))?;

    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    if !output.status.success() {
        return Err(Error::NoCheckout(text(&output.stderr)));
    }
    Ok(text(&output.stdout))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    fn write(root: &Path, path: &str, text: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Sources without a repository, as in an archive.
    fn export() -> TempDir {
        let dir = TempDir::new().unwrap();
        write(dir.path(), "node/wal/lib.rs", "old");
        write(dir.path(), "docs/page.txt", "old");
        dir
    }

    fn checkout() -> TempDir {
        let dir = export();
        git(dir.path(), &["init"]).unwrap();
        commit_all(dir.path());
        dir
    }

    fn commit_all(root: &Path) {
        git(root, &["add", "."]).unwrap();
        let commit =
            "-c user.name=a -c user.email=a@example.org -c commit.gpgsign=false commit -ma";
        git(root, &commit.split(' ').collect::<Vec<_>>()).unwrap();
    }

    fn is_head(root: &Path, commit: &str) -> bool {
        commit.len() == 12
            && git(root, &["rev-parse", "HEAD"])
                .unwrap()
                .starts_with(commit)
    }

    #[test]
    fn all_paths_exist_in_this_workspace() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for path in PATHS {
            assert!(root.join(path).exists(), "{path}");
        }
    }

    #[test]
    fn binary_built_without_git_gets_the_commit_of_an_equal_checkout() {
        let built = hash(export().path()).unwrap();
        let checkout = checkout();

        let found = commit(&checkout.path().join("docs"), &built).unwrap();
        assert!(is_head(checkout.path(), &found), "{found}");
    }

    #[test]
    fn sources_without_a_commit_are_refused() {
        let export = export();
        let built = hash(export.path()).unwrap();
        let found = commit(export.path(), &built);
        assert!(matches!(found, Err(Error::NoCheckout(_))), "{found:?}");

        git(export.path(), &["init"]).unwrap();
        let found = commit(export.path(), &built);
        assert!(matches!(found, Err(Error::NoCheckout(_))), "{found:?}");
    }

    #[test]
    fn changed_or_untracked_source_is_refused_until_it_is_committed() {
        for path in ["node/wal/lib.rs", "node/wal/new.rs"] {
            let checkout = checkout();
            let root = checkout.path();
            write(root, path, "new");
            let built = hash(root).unwrap();

            let found = commit(root, &built);
            let is_named = matches!(&found, Err(Error::Uncommitted(files)) if files.contains(path));
            assert!(is_named, "{found:?}");

            commit_all(root);
            assert!(is_head(root, &commit(root, &built).unwrap()));
        }
    }

    #[test]
    fn binary_of_another_commit_is_refused() {
        let checkout = checkout();
        let root = checkout.path();
        let built = hash(root).unwrap();
        write(root, "node/wal/lib.rs", "new");
        commit_all(root);

        let found = commit(root, &built);
        assert!(
            matches!(found, Err(Error::OtherSources { .. })),
            "{found:?}"
        );
    }

    #[test]
    fn changed_documents_need_neither_a_commit_nor_a_build() {
        let checkout = checkout();
        let root = checkout.path();
        let built = hash(root).unwrap();
        write(root, "docs/page.txt", "new");

        assert!(is_head(root, &commit(root, &built).unwrap()));
    }
}
