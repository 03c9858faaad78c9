//! The standard input of a program that an operator runs in a task.
//!
//! It is a pipe, so nothing of it is stored, and a program that reads slowly makes its client wait.
//! A shell opens the pipe through `/proc` and then becomes the program. With a named pipe instead,
//! a program that opens `/dev/stdin` after the end of the input would wait forever.

use api_types::exec::{ExecInputWritten, INPUT_BYTES_MAX, TerminalSize};
use base::error::{Code, Error};
use rt::processes::Command;
use rustix::fs::{OFlags, fcntl_setfl};
use std::collections::BTreeMap;
use std::io::{self, PipeReader, PipeWriter, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;

pub(crate) struct Input {
    /// Keeps the data until the program has opened the pipe.
    reader: PipeReader,
    /// None after the end of the input. It never blocks.
    writer: Option<PipeWriter>,
    /// Bytes written.
    offset: u64,
}

impl Input {
    pub(crate) fn new() -> io::Result<Self> {
        let (reader, writer) = large_pipe()?;
        fcntl_setfl(&writer, OFlags::NONBLOCK)?;
        Ok(Input {
            reader,
            writer: Some(writer),
            offset: 0,
        })
    }

    /// Makes `command` read this input, which must exist until the command has ended.
    pub(crate) fn connect(&self, command: &mut Command) {
        let pipe = path_of(&self.reader).display().to_string();
        let shell = ["/bin/sh", "-c", r#"exec /usr/bin/env -- "$@" <"$0""#, &pipe];
        let odd = odd_variables(&command.env);
        let front = Vec::from_iter(shell.map(str::to_owned).into_iter().chain(odd));
        command.argv.splice(..0, front);
    }

    /// Writes what is new of `data`, which begins at `offset`, as far as the pipe has room. With
    /// `close`, the input ends when all of it is written.
    pub(crate) fn write(
        &mut self,
        offset: u64,
        data: &[u8],
        close: bool,
    ) -> Result<ExecInputWritten, Error> {
        let Some(known) = self.offset.checked_sub(offset) else {
            let message = format!(
                "the input continues at offset {}, not {offset}",
                self.offset
            );
            return Err(Error::new(Code::Conflict, message));
        };
        if let (Some(writer), Some(new)) = (&mut self.writer, data.get(known as usize..)) {
            let written = match writer.write(new) {
                Ok(written) => written,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                Err(error) => {
                    return Err(Error::new(
                        Code::Conflict,
                        format!("cannot pass the input on: {error}"),
                    ));
                }
            };
            self.offset += written as u64;
            if close && written == new.len() {
                self.writer = None;
            }
        }
        Ok(ExecInputWritten {
            offset: self.offset,
            closed: self.writer.is_none(),
        })
    }
}

/// Sends the sizes of a terminal to its shim: rows and columns, each as two bytes, big-endian.
pub(crate) struct Resizes {
    reader: PipeReader,
    writer: PipeWriter,
}

impl Resizes {
    pub(crate) fn new() -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        fcntl_setfl(&writer, OFlags::NONBLOCK)?;
        Ok(Resizes { reader, writer })
    }

    pub(crate) fn path(&self) -> PathBuf {
        path_of(&self.reader)
    }

    /// A shim that has stopped reading misses the size. So short a write is never split.
    pub(crate) fn send(&mut self, size: TerminalSize) {
        let record = [size.rows.to_be_bytes(), size.columns.to_be_bytes()];
        drop(self.writer.write(record.as_flattened()));
    }
}

/// A pipe that holds the data of a whole request, if the kernel's limits allow that.
pub(super) fn large_pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    rustix::pipe::fcntl_setpipe_size(&writer, INPUT_BYTES_MAX).ok();
    Ok((reader, writer))
}

/// The path by which another process opens a pipe of this one.
#[expect(
    clippy::disallowed_methods,
    reason = "simulated workers run no such programs"
)]
pub(super) fn path_of(pipe: &PipeReader) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), pipe.as_raw_fd()).into()
}

/// The arguments with which `env` restores the variables that a shell drops, such as
/// `discovery.type`.
pub(crate) fn odd_variables(env: &BTreeMap<String, String>) -> Vec<String> {
    let is_plain = |name: &str| {
        !name.starts_with(|first: char| first.is_ascii_digit())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let odd = env.iter().filter(|(name, _)| !is_plain(name));
    odd.map(|(name, value)| format!("{name}={value}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    #[test]
    fn repeated_data_arrives_once() {
        let mut input = Input::new().unwrap();
        for (offset, data, next) in [(0, "abc", 3), (0, "abc", 3), (2, "cde", 5), (0, "a", 5)] {
            let written = input.write(offset, data.as_bytes(), false).unwrap();
            assert_eq!((written.offset, written.closed), (next, false));
        }
        assert!(input.write(6, b"a gap", false).is_err());
        assert!(input.write(5, b"f", true).unwrap().closed);
        assert_eq!(input.write(6, b"too late", false).unwrap().offset, 6);
        let mut read = [0; 16];
        let length = input.reader.read(&mut read).unwrap();
        assert_eq!(&read[..length], b"abcdef");
    }

    #[test]
    fn a_full_pipe_neither_blocks_nor_ends_the_input() {
        let (mut input, data) = (Input::new().unwrap(), vec![0; 4 << 20]);
        let first = input.write(0, &data, true).unwrap();
        assert!(first.offset < data.len() as u64 && !first.closed);
        assert_eq!(input.write(0, &data, true).unwrap(), first);
    }
}
