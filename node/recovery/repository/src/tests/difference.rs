//! A volume that gets only the difference becomes equal to the snapshot.

use super::block_on;
use super::storage::Bucket;
use super::volume::Volume;
use crate::{Difference, Id, Reader, Unchanged};
use worker_protocol::segments::{
    CHUNKS_MAX, FIRST_WINDOW, IMAGE_CHUNK_BYTES, SEGMENT_BYTES_MAX, ZEROS,
};

const EXTENTS: u64 = 4;

impl Bucket {
    fn compare(&self, snapshot: Id, volume: &Volume) -> Difference {
        block_on(Difference::to_volume(&self.open(), snapshot, volume)).unwrap()
    }

    /// Returns the bytes of data that were written.
    fn patch(&self, snapshot: Id, volume: &mut Volume) -> usize {
        let difference = self.compare(snapshot, volume);
        for range in difference.zeros() {
            volume.overwrite(range.start, &vec![0; range.count()]);
        }

        let reader = block_on(Reader::open(&self.open(), snapshot)).unwrap();
        let mut reader = reader.only(difference);
        let mut written = 0;
        loop {
            let segments = block_on(reader.next_segments()).unwrap();
            if segments.is_empty() {
                return written;
            }
            for segment in segments {
                let offset = segment.number * SEGMENT_BYTES_MAX as u64 + segment.offset;
                volume.overwrite(offset, &segment.data);
                written += segment.data.len();
            }
        }
    }

    fn change_at_random(&self, volume: &mut Volume) {
        let extent = self.random(0..EXTENTS);
        let chunk = [0, 1, 2, CHUNKS_MAX - 1][self.random(0..4) as usize];
        let offset = extent * SEGMENT_BYTES_MAX as u64 + (chunk * IMAGE_CHUNK_BYTES) as u64;
        match self.random(0..8) {
            0 => volume.remove(extent),
            1 | 2 => volume.overwrite(offset, ZEROS),
            _ => volume.write(extent, chunk, self.random(0..3)),
        }
    }
}

#[test]
fn a_patch_makes_any_state_equal_to_any_snapshot() {
    for seed in 0..4 {
        let bucket = Bucket::new(seed);
        let mut volume = Volume::image();
        let mut history = Vec::new();

        for _ in 0..6 {
            (0..4).for_each(|_| bucket.change_at_random(&mut volume));
            let parent = history.last().map(|(written, _)| written);
            history.push((bucket.back_up(&volume, parent), volume.clone()));

            (0..2).for_each(|_| bucket.change_at_random(&mut volume));
            let (written, expected) = &history[bucket.random(0..history.len() as u64) as usize];
            bucket.patch(written.snapshot, &mut volume);

            assert!(volume.contents() == expected.contents(), "seed {seed}");
            assert!(bucket.compare(written.snapshot, &volume).is_empty());
        }
    }
}

#[test]
fn a_patch_downloads_and_writes_only_the_chunks_that_differ() {
    let bucket = Bucket::new(0);
    let mut volume = Volume::image();
    for chunk in 0..CHUNKS_MAX {
        volume.write(3, chunk, chunk as u64);
        volume.write(7, chunk, chunk as u64);
    }
    let whole = bucket.back_up(&volume, None);
    volume.write(7, 0, 1_000);
    let split = bucket.back_up(&volume, Some(&whole));

    volume.write(7, 5, 1_001);
    volume.write(9, 0, 1_002);
    let present = bucket.back_up(&volume, Some(&split));
    let repository = bucket.open();
    let stored =
        Difference::to_snapshot(&repository, split.snapshot, &repository, present.snapshot);
    assert_eq!(
        block_on(stored).unwrap(),
        bucket.compare(split.snapshot, &volume)
    );

    bucket.state().read_bytes = 0;
    assert_eq!(bucket.patch(split.snapshot, &mut volume), IMAGE_CHUNK_BYTES);
    assert!(bucket.state().read_bytes < 8 * IMAGE_CHUNK_BYTES as u64);
    bucket.assert_restores(split.snapshot, &volume);
}

#[test]
fn of_an_archive_only_the_unchanged_contents_are_left_out() {
    let bucket = Bucket::new(0);
    let mut volume = Volume::archive(1);
    (0..3).for_each(|chunk| volume.write(FIRST_WINDOW, chunk, 10 + chunk as u64));
    let before = bucket.back_up(&volume, None);
    let same = bucket.back_up(&volume, Some(&before));
    volume.write(FIRST_WINDOW, 1, 20);
    let changed = bucket.back_up(&volume, Some(&same));

    // For each chunk: whether it is kept, and then whether with its whole file.
    let kept = |present: Id| {
        let repository = bucket.open();
        let comparing = Unchanged::between(&repository, before.snapshot, &repository, present);
        let reader = block_on(Reader::open(&repository, before.snapshot)).unwrap();
        let mut reader = reader.except(block_on(comparing).unwrap());
        let chunks = block_on(reader.next_segments()).unwrap();
        Vec::from_iter(chunks.iter().map(|it| Some(it.kept?.is_whole_file)))
    };
    assert_eq!(
        kept(same.snapshot),
        [None, Some(true), Some(true), Some(true)]
    );
    assert_eq!(
        kept(changed.snapshot),
        [None, Some(false), None, Some(false)]
    );
}
