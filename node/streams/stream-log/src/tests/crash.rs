//! Power cuts: whatever was not synced has any contents and any length, and files that were created
//! or removed exist or not.

use super::*;

/// What the owner saved at its last sync, and the files then.
#[derive(Clone)]
struct Saved {
    range: Range<i64>,
    files: Image,
}

/// A log with all its batches, and what was saved last.
struct TestLog {
    log: StreamLog,
    batches: Vec<(i64, Vec<u8>)>,
    saved: Saved,
}

impl TestLog {
    fn new(path: &Path) -> TestLog {
        restore(path, &Image::new());
        let log = StreamLog::open(path, SMALL, 0..0).unwrap();
        let saved = Saved {
            range: 0..0,
            files: image(path),
        };
        TestLog {
            log,
            batches: Vec::new(),
            saved,
        }
    }

    fn step(&mut self, path: &Path, chance: &mut TestRng) {
        match chance.below(12) {
            0 => {
                self.log.sync().unwrap();
                self.save(path);
            }
            1 => {
                let kept = chance.below(12_000);
                let retention = Retention {
                    bytes: Some(kept),
                    age_ms: None,
                };
                let start = self.log.retained_from(retention, 0);
                self.log.advance_start(start).unwrap();
                self.log.sync().unwrap();
                self.save(path);
                self.log.remove_old_segments().unwrap();
            }
            _ => {
                let (end, count) = (self.log.end(), 1 + chance.below(4) as i64);
                let batch = batch(end, count, chance.below(900) as usize, 1000 + end);
                self.log.append(&batch).unwrap();
                self.batches.push((end, batch));
            }
        }
    }

    fn save(&mut self, path: &Path) {
        self.saved = Saved {
            range: self.log.start()..self.log.end(),
            files: image(path),
        };
    }

    /// Opens `files` as after a crash, appends the lost batches again, and compares everything.
    fn check(&self, path: &Path, files: &Image) {
        restore(path, files);
        let range = self.saved.range.clone();
        let mut log = StreamLog::open(path, SMALL, range.clone()).unwrap();
        assert_eq!(log.start()..log.end(), range);
        let lost = self
            .batches
            .iter()
            .filter(|(offset, _)| *offset >= range.end);
        for (_, batch) in lost {
            log.append(batch).unwrap();
        }
        let from = self
            .batches
            .iter()
            .rposition(|(offset, _)| *offset <= range.start);
        let kept = self.batches.iter().skip(from.unwrap_or(0));
        let expected: Vec<u8> = kept.flat_map(|(_, batch)| batch.clone()).collect();
        assert_eq!(read_all(&mut log, range.start, 2_000), expected);
        log.sync().unwrap();
        let end = log.end();
        drop(log);
        let mut again = StreamLog::open(path, SMALL, range.start..end).unwrap();
        assert_eq!(read_all(&mut again, range.start, 9_000), expected);
    }
}

/// The file after a power cut: each sector has its old or its new contents, or zeros if it is new,
/// and the length is anything in between.
fn torn(old: &[u8], new: &[u8], chance: &mut TestRng) -> Vec<u8> {
    let mut mixed = new.to_vec();
    for (at, sector) in mixed.chunks_mut(512).enumerate() {
        if chance.below(2) == 0 {
            let kept = &old[old.len().min(at * 512)..old.len().min((at + 1) * 512)];
            sector.fill(0);
            sector[..kept.len().min(512)].copy_from_slice(kept);
        }
    }
    let shortest = old.len().min(new.len());
    mixed.truncate(shortest + chance.below((new.len() - shortest) as u64 + 1) as usize);
    mixed
}

#[test]
fn a_power_cut_loses_nothing_that_was_synced() {
    let dir = tempfile::tempdir().unwrap();
    let (path, cut) = (dir.path().join("life"), dir.path().join("cut"));
    for seed in 0..25 {
        let mut chance = TestRng(seed);
        let mut test_log = TestLog::new(&path);
        for _ in 0..10 + chance.below(60) {
            test_log.step(&path, &mut chance);
        }
        let (old, new) = (&test_log.saved.files, image(&path));
        for _ in 0..4 {
            let mut files = Image::new();
            for (name, now) in &new {
                let before = old.get(name);
                if before == Some(now) {
                    files.insert(name.clone(), now.clone());
                } else if let Some(before) = before {
                    files.insert(name.clone(), torn(before, now, &mut chance));
                } else if chance.below(3) > 0 {
                    files.insert(name.clone(), torn(&[], now, &mut chance));
                }
            }
            for (name, before) in old.iter().filter(|(name, _)| !new.contains_key(*name)) {
                if chance.below(2) == 0 {
                    files.insert(name.clone(), before.clone());
                }
            }
            test_log.check(&cut, &files);
        }
    }
}

#[test]
fn a_crash_between_sync_and_save_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (path, cut) = (dir.path().join("life"), dir.path().join("cut"));
    for seed in 100..125 {
        let mut chance = TestRng(seed);
        let mut test_log = TestLog::new(&path);
        for _ in 0..10 + chance.below(60) {
            test_log.step(&path, &mut chance);
        }
        let old = image(&path);
        test_log.log.sync().unwrap();
        let new = image(&path);
        test_log.check(&cut, &new);
        // The batches are durable, but only some of the new indexes.
        let mut files = old.clone();
        for (name, now) in &new {
            if !name.ends_with(INDEX_SUFFIX) || chance.below(2) == 0 {
                files.insert(name.clone(), now.clone());
            }
        }
        test_log.check(&cut, &files);
    }
}
