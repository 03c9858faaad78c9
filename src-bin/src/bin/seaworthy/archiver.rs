//! Streams a directory of a project as a tar archive, with its owners, modes and symbolic links.
#![expect(
    clippy::disallowed_types,
    reason = "the CLI reads the files of a project on a thread of its own"
)]

use cli::context::InputStream;
use std::fs::{self, File};
use std::io::{self, BufWriter, PipeReader, PipeWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

const BUFFER_BYTES: usize = 64 << 10;

/// The archive of the writer thread. Its error takes the place of the end of the stream.
struct Archive {
    pipe: PipeReader,
    writer: Option<JoinHandle<io::Result<()>>>,
}

pub(crate) fn stream(dir: &str) -> io::Result<InputStream> {
    let dir = PathBuf::from(dir);
    from_thread(move |output| write_archive(&dir, output))
}

/// Streams what `write` produces on a thread of its own.
pub(crate) fn from_thread(
    write: impl FnOnce(BufWriter<PipeWriter>) -> io::Result<()> + Send + 'static,
) -> io::Result<InputStream> {
    let (pipe, output) = io::pipe()?;
    let write = move || write(BufWriter::with_capacity(BUFFER_BYTES, output));

    let writer = Some(std::thread::Builder::new().spawn(write)?);
    Ok(Box::new(Archive { pipe, writer }))
}

impl Read for Archive {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // Each read becomes a request, so it fills the buffer.
        let length = buffer.len() as u64;
        let count = io::copy(&mut (&self.pipe).take(length), &mut &mut *buffer)? as usize;
        if count == 0
            && let Some(writer) = self.writer.take()
        {
            writer.join().expect("a panic ends the process")?;
        }
        Ok(count)
    }
}

fn write_archive(dir: &Path, output: impl Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(output);
    let mut open = vec![PathBuf::from(".")];
    while let Some(name) = open.pop() {
        let path = dir.join(&name);
        let children = append(&mut archive, &path, &name)
            .map_err(|error| io::Error::other(format!("{}: {error}", name.display())))?;
        open.extend(children);
    }
    archive.into_inner()?.flush()
}

/// Returns the entries of a directory, last first. Sockets, pipes and devices hold no data.
fn append(
    archive: &mut tar::Builder<impl Write>,
    path: &Path,
    name: &Path,
) -> io::Result<Vec<PathBuf>> {
    let metadata = fs::symlink_metadata(path)?;
    let mut header = tar::Header::new_gnu();
    header.set_metadata(&metadata);

    let mut children = Vec::new();
    if metadata.is_dir() {
        archive.append_data(&mut header, name, io::empty())?;
        for entry in fs::read_dir(path)? {
            children.push(name.join(entry?.file_name()));
        }
        children.sort_unstable_by(|a, b| b.cmp(a));
    } else if metadata.is_symlink() {
        archive.append_link(&mut header, name, fs::read_link(path)?)?;
    } else if metadata.is_file() {
        let mut contents = File::open(path)?.take(metadata.len());
        archive.append_data(&mut header, name, &mut contents)?;

        // The copy of a database that is running would be corrupt.
        let after = contents.get_ref().metadata()?;
        if contents.limit() > 0 || after.modified()? != metadata.modified()? {
            return Err(io::Error::other("it has changed while it was read"));
        }
    }
    Ok(children)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_has_all_entries_or_ends_with_an_error() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("a")).unwrap();
        fs::write(dir.path().join("a/file"), vec![1; 1 << 20]).unwrap();
        std::os::unix::fs::symlink("/missing", dir.path().join("link")).unwrap();

        let mut archive = tar::Archive::new(stream(dir.path().to_str().unwrap()).unwrap());
        let entries = archive.entries().unwrap().map(Result::unwrap);
        let found =
            entries.map(|entry| format!("{} {}", entry.path().unwrap().display(), entry.size()));
        assert_eq!(
            Vec::from_iter(found),
            [". 0", "a 0", "a/file 1048576", "link 0"]
        );

        let mut missing = stream("/no/such/directory").unwrap();
        assert!(missing.read_to_end(&mut Vec::new()).is_err());
    }
}
