//! Each test compares what a snapshot restores with the volume from which it was taken.

mod difference;
mod faults;
mod restic;
mod storage;
mod volume;

use crate::writer::DAY_MS;
use crate::{Error, FileKind, Id, Options, Reader, Repository, Source, Writer, Written, prune};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use storage::Bucket;
use volume::Volume;
use worker_protocol::segments::{Contents, IMAGE_CHUNK_BYTES, Listing, Pass, Read};

const DIR: &str = "volume";

impl Bucket {
    /// The repository as a new process sees it, which crashes after so many writes.
    fn open_until(&self, writes: i64) -> Repository {
        let salt = Id::of(&self.random(0..u64::MAX).to_le_bytes());
        Repository::new(&self.connect(writes), DIR, &[1; 32], salt.0)
    }

    fn open(&self) -> Repository {
        self.open_until(i64::MAX)
    }

    fn back_up(&self, volume: &Volume, parent: Option<&Written>) -> Written {
        self.back_up_at(volume, parent, 0)
    }

    fn back_up_at(&self, volume: &Volume, parent: Option<&Written>, time_ms: u64) -> Written {
        let options = Options {
            parent: parent.map(|parent| parent.snapshot),
            time_ms,
            ..Options::default()
        };
        block_on(write(&self.open(), volume, options)).unwrap()
    }

    fn forget(&self, snapshot: Id) {
        let name = self.open().name(FileKind::Snapshot, snapshot);
        self.state().objects.remove(&name);
    }

    fn prune(&self) {
        block_on(prune(&self.open(), u64::MAX)).unwrap();
    }

    #[track_caller]
    fn assert_restores(&self, snapshot: Id, volume: &Volume) {
        assert!(block_on(read(&self.open(), snapshot)).unwrap() == volume.contents());
    }
}

/// Nothing here waits for anything but the next poll.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            return output;
        }
    }
}

async fn write(
    repository: &Repository,
    volume: &impl Source,
    options: Options,
) -> Result<Written, Error> {
    let mut writer = Writer::begin(repository, options).await?;
    writer.store_live(volume).await?;
    writer.finish(volume).await
}

async fn read(repository: &Repository, snapshot: Id) -> Result<Vec<(u64, Vec<u8>)>, Error> {
    let mut reader = Reader::open(repository, snapshot).await?;
    let mut all = Vec::new();
    loop {
        let segments = reader.next_segments().await?;
        if segments.is_empty() {
            return Ok(all);
        }
        all.extend(
            segments
                .into_iter()
                .map(|segment| (segment.number, segment.data)),
        );
    }
}

#[test]
fn empty_volume_restores_as_empty() {
    let bucket = Bucket::new(0);
    let written = bucket.back_up(&Volume::default(), None);
    bucket.assert_restores(written.snapshot, &Volume::default());
}

#[test]
fn unchanged_volume_adds_only_a_snapshot_and_reads_no_leaf() {
    let (bucket, volume) = (Bucket::new(0), Volume::archive(2_000));
    let first = bucket.back_up(&volume, None);
    bucket.state().read_bytes = 0;

    let second = bucket.back_up(&volume, Some(&first));

    assert!(second.added_bytes < 500, "{second:?}");
    assert!(bucket.state().read_bytes < first.added_bytes / 40);
    bucket.assert_restores(second.snapshot, &volume);
}

#[test]
fn new_and_deleted_files_leave_the_other_trees_unchanged() {
    let (bucket, mut volume) = (Bucket::new(0), Volume::archive(9_000));
    let first = bucket.back_up(&volume, None);
    volume.write(1, 0, 77_777);
    volume.remove(9_000);

    let second = bucket.back_up(&volume, Some(&first));

    assert!(second.added_bytes < first.added_bytes / 100, "{second:?}");
    bucket.assert_restores(second.snapshot, &volume);
}

#[test]
fn extent_is_split_at_its_first_change_and_then_costs_only_its_changed_chunks() {
    let (bucket, mut volume) = (Bucket::new(0), Volume::image());
    for chunk in 0..64 {
        volume.write(7, chunk, chunk as u64);
    }
    let whole = bucket.back_up(&volume, None);
    volume.write(7, 3, 100);
    let split = bucket.back_up(&volume, Some(&whole));
    volume.write(7, 4, 101);

    let third = bucket.back_up(&volume, Some(&split));

    assert!(
        third.added_bytes < 2 * IMAGE_CHUNK_BYTES as u64,
        "{third:?}"
    );
    bucket.assert_restores(third.snapshot, &volume);
}

#[test]
fn snapshot_has_the_final_pass() {
    let (bucket, live) = (Bucket::new(0), Volume::archive(300));
    let mut frozen = live.clone();
    frozen.write(4, 0, 1_000);
    frozen.write(5, 0, 1_001);
    frozen.remove(100);

    let written = block_on(async {
        let mut writer = Writer::begin(&bucket.open(), Options::default()).await?;
        writer.store_live(&live).await?;
        writer.finish(&frozen).await
    });

    bucket.assert_restores(written.unwrap().snapshot, &frozen);
}

#[test]
fn weekly_comparison_finds_a_change_that_fingerprints_have_missed() {
    let mut image = Volume::image();
    image.write(0, 0, 1);
    for mut volume in [Volume::archive(50), image] {
        let bucket = Bucket::new(0);
        let first = bucket.back_up(&volume, None);
        volume.write_unnoticed(0);

        let second = bucket.back_up_at(&volume, Some(&first), 7 * DAY_MS);

        assert!(second.added_bytes < 8_000, "{second:?}");
        bucket.assert_restores(second.snapshot, &volume);
    }
}

#[test]
fn storage_shows_no_data_and_another_key_reads_nothing() {
    let (bucket, volume) = (Bucket::new(0), Volume::archive(3));
    let written = bucket.back_up(&volume, None);

    let sample = &volume.contents()[0].1[..16];
    for (name, (data, _)) in &bucket.state().objects {
        assert!(!data.windows(16).any(|window| window == sample), "{name}");
    }
    let other = Repository::new(&bucket.connect(0), DIR, &[2; 32], [0; 32]);
    assert!(matches!(
        block_on(read(&other, written.snapshot)),
        Err(Error::Corrupt { .. })
    ));
    assert!(block_on(prune(&other, u64::MAX)).is_err());
}

#[test]
fn pruning_keeps_the_size_and_the_number_of_files_bounded() {
    let (bucket, mut volume) = (Bucket::new(0), Volume::archive(100));
    let mut last = bucket.back_up(&volume, None);
    let size = bucket.bytes();

    for round in 0..120 {
        volume.write(2 * bucket.random(0..100), 0, 1_000 + round);
        let next = bucket.back_up(&volume, Some(&last));
        bucket.forget(std::mem::replace(&mut last, next).snapshot);
        bucket.prune();
    }

    assert!(bucket.bytes() < 3 * size, "{} of {size}", bucket.bytes());
    assert!(bucket.names("").len() < 50);
    bucket.assert_restores(last.snapshot, &volume);

    bucket.forget(last.snapshot);
    bucket.prune();
    assert_eq!(
        bucket.names("").len(),
        2,
        "only the key and the config stay"
    );
}

#[test]
fn pruning_spares_the_packs_of_a_backup_that_is_under_way() {
    let (bucket, volume) = (Bucket::new(0), Volume::archive(20));
    let repository = bucket.open();

    let written = block_on(async {
        let mut writer = Writer::begin(&repository, Options::default()).await?;
        let began_ms = bucket.state().now_ms;
        writer.store_live(&volume).await?;
        prune(&bucket.open(), began_ms).await?;
        writer.finish(&volume).await
    });

    bucket.assert_restores(written.unwrap().snapshot, &volume);
}

/// A volume whose responses are changed by a function.
struct Hostile(Volume, fn(&mut Listing), fn(&mut Contents));

impl Source for Hostile {
    async fn list(&self, pass: Pass, position: u64) -> Result<Listing, String> {
        let mut listing = self.0.list(pass, position).await?;
        self.1(&mut listing);
        Ok(listing)
    }

    async fn read(&self, pass: Pass, read: Read) -> Result<Contents, String> {
        let mut contents = self.0.read(pass, read).await?;
        self.2(&mut contents);
        Ok(contents)
    }
}

#[test]
fn worker_that_breaks_the_protocol_gets_an_error() {
    let listings: [fn(&mut Listing); 4] = [
        |listing| listing.segments.reverse(),
        |listing| listing.segments.truncate(1),
        |listing| listing.segments[0].key.path = vec![0; 5_000].into(),
        |listing| listing.image_bytes = Some(1),
    ];
    let contents: [fn(&mut Contents); 4] = [
        |contents| contents.segments[0].chunks.clear(),
        |contents| contents.segments[0].chunks[0].data.clear(),
        |contents| contents.segments[0].chunks[0].data = vec![0; 3 << 20].into(),
        |contents| contents.segments.resize(100, Default::default()),
    ];
    let volume = || Volume::archive(200);
    let listings = listings.map(|change| Hostile(volume(), change, |_| {}));
    let contents = contents.map(|change| Hostile(volume(), |_| {}, change));

    for (case, source) in listings.iter().chain(&contents).enumerate() {
        let written = block_on(write(&Bucket::new(0).open(), source, Options::default()));
        assert!(matches!(written, Err(Error::Source(_))), "case {case}");
    }
}
