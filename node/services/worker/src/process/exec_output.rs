//! One output stream of an exec session.
//!
//! It is a pipe, which the program opens through `/proc`. The worker reads it only for a request,
//! and keeps that page until the client asks for what follows it.

use super::exec_input::{large_pipe, path_of};
use base::error::{Code, Error};
use rustix::fs::{OFlags, fcntl_setfl};
use std::io::{self, PipeReader, Read};
use std::path::PathBuf;

/// Maximum part of each stream in one response.
pub(crate) const PAGE_BYTES_MAX: usize = 256 << 10;

pub(super) struct Output {
    /// It never blocks.
    reader: PipeReader,
    /// What was read, but not acknowledged yet.
    page: Vec<u8>,
    /// The position of `page` in the stream.
    offset: u64,
}

impl Output {
    pub(super) fn new() -> io::Result<Self> {
        let (reader, _) = large_pipe()?;
        fcntl_setfl(&reader, OFlags::NONBLOCK)?;
        Ok(Output {
            reader,
            page: Vec::new(),
            offset: 0,
        })
    }

    /// Opening this path for writing creates the other end of the pipe.
    pub(super) fn path(&self) -> PathBuf {
        path_of(&self.reader)
    }

    pub(super) fn page(&self) -> &[u8] {
        &self.page
    }

    /// Makes the page begin at `offset`, and fills it. Returns whether the pipe is empty now.
    pub(super) fn advance(&mut self, offset: u64) -> Result<bool, Error> {
        let end = self.offset + self.page.len() as u64;
        if !(self.offset..=end).contains(&offset) {
            let message = format!("the output continues at offset {end}, not {offset}");
            return Err(Error::new(Code::Conflict, message));
        }
        self.page = self.page.split_off((offset - self.offset) as usize);
        self.offset = offset;

        let room = PAGE_BYTES_MAX - self.page.len();
        match (&self.reader).take(room as u64).read_to_end(&mut self.page) {
            Ok(length) => Ok(length < room),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
            Err(error) => Err(Error::new(
                Code::Conflict,
                format!("cannot read the output: {error}"),
            )),
        }
    }
}
