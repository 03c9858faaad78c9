//! Corruption: flipped bits, lost writes, lost files. It must be detected and never be mistaken for
//! a torn tail.

use super::*;
use crate::disk::PAGE_BYTES;

fn open_or_corruption(path: &Path) -> Result<Recovered, Corruption> {
    match Wal::open(path, options()) {
        Ok((_, recovered)) => Ok(recovered),
        Err(Error::Corrupt(damaged)) => Err(damaged.damage),
        Err(other) => panic!("{other}"),
    }
}

/// A log of a few synced segments, and its live sectors as (file, sector).
fn synced_log(path: &Path) -> (Image, Vec<(String, usize)>) {
    let (mut wal, _) = history(path, 20, &mut TestRng(5));
    wal.append_and_sync(&[hard_state(1, 9, 9)]).unwrap();
    drop(wal);
    let image = image(path);
    let mut live = Vec::new();
    for (name, bytes) in image.iter().filter(|(name, _)| name.ends_with(".wal")) {
        let number = segment::number(name).unwrap();
        for (at, sector) in bytes.chunks(SECTOR).enumerate() {
            if let sector::Sector::Valid(header, _) = sector::classify(sector)
                && header.segment == number
            {
                live.push((name.clone(), at));
            }
        }
    }
    (image, live)
}

#[test]
fn every_flipped_byte_of_synced_data_is_corruption() {
    let dir = temp_dir();
    let (original, damaged) = (dir.path().join("life"), dir.path().join("hurt"));
    let (good, live) = synced_log(&original);
    assert!(live.len() > 15);
    let mut chance = TestRng(1);
    restore(&damaged, &good);
    for (name, sector) in &live {
        for _ in 0..12 {
            let mut bytes = good[name].clone();
            let at = sector * SECTOR + chance.below(SECTOR as u64) as usize;
            bytes[at] ^= 1 << chance.below(8);
            fs::write(damaged.join(name), &bytes).unwrap();
            let found = open_or_corruption(&damaged).expect_err("a flipped bit was not detected");
            assert_eq!(segment::name(found.segment), *name);
        }
        fs::write(damaged.join(name), &good[name]).unwrap();
    }
    assert_eq!(image(&damaged), good, "a damaged log must not be changed");
}

#[test]
fn flips_anywhere_are_corruption_or_change_nothing() {
    let dir = temp_dir();
    let (original, damaged) = (dir.path().join("life"), dir.path().join("hurt"));
    let (good, _) = synced_log(&original);
    let (_, expected) = open(&original);
    let mut chance = TestRng(2);
    let (mut seen, mut harmless) = (0, 0);
    for _ in 0..400 {
        let names: Vec<&String> = good.keys().collect();
        let name = names[chance.below(names.len() as u64) as usize];
        let mut image = good.clone();
        let bytes = image.get_mut(name).unwrap();
        let at = chance.below(bytes.len() as u64) as usize;
        bytes[at] ^= 1 << chance.below(8);
        restore(&damaged, &image);
        match open_or_corruption(&damaged) {
            Err(_) => seen += 1,
            Ok(recovered) => {
                assert_eq!(recovered.groups, expected.groups, "{name} {at}");
                harmless += 1;
                // Harmless bad sectors stay harmless: opening removes those in the way of later
                // batches.
                let (mut wal, _) = open(&damaged);
                wal.append_and_sync(&[hard_state(0, 10, 10)]).unwrap();
                drop(wal);
                open_or_corruption(&damaged).expect("the log became damaged later");
            }
        }
    }
    assert!(seen > 100 && harmless > 20, "{seen} {harmless}");
}

#[test]
fn a_bad_sector_after_the_end_is_corruption_only_where_a_batch_could_have_been() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[genesis(1)]).unwrap();
    // In the sectors 1 to 4. The third of them is not written.
    wal.append(&[entries(0, 1, 1, 1, 1_600)]).unwrap();
    drop(wal);
    let mut torn = image(dir.path());
    torn.get_mut(&segment::name(1)).unwrap()[3 * SECTOR..][..SECTOR].fill(0);
    torn.insert(segment::name(2), vec![0; SEGMENT as usize]);
    for (number, damaged) in [(1, 1..5), (2, 0..1)] {
        for at in damaged.start..8 {
            let mut image = torn.clone();
            image.get_mut(&segment::name(number)).unwrap()[at * SECTOR + 100] ^= 1;
            restore(dir.path(), &image);
            let found = open_or_corruption(dir.path()).err();
            let expected = (number, (at * SECTOR) as u64);
            assert_eq!(
                found.map(|damage| (damage.segment, damage.offset)),
                damaged.contains(&at).then_some(expected),
                "segment {number}, sector {at}"
            );
        }
    }
}

/// Files are reused only under greater numbers, so the disk wrote it to the wrong place.
#[test]
fn a_sector_of_a_later_segment_at_the_end_is_corruption() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[genesis(1)]).unwrap();
    drop(wal);
    let good = image(dir.path());
    for (number, is_corruption) in [(0, false), (2, true)] {
        let header = sector::Header {
            segment: number,
            batch: 2,
            synced: 1,
            continues: false,
            index: 0,
            count: 1,
        };
        let (mut image, mut foreign) = (good.clone(), Vec::new());
        sector::frame(b"foreign", header, &mut foreign);
        image.get_mut(&segment::name(1)).unwrap()[SECTOR..][..SECTOR].copy_from_slice(&foreign);
        restore(dir.path(), &image);
        assert_eq!(
            open_or_corruption(dir.path()).is_err(),
            is_corruption,
            "{number}"
        );
    }
}

#[test]
fn a_lost_write_in_front_of_synced_data_is_corruption() {
    let dir = temp_dir();
    let (original, damaged) = (dir.path().join("life"), dir.path().join("hurt"));
    let (good, live) = synced_log(&original);
    // The last batch has one sector and no later sector proves that it was synced: its loss is the
    // only one that cannot be detected.
    for (name, sector) in &live[..live.len() - 1] {
        let mut image = good.clone();
        let range = sector * SECTOR..(sector + 1) * SECTOR;
        image.get_mut(name).unwrap()[range].fill(0);
        restore(&damaged, &image);
        open_or_corruption(&damaged).expect_err("a lost write was not detected");
    }
}

#[test]
fn the_loss_of_any_segment_is_corruption() {
    let dir = temp_dir();
    let (original, damaged) = (dir.path().join("life"), dir.path().join("hurt"));
    let (good, live) = synced_log(&original);
    let segments: std::collections::BTreeSet<&String> = live.iter().map(|(name, _)| name).collect();
    assert!(segments.len() > 2);
    for name in segments {
        let mut image = good.clone();
        image.remove(name);
        restore(&damaged, &image);
        open_or_corruption(&damaged).expect_err("a lost segment was not detected");
        image.insert(name.clone(), vec![0; SEGMENT as usize]);
        restore(&damaged, &image);
        open_or_corruption(&damaged).expect_err("a zeroed segment was not detected");
        image.insert(name.clone(), good[name][..SECTOR].to_vec());
        restore(&damaged, &image);
        if good[name][SECTOR..2 * SECTOR].iter().any(|byte| *byte != 0) {
            open_or_corruption(&damaged).expect_err("a truncated segment was not detected");
        }
    }
}

/// Opens the log with segments of `bytes`, and appends until a new one has three batches.
fn continue_with_segments_of(path: &Path, bytes: u64) -> String {
    let (mut wal, _) = Wal::open(path, Options::new(bytes)).unwrap();
    let last = wal.stats().last_segment;
    while wal.stats().last_segment == last {
        wal.append_and_sync(&[hard_state(1, 1, 0)]).unwrap();
    }
    for term in [2, 3] {
        wal.append_and_sync(&[hard_state(1, term, 0)]).unwrap();
    }
    wal.prepare_spare().unwrap();
    segment::name(last + 1)
}

#[test]
fn a_newest_segment_that_was_cut_short_is_corruption() {
    let (dir, damaged) = (temp_dir(), temp_dir());
    trimmed_log(dir.path());
    // A recycled file, then new ones of other sizes.
    for bytes in [SEGMENT, 2 * SEGMENT, SEGMENT] {
        let name = continue_with_segments_of(dir.path(), bytes);
        let written = image(dir.path());
        // Another setting does not change the length that the anchor requires.
        drop(Wal::open(dir.path(), Options::new(4 * SEGMENT)).unwrap());
        for good in [written, image(dir.path())] {
            restore(damaged.path(), &good);
            open_or_corruption(damaged.path()).unwrap();
            for length in [SECTOR, 2 * SECTOR + 100, bytes as usize - 1] {
                let mut image = good.clone();
                image.get_mut(&name).unwrap().truncate(length);
                restore(damaged.path(), &image);
                let found = open_or_corruption(damaged.path()).expect_err("a cut was not detected");
                assert_eq!(segment::name(found.segment), name);
            }
        }
    }
}

#[test]
fn a_spare_that_was_cut_short_is_not_corruption() {
    let dir = temp_dir();
    continue_with_segments_of(dir.path(), SEGMENT);
    fs::write(dir.path().join(segment::name(2)), [0; SECTOR]).unwrap();
    open_or_corruption(dir.path()).unwrap();
}

/// Flips a bit in both copies of a slot of the anchor.
fn corrupt_slot(anchor: &mut [u8], slot: usize) {
    for page in anchor.chunks_mut(PAGE_BYTES) {
        page[slot * SECTOR + 20] ^= 1;
    }
}

#[test]
fn one_unreadable_page_of_the_anchor_is_not_corruption() {
    let dir = temp_dir();
    trimmed_log(dir.path());
    let good = image(dir.path());
    for page in 0..2 {
        let mut damaged = good.clone();
        // As `read_all` returns it.
        damaged.get_mut("anchor").unwrap()[page * PAGE_BYTES..][..PAGE_BYTES].fill(0xff);
        restore(dir.path(), &damaged);
        open_or_corruption(dir.path()).unwrap();
        let repaired = &image(dir.path())["anchor"];
        assert!(repaired[..PAGE_BYTES] == repaired[PAGE_BYTES..], "{page}");
    }
}

/// The disk has lost the writes to the second page.
#[test]
fn an_outdated_copy_of_the_anchor_does_not_count_and_hides_no_trim() {
    let dir = temp_dir();
    drop(open(dir.path()));
    let outdated = image(dir.path())["anchor"][PAGE_BYTES..].to_vec();
    trimmed_log(dir.path());
    let mut mixed = image(dir.path());
    mixed.get_mut("anchor").unwrap()[PAGE_BYTES..].copy_from_slice(&outdated);
    restore(dir.path(), &mixed);
    open_or_corruption(dir.path()).unwrap();
    mixed.get_mut("anchor").unwrap()[..PAGE_BYTES].fill(0xff);
    restore(dir.path(), &mixed);
    open_or_corruption(dir.path()).expect_err("the copy requires trimmed segments");
}

#[test]
fn a_lost_anchor_is_corruption_and_one_bad_slot_is_not() {
    let dir = temp_dir();
    let (original, corrupt_dir) = (dir.path().join("life"), dir.path().join("hurt"));
    let (good, _) = synced_log(&original);
    let (_, intact) = open(&original);
    let mut image = good.clone();
    image.remove("anchor");
    restore(&corrupt_dir, &image);
    let Err(Error::Corrupt(damaged)) = Wal::open(&corrupt_dir, options()) else {
        panic!("a lost anchor was not detected")
    };
    assert_eq!(damaged.damage.segment, 0);
    assert_eq!(damaged.groups_before_corruption(), &intact.groups);
    assert_eq!(damaged.genesis(), Some(&intact.genesis.unwrap()));
    image.insert("anchor".to_owned(), vec![0; 2 * SECTOR]);
    restore(&corrupt_dir, &image);
    open_or_corruption(&corrupt_dir).expect_err("a zeroed anchor was not detected");
    for slot in 0..2 {
        let mut bytes = good["anchor"].clone();
        corrupt_slot(&mut bytes, slot);
        image.insert("anchor".to_owned(), bytes);
        restore(&corrupt_dir, &image);
        let recovered = open_or_corruption(&corrupt_dir).unwrap();
        assert_eq!(recovered.verdict, RecoveryStatus::Clean);
    }
}

/// A log whose last change was the removal of its first segment.
fn trimmed_log(path: &Path) {
    let (mut wal, _) = open(path);
    for index in 1..=12 {
        wal.append_and_sync(&[entries(1, index, 1, 1, 1500)])
            .unwrap();
    }
    wal.append_and_sync(&[mark(1, 12, 1)]).unwrap();
    wal.release(GroupId(1), Index(12));
    wal.trim().unwrap();
    assert!(!path.join(segment::name(1)).exists());
}

#[test]
fn one_bad_slot_of_the_anchor_is_not_corruption_after_a_trim() {
    let dir = temp_dir();
    trimmed_log(dir.path());
    let good = image(dir.path());
    for slot in 0..2 {
        let mut image = good.clone();
        corrupt_slot(image.get_mut("anchor").unwrap(), slot);
        restore(dir.path(), &image);
        open_or_corruption(dir.path()).unwrap();
    }
}

#[test]
fn the_anchor_is_written_before_trimmed_segments_are_removed() {
    let dir = temp_dir();
    trimmed_log(dir.path());
    let anchor = || fs::read(dir.path().join("anchor")).unwrap();
    let before = anchor();
    // Opening ends at the removal of this one.
    fs::create_dir(dir.path().join(segment::name(1))).unwrap();
    assert!(Wal::open(dir.path(), options()).is_err());
    assert_ne!(anchor(), before);
}

#[test]
fn a_batch_that_vanishes_after_the_scan_is_not_called_synced() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[genesis(1)]).unwrap();
    let on_disk = image(dir.path());
    wal.append(&[hard_state(1, 9, 0)]).unwrap();
    drop(wal);
    let files = disk::Dir::open(dir.path()).unwrap();
    let found = scan::scan(&files, &mut |_, _| Ok(())).unwrap();
    let name = segment::name(1);
    fs::write(dir.path().join(&name), &on_disk[&name]).unwrap();
    let error = recover::repair_files(&files, &found).unwrap_err();
    assert!(error.to_string().contains("batch 2 changed"), "{error}");
}

#[test]
fn random_files_never_panic() {
    let dir = temp_dir();
    let mut chance = TestRng(3);
    for _ in 0..30 {
        let noise: Vec<u8> = (0..SEGMENT).map(|_| chance.next() as u8).collect();
        let image = Image::from([
            (segment::name(1 + chance.below(3)), noise.clone()),
            ("anchor".to_owned(), noise[..1024].to_vec()),
        ]);
        restore(dir.path(), &image);
        open_or_corruption(dir.path()).expect_err("noise is not a log");
        inspect(dir.path()).unwrap();
    }
}

#[test]
fn an_anchor_with_a_bad_inode_is_corruption_but_a_shortage_is_not() {
    let dir = temp_dir();
    synced_log(dir.path());
    INJECTED.set(Some(("open", "anchor".to_owned(), Errno::UCLEAN)));
    assert_eq!(open_or_corruption(dir.path()).unwrap_err().segment, 0);
    INJECTED.set(Some(("open", "anchor".to_owned(), Errno::MFILE)));
    let opened = Wal::open(dir.path(), options());
    assert!(matches!(opened, Err(Error::Open { .. })));
}

#[test]
fn a_segment_that_a_full_disk_cannot_rename_is_removed() {
    let dir = temp_dir();
    INJECTED.set(Some(("rename", segment::name(1), Errno::NOSPC)));
    trimmed_log(dir.path());
    assert!(INJECTED.take().is_none(), "the rename was tried");
    assert_eq!(open(dir.path()).1.verdict, RecoveryStatus::Clean);
}
