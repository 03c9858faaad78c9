//! Files with holes, in GNU's sparse format 1.0, which bsdtar, Go and Python read too.
//!
//! The contents of such an entry begin with a map: the number of extents, then the offset and the
//! length of each, all as decimal lines, padded to a block. The bytes of the extents follow.

use super::pax::{self, Records};
use crate::container::tree::invalid;
use crate::tree;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;

/// The record with the real path. A program that ignores it gets [`PLACEHOLDER_DIR`] instead, so
/// that nobody takes the encoded contents for the file.
pub(super) const PATH: &str = "GNU.sparse.name";
pub(super) const PLACEHOLDER_DIR: &str = "./GNUSparseFile.0";
const LENGTH: &str = "GNU.sparse.realsize";
const VERSION: [(&str, &[u8]); 2] = [("GNU.sparse.major", b"1"), ("GNU.sparse.minor", b"0")];
/// Both sides hold the map in memory.
const EXTENTS_MAX: usize = 1 << 22;
/// In a file with very many extents, holes up to this length are stored as zeros. Databases with
/// page compression have one in each page.
const SMALL_HOLE_BYTES: u64 = 64 << 10;

/// The parts of a file that an archive holds, in ascending order. None is empty.
pub(super) type Extents = VecDeque<Range<u64>>;

pub(super) fn stored_bytes(extents: &Extents) -> u64 {
    extents.iter().map(|extent| extent.end - extent.start).sum()
}

/// Takes up to `bytes_max` from the first extent.
pub(super) fn take_front(extents: &mut Extents, bytes_max: usize) -> Option<Range<u64>> {
    let first = extents.front_mut()?;
    let taken = first.start..first.start + (first.end - first.start).min(bytes_max as u64);
    first.start = taken.end;
    extents.pop_front_if(|first| first.is_empty());
    Some(taken)
}

pub(super) fn extents_of(file: &File, length: u64) -> io::Result<Extents> {
    let mut extents = Extents::new();
    for extent in tree::extents(file, length) {
        let (extent, is_long) = (extent?, extents.len() >= EXTENTS_MAX / 4);
        match extents.back_mut() {
            Some(last) if is_long && extent.start - last.end <= SMALL_HOLE_BYTES => {
                last.end = extent.end;
            }
            _ => extents.push_back(extent),
        }
        if extents.len() == EXTENTS_MAX {
            return Err(io::Error::other(format!(
                "an archive cannot hold a file with {EXTENTS_MAX} holes: rewrite it with `cp --sparse=never`"
            )));
        }
    }
    Ok(extents)
}

/// Marks an entry as sparse, and returns its map.
pub(super) fn encode(extents: &Extents, length: u64, records: &mut Records) -> Vec<u8> {
    for (key, value) in VERSION {
        records.set(key, value);
    }
    records.set(LENGTH, length.to_string());
    let mut map = format!("{}\n", extents.len() + 1).into_bytes();
    // GNU tar takes the length of the file from the last extent.
    for Range { start, end } in extents.iter().chain([&(length..length)]) {
        map.extend(format!("{start}\n{}\n", end - start).bytes());
    }
    map.resize(map.len() + pax::padding(map.len() as u64), 0);
    map
}

/// The real length of a sparse file; `None` for other entries.
pub(super) fn length(header: &tar::Header, records: &Records) -> io::Result<Option<u64>> {
    if !header.entry_type().is_gnu_sparse() && !records.has_prefix("GNU.sparse.") {
        return Ok(None);
    }
    let is_known = VERSION
        .iter()
        .all(|(key, value)| records.get(key) == Some(value));
    let length = records.number(LENGTH)?.filter(|_| is_known);
    length.map(Some).ok_or_else(|| {
        invalid("this format of sparse files is not supported: use `tar --sparse --format=posix`")
    })
}

/// Parses a map block by block.
#[derive(Default)]
pub(super) struct MapReader {
    /// The digits of the current line.
    number: u64,
    extents_left: Option<u64>,
    /// The offset of the extent whose length comes next.
    start: Option<u64>,
    extents: Extents,
}

impl MapReader {
    /// Returns the extents after the last block. `length` is that of the file.
    pub(super) fn add(&mut self, block: &[u8], length: u64) -> io::Result<Option<Extents>> {
        for byte in block {
            self.add_byte(*byte, length).ok_or_else(corrupt_map)?;
            if self.extents_left == Some(0) {
                return Ok(Some(std::mem::take(&mut self.extents)));
            }
        }
        Ok(None)
    }

    fn add_byte(&mut self, byte: u8, length: u64) -> Option<()> {
        if byte != b'\n' {
            let digit = char::from(byte).to_digit(10)?;
            self.number = self.number.checked_mul(10)?.checked_add(digit.into())?;
            return Some(());
        }
        let number = std::mem::take(&mut self.number);
        match (self.extents_left, self.start.take()) {
            (None, _) if number > EXTENTS_MAX as u64 => return None,
            (None, _) => self.extents_left = Some(number),
            (_, None) if self.extents.back().is_some_and(|last| number < last.end) => return None,
            (_, None) => self.start = Some(number),
            (Some(left), Some(start)) => {
                let end = start.checked_add(number).filter(|end| *end <= length)?;
                self.extents.extend((start < end).then_some(start..end));
                self.extents_left = Some(left - 1);
            }
        }
        Some(())
    }
}

pub(super) fn corrupt_map() -> io::Error {
    invalid("the map of a sparse file is corrupt")
}
