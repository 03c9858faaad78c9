//! Compaction against a model, with a power cut after each step of each replacement.

use super::*;
use crate::batch::{HEADER_BYTES, Header};
use crate::compaction::{Compacted, Pass, Plan, Step};
use crate::compression::tests::compress;
use crate::disk;
use proptest::prelude::*;

/// Records by offset.
type Contents = BTreeMap<i64, Record>;

/// Everything that was written.
#[derive(Default)]
struct Model {
    batches: Vec<Vec<u8>>,
    records: Contents,
    markers: Vec<i64>,
    aborted: Vec<(i64, Range<i64>)>,
    /// Offsets of the records of aborted transactions.
    void: Vec<i64>,
    end: i64,
}

impl Model {
    fn draw(chance: &mut TestRng) -> Model {
        let mut model = Model::default();
        // The offsets of the open transaction of each producer.
        let mut open: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
        for _ in 0..20 + chance.below(60) {
            let id = chance.below(6) as i64 - 4;
            if id >= 0 && chance.below(2) == 0 {
                if let Some(offsets) = open.remove(&id) {
                    model.end_transaction(id, offsets, chance.below(2) == 0);
                }
                continue;
            }
            let offsets = model.write(id.max(-1), chance);
            if id >= 0 {
                open.entry(id).or_default().extend(offsets);
            }
        }
        for (id, offsets) in open {
            model.end_transaction(id, offsets, chance.below(2) == 0);
        }
        model
    }

    fn write(&mut self, id: i64, chance: &mut TestRng) -> Range<i64> {
        let count = 1 + chance.below(5);
        let record = |_| Record {
            timestamp: chance.below(1_000) as i64,
            key: (chance.below(20) > 0).then(|| vec![chance.below(25) as u8].into()),
            value: (chance.below(5) > 0).then(|| vec![7; chance.below(200) as usize].into()),
            headers: vec![("h".to_owned(), None)],
        };
        let records: Vec<Record> = (0..count).map(record).collect();
        let stamp = ProducerStamp {
            id,
            ..ProducerStamp::NONE
        };
        let mut batch = records::encode(&records, stamp);
        if let codec @ 1..=4 = chance.below(10) as i16 {
            let (body, time) = (compress(codec, &batch[HEADER_BYTES..]), header(&batch));
            batch = batch::with_records(&batch, codec, &body, count as i32, time.max_timestamp);
        }
        if id >= 0 {
            batch::set_transactional(&mut batch);
        }
        self.add(batch)
    }

    fn end_transaction(&mut self, id: i64, offsets: Vec<i64>, commit: bool) {
        self.markers.push(self.end);
        if !commit {
            self.aborted.push((id, offsets[0]..self.end));
            self.void.extend(offsets);
        }
        self.add(records::encode_marker(id, 0, commit, 5));
    }

    fn add(&mut self, mut batch: Vec<u8>) -> Range<i64> {
        let first = self.end;
        batch::stamp(&mut batch, first, 1);
        self.end = header(&batch).next_offset();
        let records = records::decode(&batch.clone().into()).unwrap();
        self.records.extend(records);
        self.batches.push(batch);
        first..self.end
    }

    /// A log with all batches, in closed segments.
    fn log(&self, path: &Path, segment_bytes: u64) -> StreamLog {
        restore(path, &Image::new());
        let mut log = StreamLog::open(path, Options { segment_bytes }, 0..0).unwrap();
        for batch in &self.batches {
            log.append(batch).unwrap();
        }
        log.close_before(self.end).unwrap();
        log.sync().unwrap();
        log
    }

    fn plan(&self, offsets: Range<i64>, tombstones_end: i64, keys_max: usize) -> Plan {
        // The owner forgets the transactions that earlier passes have removed.
        let mut aborted = self.aborted.clone();
        aborted.retain(|(_, span)| span.end >= offsets.start);
        Plan {
            offsets,
            tombstones_end,
            aborted,
            keys_max,
            period_ms: None,
        }
    }

    /// What remains if the records before `end` are compacted.
    fn expected(&self, end: i64, tombstones_end: i64) -> Contents {
        let is_data = |offset: &i64| !self.markers.contains(offset) && !self.void.contains(offset);
        let is_begun = |offset: i64| {
            let mut bases = self.batches.iter().map(|batch| header(batch).base_offset);
            bases.rfind(|base| *base <= offset).unwrap() < end
        };
        let mut remaining = self.records.clone();
        remaining.retain(|offset, record| {
            if self.markers.contains(offset) {
                return *offset >= tombstones_end;
            }
            if self.void.contains(offset) {
                return !is_begun(*offset);
            }
            let later = self.records.range(offset + 1..);
            let mut later = later.filter(|(at, _)| **at < end && is_data(at));
            let is_old_tombstone = record.value.is_none() && *offset < tombstones_end;
            record.key.is_none()
                || !(is_old_tombstone || later.any(|(_, other)| other.key == record.key))
        });
        remaining
    }
}

fn header(batch: &[u8]) -> Header {
    Header::parse(batch).unwrap()
}

/// The batches that have records. Checks that the offsets of all batches follow each other.
fn filled_batches(log: &mut StreamLog) -> Vec<Bytes> {
    let (mut rest, mut next) = (Bytes::from(read_all(log, 0, 700)), 0);
    let mut filled = Vec::new();
    while !rest.is_empty() {
        let bytes = rest.split_to(header(&rest).bytes);
        let header = batch::check(&bytes).unwrap();
        assert_eq!(header.base_offset, next);
        next = header.next_offset();
        filled.extend((header.record_count > 0).then_some(bytes));
    }
    assert_eq!(next, log.end());
    filled
}

fn contents(log: &mut StreamLog) -> Contents {
    let batches = filled_batches(log).into_iter();
    let records = batches.flat_map(|batch| records::decode(&batch).unwrap());
    records.collect()
}

/// Runs a pass. `replace` gets each new segment.
fn run_with(
    log: &mut StreamLog,
    plan: Plan,
    mut replace: impl FnMut(&mut StreamLog, Replacement),
) -> Result<Compacted, Error> {
    let mut pass = Pass::new(plan);
    loop {
        pass.read(log)?;
        match pass.work()? {
            Step::Continue => {}
            Step::Replace(new) => replace(log, new),
            Step::Done(compacted) => return Ok(compacted),
        }
    }
}

fn run(log: &mut StreamLog, plan: Plan) -> Compacted {
    run_with(log, plan, |log, new| log.replace(new).unwrap()).unwrap()
}

/// The files after a power cut at each of `steps`. Of those after the last sync, any are durable.
fn power_cuts(before: &Image, steps: &[disk::Step], chance: &mut TestRng) -> Vec<Image> {
    let cut = |count: usize| {
        let is_sync = |step: &disk::Step| matches!(step, disk::Step::Sync);
        let synced = steps[..count].iter().rposition(is_sync).unwrap_or(0);
        let mut files = before.clone();
        for (at, step) in steps[..count].iter().enumerate() {
            match step {
                _ if at >= synced && chance.below(2) == 0 => {}
                disk::Step::Rename(from, to) => {
                    let moved = files.remove(from);
                    files.extend(moved.map(|bytes| (to.clone(), bytes)));
                }
                disk::Step::Remove(name) => drop(files.remove(name)),
                disk::Step::Sync => {}
            }
        }
        files
    };
    (0..=steps.len()).map(cut).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn replicas_reach_the_records_of_the_model_at_any_pace(seed: u64) {
        let (dir, mut chance) = (tempfile::tempdir().unwrap(), TestRng(seed));
        let model = Model::draw(&mut chance);
        let last_horizon = chance.below(model.end as u64 + 1) as i64;
        let mut replicas = Vec::new();
        for (segment_bytes, keys_max) in [(600, 3), (4_096, 10), (1 << 20, 1_000)] {
            let mut log = model.log(dir.path(), segment_bytes);
            let (mut done, mut horizon, mut removed) = (0, 0, 0);
            while done < model.end || horizon < last_horizon {
                let end = model.end.min(done + chance.below(80) as i64);
                horizon = last_horizon.min(done).min(horizon + chance.below(80) as i64);
                let compacted = run(&mut log, model.plan(done..end, horizon, keys_max));
                prop_assert!(compacted.end <= end && (compacted.end > done || end == done));
                let expected = model.expected(compacted.end, horizon);
                let mut new = expected.range(done..compacted.end);
                let has_tombstones = new.any(|(offset, record)| {
                    let is_tombstone = record.key.is_some() && record.value.is_none();
                    is_tombstone || model.markers.contains(offset)
                });
                prop_assert!(compacted.has_tombstones || !has_tombstones);
                (done, removed) = (compacted.end, removed + compacted.removed as usize);
                prop_assert_eq!(removed, model.records.len() - expected.len());
                prop_assert_eq!(contents(&mut log), expected);
            }
            while !log.scrub(1_000).unwrap().is_done {}
            replicas.push(filled_batches(&mut log));
        }
        prop_assert!(replicas.windows(2).all(|pair| pair[0] == pair[1]));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn a_power_cut_at_any_step_loses_no_record_that_remains(seed: u64) {
        let (dir, mut chance) = (tempfile::tempdir().unwrap(), TestRng(seed));
        let (path, cut) = (dir.path().join("life"), dir.path().join("cut"));
        let model = Model::draw(&mut chance);
        let mut log = model.log(&path, 2_000);
        let half = model.end / 2;
        for (offsets, horizon) in [(0..half, 0), (half..model.end, half)] {
            let (before, after) = (contents(&mut log), model.expected(offsets.end, horizon));
            let plan = model.plan(offsets, horizon, 1_000);
            let mut cuts = Vec::new();
            let replace = |log: &mut StreamLog, new| {
                let files = image(&path);
                log.dir.steps.take();
                log.replace(new).unwrap();
                cuts.extend(power_cuts(&files, &log.dir.steps.take(), &mut chance));
                log.sync().unwrap();
            };
            run_with(&mut log, plan.clone(), replace).unwrap();
            for files in cuts {
                restore(&cut, &files);
                let mut log = StreamLog::open(&cut, SMALL, 0..model.end).unwrap();
                let found = contents(&mut log);
                let is_in = |all: &Contents, (offset, record)| all.get(offset) == Some(record);
                prop_assert!(after.iter().all(|record| is_in(&found, record)));
                prop_assert!(found.iter().all(|record| is_in(&before, record)));
                run(&mut log, plan.clone());
                prop_assert_eq!(&contents(&mut log), &after);
                let is_segment = |name: &String| name.ends_with(".log") || name.ends_with(".idx");
                prop_assert!(image(&cut).keys().all(is_segment));
            }
        }
    }
}

/// A model with one record for each key; its time is its offset.
fn with_keys(keys: impl IntoIterator<Item = u8>) -> Model {
    let mut model = Model::default();
    for key in keys {
        let record = Record {
            timestamp: model.end,
            key: Some(vec![key].into()),
            value: Some(vec![0; 300].into()),
            ..Record::default()
        };
        model.add(records::encode(&[record], ProducerStamp::NONE));
    }
    model
}

#[test]
fn short_segments_are_merged_and_reads_skip_empty_ones() {
    let (dir, model) = (tempfile::tempdir().unwrap(), with_keys([1; 40]));
    let mut log = model.log(dir.path(), 2_000);
    run(&mut log, model.plan(0..40, 0, 10));
    assert_eq!(log.segments.len(), 9);
    assert_eq!(batch::count_records(&log.read(3, 1).unwrap()), 1);
    assert_eq!(log.find_time(0).unwrap(), Some((39, 39)));
    run(&mut log, model.plan(40..40, 0, 10));
    assert_eq!(log.segments.len(), 2);
    assert_eq!(log.bytes(), (HEADER_BYTES + model.batches[39].len()) as u64);
}

#[test]
fn a_read_passes_hundreds_of_emptied_segments() {
    let (dir, model) = (tempfile::tempdir().unwrap(), with_keys([1; 200]));
    let mut log = model.log(dir.path(), 400);
    run(&mut log, model.plan(0..200, 0, 10));
    assert!(log.segments.len() >= 100);
    assert_eq!(batch::count_records(&log.read(0, 1).unwrap()), 1);
}

#[test]
fn tombstones_stay_after_a_batch_that_cannot_be_opened() {
    let (dir, mut model) = (tempfile::tempdir().unwrap(), with_keys([1]));
    let tombstone = Record {
        key: Some(vec![1].into()),
        ..Record::default()
    };
    model.add(records::encode(&[tombstone], ProducerStamp::NONE));
    model.batches[0] = batch::with_records(&model.batches[0], 1, b"no gzip", 1, 0);
    let mut log = model.log(dir.path(), 2_000);
    run(&mut log, model.plan(0..2, 0, 10));
    run(&mut log, model.plan(2..2, 2, 10));
    assert_eq!(filled_batches(&mut log).len(), 2);
}

#[test]
fn merging_does_not_keep_old_records_from_retention() {
    let (dir, model) = (tempfile::tempdir().unwrap(), with_keys(0..20));
    let mut log = model.log(dir.path(), 1);
    log.options.segment_bytes = 1 << 20;
    let plan = Plan {
        period_ms: Some(10),
        ..model.plan(0..20, 0, 100)
    };
    run(&mut log, plan);
    assert_eq!(log.segments.len(), 3);
    let retention = Retention {
        age_ms: Some(5),
        bytes: None,
    };
    assert_eq!(log.retained_from(retention, 20), 10);
}

#[test]
fn corruption_gets_no_new_checksum() {
    let (dir, model) = (tempfile::tempdir().unwrap(), with_keys([1, 2, 2]));
    let mut log = model.log(dir.path(), 4_096);
    let mut files = image(dir.path());
    let segment = files.get_mut(&log_name(0)).unwrap();
    segment[13] ^= 1; // The leader epoch.
    fs::write(dir.path().join(log_name(0)), segment).unwrap();
    let result = run_with(&mut log, model.plan(0..3, 0, 10), |_, _| panic!("replaced"));
    assert!(matches!(result, Err(Error::Damaged { .. })), "{result:?}");
}

#[test]
fn segments_that_retention_has_removed_do_not_come_back() {
    let (dir, model) = (tempfile::tempdir().unwrap(), with_keys([1; 10]));
    let mut log = model.log(dir.path(), 2_000);
    let replace = |log: &mut StreamLog, new| {
        log.advance_start(10).unwrap();
        log.remove_old_segments().unwrap();
        assert!(matches!(log.replace(new), Err(Error::OutOfRange { .. })));
    };
    run_with(&mut log, model.plan(0..10, 0, 10), replace).unwrap();
    assert_eq!(Vec::from_iter(image(dir.path()).into_keys()).len(), 2);
}

#[test]
fn compacted_topics_need_keys_and_ascending_offsets() {
    let keyed = with_keys([1]).records[&0].clone();
    let encode = |records: &[Record]| records::encode(records, ProducerStamp::NONE);
    let two = encode(&[keyed.clone(), keyed.clone()]);
    let validate = |batch: &[u8]| validation::ValidBatch::new(batch.to_vec().into(), 0);
    assert!(validate(&two).unwrap().has_keys);
    let keyless = encode(&[keyed.clone(), Record::default()]);
    assert!(!validate(&keyless).unwrap().has_keys);
    let same_offset = encode(&[keyed])[HEADER_BYTES..].repeat(2);
    let wrong = batch::with_records(&two, 0, &same_offset, 2, 0);
    assert_eq!(validate(&wrong), Err(validation::Invalid::Record(1)));
}

#[test]
fn a_pass_ends_at_the_first_key_beyond_its_limit() {
    let (dir, mut model) = (tempfile::tempdir().unwrap(), Model::default());
    let records = ["a", "b", "a", "c", "d"].map(|key| Record {
        key: Some(key.into()),
        value: Some("v".into()),
        ..Record::default()
    });
    model.add(records::encode(&records, ProducerStamp::NONE));
    let mut log = model.log(dir.path(), 4_096);
    let compacted = run(&mut log, model.plan(0..model.end, 0, 2));
    assert_eq!((compacted.end, compacted.removed), (3, 1));
}
