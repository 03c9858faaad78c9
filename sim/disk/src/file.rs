//! The contents of one file: as programs see them, and as stored durably.
//!
//! Programs see `pages` up to `len`. For each page changed since the last successful sync, `dirty`
//! keeps the durable contents. A failed sync moves pages from `dirty` to `lost_by_sync`: programs
//! still read the new bytes, but no later sync writes them, and the next power loss restores the
//! old ones. Only writing the page again saves it.
//!
//! Invariants: no page is both dirty and doomed; `charged` counts allocated pages, written or
//! reserved. Not simulated: extents, block sharing, partial metadata. After an unsynced truncate
//! and rewrite, old and new pages may mix, which is harsher than a journalling file system.

use crate::Rng;
use crate::fault::CrashMode;
pub(crate) use crate::page::{PAGE, Page};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Bytes in a sector, which a power loss never splits.
pub(crate) const SECTOR: usize = 512;

/// The contents of a regular file.
#[derive(Debug, Default)]
pub(crate) struct FileData {
    /// The visible contents, by page number. A missing page reads as zeros.
    pub(crate) pages: BTreeMap<u64, Page>,
    /// Durable contents of each page that is not synced (`None`: a hole).
    pub(crate) dirty: BTreeMap<u64, Option<Page>>,
    /// Durable contents of each page that was lost by a failed sync (`None`: a hole).
    pub(crate) lost_by_sync: BTreeMap<u64, Option<Page>>,
    /// Pages that cannot be read until they are written again.
    pub(crate) unreadable: BTreeSet<u64>,
    /// Visible length, bytes.
    pub(crate) len: u64,
    /// Durable length, bytes.
    pub(crate) durable_len: u64,
    /// Pages below this number are allocated even if never written.
    pub(crate) reserved: u64,
    /// Pages that count against the disk's capacity.
    pub(crate) charged: u64,
}

/// What a power loss does to one dirty page.
#[derive(Debug, Clone, Copy)]
enum CrashOutcome {
    /// The new bytes are durable.
    Kept,
    /// The old bytes are restored.
    Lost,
    /// Sector `i` is new if bit `i` is set.
    Torn(u64),
}

impl FileData {
    /// Reads from `offset` into `buf`. Returns the number of bytes read.
    pub(crate) fn read(&self, offset: u64, buf: &mut [u8]) -> usize {
        let n = buf.len().min(self.len.saturating_sub(offset) as usize);
        for (page, within, range) in pieces(offset, n) {
            let out = &mut buf[range];
            match self.pages.get(&page) {
                Some(bytes) => out.copy_from_slice(&bytes[within..within + out.len()]),
                None => out.fill(0),
            }
        }
        n
    }

    /// Whether the `n` bytes from `offset` on contain no unreadable page.
    pub(crate) fn is_readable(&self, offset: u64, n: usize) -> bool {
        let end = self.len.min(offset.saturating_add(n as u64));
        let mut bad = self.unreadable.range(offset / PAGE..);
        bad.next().is_none_or(|page| page * PAGE >= end)
    }

    /// Writes until done or until `room` new pages are used. Returns the number of bytes written.
    pub(crate) fn write(&mut self, offset: u64, data: &[u8], mut room: u64) -> usize {
        let mut done = 0;
        for (page, within, range) in pieces(offset, data.len()) {
            let allocates = page >= self.reserved && !self.pages.contains_key(&page);
            if allocates && room == 0 {
                break;
            }
            room -= u64::from(allocates);
            self.charged += u64::from(allocates);
            self.save_durable(page);
            self.pages
                .entry(page)
                .or_default()
                .put(within, &data[range.clone()]);
            done = range.end;
        }
        if done > 0 {
            self.len = self.len.max(offset + done as u64);
        }
        done
    }

    /// Saves the durable contents of `page` before its first change.
    fn save_durable(&mut self, page: u64) {
        self.unreadable.remove(&page);
        if !self.dirty.contains_key(&page) {
            let durable = self
                .lost_by_sync
                .remove(&page)
                .unwrap_or_else(|| self.pages.get(&page).cloned());
            self.dirty.insert(page, durable);
        }
    }

    /// Sets the length. Growth is sparse.
    pub(crate) fn truncate(&mut self, len: u64) {
        if len < self.len {
            let gone: Vec<u64> = self
                .pages
                .range(len.div_ceil(PAGE)..)
                .map(|(p, _)| *p)
                .collect();
            for page in gone {
                self.save_durable(page);
                self.pages.remove(&page);
            }
            if !len.is_multiple_of(PAGE) && self.pages.contains_key(&(len / PAGE)) {
                self.save_durable(len / PAGE);
            }
            self.reserved = self.reserved.min(len.div_ceil(PAGE));
        }
        self.len = len;
        self.trim();
    }

    /// Allocates every page below `end` (a page number). Returns false if `room` is too small.
    pub(crate) fn reserve(&mut self, end: u64, room: u64) -> bool {
        if end <= self.reserved {
            return true;
        }
        let there = self.pages.range(self.reserved..end).count() as u64;
        let wanted = end - self.reserved - there;
        if wanted > room {
            return false;
        }
        self.reserved = end;
        self.charged += wanted;
        true
    }

    /// Allocates the pages in `range`, and leaves the holes before it. Returns false if `room` is
    /// too small.
    pub(crate) fn reserve_range(&mut self, range: Range<u64>, room: u64) -> bool {
        if range.start <= self.reserved {
            return self.reserve(range.end, room);
        }
        let there = self.pages.range(range.clone()).count() as u64;
        let wanted = range.end - range.start - there;
        if wanted > room {
            return false;
        }
        for page in range {
            self.pages.entry(page).or_default();
        }
        self.charged += wanted;
        true
    }

    /// Frees the whole pages in this range of bytes, and zeroes the rest of it. Like a write, it is
    /// durable only after a sync.
    pub(crate) fn punch_hole(&mut self, bytes: Range<u64>) {
        let first = bytes.start / PAGE;
        for page in first..self.reserved {
            self.pages.entry(page).or_default();
        }
        self.reserved = self.reserved.min(first);
        let touched = self.pages.range(first..bytes.end.div_ceil(PAGE));
        for page in Vec::from_iter(touched.map(|(page, _)| *page)) {
            self.save_durable(page);
            let from = bytes.start.saturating_sub(page * PAGE);
            let to = (bytes.end - page * PAGE).min(PAGE);
            if to - from == PAGE {
                self.pages.remove(&page);
                self.charged -= 1;
            } else if let Some(contents) = self.pages.get_mut(&page) {
                contents[from as usize..to as usize].fill(0);
            }
        }
    }

    /// The first byte from `offset` on that is not in a hole.
    pub(crate) fn next_data(&self, offset: u64) -> Option<u64> {
        let (page, _) = self.pages.range(offset / PAGE..).next()?;
        Some(offset.max(page * PAGE)).filter(|found| *found < self.len)
    }

    /// The first byte from `offset` on that is in a hole. The end of the file counts as one.
    pub(crate) fn next_hole(&self, offset: u64) -> Option<u64> {
        let mut page = offset / PAGE;
        while self.pages.contains_key(&page) {
            page += 1;
        }
        (offset < self.len).then(|| (page * PAGE).clamp(offset, self.len))
    }

    /// A successful sync: the visible contents become durable, except doomed pages.
    pub(crate) fn sync(&mut self) {
        self.dirty.clear();
        self.durable_len = self.len;
    }

    /// A failed sync: at least one dirty page is lost permanently.
    pub(crate) fn sync_failed(&mut self, rng: &mut Rng) {
        let sure = rng.below(self.dirty.len() as u64);
        let all = rng.coin();
        let dirty = std::mem::take(&mut self.dirty);
        for (k, (page, durable)) in dirty.into_iter().enumerate() {
            if all || k as u64 == sure || rng.coin() {
                self.lost_by_sync.insert(page, durable);
            } else {
                self.dirty.insert(page, durable);
            }
        }
    }

    /// Power loss: decides the durable contents, which become the visible ones.
    pub(crate) fn lose_power(&mut self, mode: CrashMode, rng: &mut Rng) {
        for (page, durable) in std::mem::take(&mut self.lost_by_sync) {
            self.put(page, durable);
        }
        let dirty = std::mem::take(&mut self.dirty);
        let shrunk = self.len < self.durable_len;
        let shrink_lost = shrunk && !survives(mode, rng);
        let cut = rng.below(dirty.len() as u64 + 1);
        let any_dirty = !dirty.is_empty();
        let mut kept_end = None;
        for (k, (page, durable)) in dirty.into_iter().enumerate() {
            let beyond = page >= self.len.div_ceil(PAGE);
            let outcome = match crash_outcome(mode, k as u64, cut, rng) {
                _ if shrink_lost && beyond => CrashOutcome::Lost,
                outcome => outcome,
            };
            if !matches!(outcome, CrashOutcome::Lost) {
                kept_end = Some((page + 1) * PAGE);
            }
            self.apply(page, durable, outcome);
        }
        self.len = match kept_end {
            _ if mode == CrashMode::KeepAll => self.len,
            _ if shrunk => {
                if shrink_lost {
                    self.durable_len
                } else {
                    self.len
                }
            }
            // The length becomes durable with the data that extended the file, or together with all
            // data.
            Some(_) if mode == CrashMode::Random && rng.coin() => self.len,
            Some(end) => self.len.min(end.max(self.durable_len)),
            None if !any_dirty && survives(mode, rng) => self.len,
            None => self.durable_len,
        };
        self.durable_len = self.len;
        self.trim();
    }

    /// Applies the fate of one page.
    fn apply(&mut self, page: u64, durable: Option<Page>, outcome: CrashOutcome) {
        match outcome {
            CrashOutcome::Kept => {}
            CrashOutcome::Lost => self.put(page, durable),
            CrashOutcome::Torn(mask) => {
                let mut mixed = durable.unwrap_or_default();
                let new = self.pages.get(&page).cloned().unwrap_or_default();
                for s in (0..PAGE as usize / SECTOR).filter(|s| mask >> s & 1 == 1) {
                    let range = s * SECTOR..(s + 1) * SECTOR;
                    mixed[range.clone()].copy_from_slice(&new[range]);
                }
                self.pages.insert(page, mixed);
            }
        }
    }

    /// Replaces a page; `None` leaves a hole.
    fn put(&mut self, page: u64, bytes: Option<Page>) {
        match bytes {
            Some(bytes) => self.pages.insert(page, bytes),
            None => self.pages.remove(&page),
        };
    }

    /// Removes pages beyond the length and recounts the allocated ones.
    fn trim(&mut self) {
        self.pages.split_off(&self.len.div_ceil(PAGE));
        if let Some(last) = self.pages.get_mut(&(self.len / PAGE)) {
            last[(self.len % PAGE) as usize..].fill(0);
        }
        self.charged = self.reserved + self.pages.range(self.reserved..).count() as u64;
    }

    /// Truncates the visible and the durable contents, as damage.
    pub(crate) fn damage_truncate(&mut self, len: u64) {
        self.truncate(len);
        self.dirty.split_off(&len.div_ceil(PAGE));
        self.lost_by_sync.split_off(&len.div_ceil(PAGE));
        self.durable_len = self.durable_len.min(len);
    }

    /// The pages that are durable and not all zeros.
    pub(crate) fn clean_pages(&self) -> impl Iterator<Item = (u64, &Page)> {
        let settled = |p: &u64| !self.dirty.contains_key(p) && !self.lost_by_sync.contains_key(p);
        let kept = move |(p, bytes): &(&u64, &Page)| settled(p) && !bytes.is_zeros();
        self.pages.iter().filter(kept).map(|(p, bytes)| (*p, bytes))
    }
}

/// Whether an unsynced change that cannot be split survives.
fn survives(mode: CrashMode, rng: &mut Rng) -> bool {
    match mode {
        CrashMode::LoseAll => false,
        CrashMode::KeepAll => true,
        CrashMode::Prefix | CrashMode::Random => rng.coin(),
    }
}

/// What happens to the `k`-th dirty page. With `Prefix`, `cut` is the first page that is not kept
/// whole.
fn crash_outcome(mode: CrashMode, k: u64, cut: u64, rng: &mut Rng) -> CrashOutcome {
    match mode {
        CrashMode::LoseAll => CrashOutcome::Lost,
        CrashMode::KeepAll => CrashOutcome::Kept,
        CrashMode::Prefix if k < cut => CrashOutcome::Kept,
        CrashMode::Prefix if k > cut => CrashOutcome::Lost,
        CrashMode::Prefix => CrashOutcome::Torn((1 << rng.below(9)) - 1),
        CrashMode::Random => match rng.below(3) {
            0 => CrashOutcome::Kept,
            1 => CrashOutcome::Lost,
            _ => CrashOutcome::Torn(rng.next_u64()),
        },
    }
}

/// Splits a byte range at page boundaries: page number, offset within the page, range within the
/// buffer.
fn pieces(offset: u64, n: usize) -> impl Iterator<Item = (u64, usize, Range<usize>)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let here = offset + at as u64;
        let within = (here % PAGE) as usize;
        let size = (PAGE as usize - within).min(n - at);
        let range = at..at + size;
        at += size;
        (size > 0).then_some((here / PAGE, within, range))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(file: &FileData) -> Vec<u8> {
        let mut buf = vec![9; file.len as usize + 3];
        let n = file.read(0, &mut buf);
        buf.truncate(n);
        buf
    }

    #[test]
    fn write_read_truncate_follow_posix() {
        let mut f = FileData::default();
        assert_eq!(f.write(4090, b"0123456789", 10), 10);
        assert_eq!((f.len, f.charged), (4100, 2));
        f.truncate(4092);
        assert_eq!((f.len, f.charged), (4092, 1));
        f.truncate(4100);
        assert_eq!(&content(&f)[4088..], b"\0\x0001\0\0\0\0\0\0\0\0");
    }

    #[test]
    fn a_write_on_a_full_disk_writes_what_fits() {
        let mut f = FileData::default();
        assert_eq!(f.write(0, &[1; 10_000], 2), 8192);
        assert_eq!(f.write(8192, &[1; 10], 0), 0);
        assert_eq!(f.len, 8192);
        assert!(!f.reserve(5, 2));
        assert!(f.reserve(5, 3));
        assert_eq!(f.write(8192, &[1; 10], 0), 10);
        assert_eq!(f.charged, 5);
    }

    #[test]
    fn a_hole_frees_its_pages_and_needs_a_sync() {
        let mut f = FileData::default();
        f.write(0, &[1; 3 * 4096], 9);
        f.sync();
        f.punch_hole(4000..8200);
        assert_eq!(
            content(&f),
            [&[1; 4000][..], &[0; 4200], &[1; 4088]].concat()
        );
        assert_eq!(
            (f.charged, f.next_hole(5), f.next_data(4096)),
            (2, Some(4096), Some(8192))
        );
        f.lose_power(CrashMode::LoseAll, &mut Rng::new(1));
        assert_eq!((f.charged, f.next_hole(5)), (3, Some(3 * 4096)));
    }

    #[test]
    fn synced_bytes_survive_every_mode_and_seed() {
        for seed in 0..200 {
            for mode in CrashMode::ALL {
                let mut f = FileData::default();
                f.write(0, &[1; 6000], 99);
                f.sync();
                f.write(6000, &[2; 9000], 99);
                f.lose_power(mode, &mut Rng::new(seed));
                assert!(content(&f).starts_with(&[1; 6000]), "{mode:?} {seed}");
                assert_eq!(f.durable_len, f.len);
            }
        }
    }

    #[test]
    fn pages_are_torn_only_at_sector_boundaries() {
        let mut torn = 0;
        for seed in 0..200 {
            let mut f = FileData::default();
            f.write(0, &[1; 4096], 99);
            f.sync();
            f.write(0, &[2; 4096], 99);
            f.lose_power(CrashMode::Random, &mut Rng::new(seed));
            let all = content(&f);
            assert!(all.chunks(SECTOR).all(|s| s.iter().all(|b| *b == s[0])));
            torn += u32::from(all.contains(&1) && all.contains(&2));
        }
        assert!(torn > 20, "{torn}");
    }

    #[test]
    fn pages_of_a_failed_sync_are_lost_unless_written_again() {
        let mut f = FileData::default();
        f.write(0, b"old", 9);
        f.sync();
        f.write(0, b"new", 9);
        f.sync_failed(&mut Rng::new(1));
        f.sync();
        assert_eq!(content(&f), b"new");
        f.lose_power(CrashMode::KeepAll, &mut Rng::new(1));
        assert_eq!(content(&f), b"old");

        f.write(0, b"new", 9);
        f.sync_failed(&mut Rng::new(1));
        f.write(0, b"n", 9);
        f.sync();
        f.lose_power(CrashMode::LoseAll, &mut Rng::new(1));
        assert_eq!(content(&f), b"new");
    }

    #[test]
    fn an_unsynced_shrink_is_all_or_nothing() {
        for seed in 0..100 {
            let mut f = FileData::default();
            f.write(0, &[1; 9000], 99);
            f.sync();
            f.truncate(4096);
            f.lose_power(CrashMode::Random, &mut Rng::new(seed));
            assert!(
                content(&f) == [1; 4096] || content(&f) == [1; 9000],
                "{seed}"
            );
        }
    }
}
