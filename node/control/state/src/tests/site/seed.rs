//! A standby gets its keys from a snapshot of the primary.

use super::*;
use kv::site::{KeyBatch, SeedReader};

fn pages(primary: &TestState) -> Vec<KeyBatch> {
    let mut reader = SeedReader::new(&primary.0).unwrap();
    std::iter::from_fn(|| reader.next_page().unwrap()).collect()
}

/// A primary that has changed since these pages, and a standby that has started their seed.
fn started() -> (TestState, TestState, Vec<KeyBatch>) {
    let (mut primary, mut standby) = synced_pair(None);
    primary.op(write(0, 0));
    primary.op(write(3, 0b110));
    for key in ["x", "y", "z"] {
        primary.op(Op::Put(put(key, "v".repeat(200_000).leak())));
    }
    let pages = pages(&primary);
    assert_eq!(pages.len(), 4);
    primary.op(write(2, 0b11));
    primary.op(Op::Put(put("z", "new")));
    standby.site(SiteStep::StartSeed(pages[0].revision));
    (primary, standby, pages)
}

#[test]
fn standby_follows_from_the_revision_of_its_seed() {
    let (primary, mut standby, pages) = started();
    let revision = pages[0].revision;
    let from_primary = SiteStep::StartCopy(Nothing {});
    assert_eq!(standby.try_site(from_primary), Some(Refusal::Conflict));
    for page in pages {
        assert_eq!(standby.all_keys().unwrap().0, 1);
        // The second time after a lost response.
        (0..2).for_each(|_| standby.site(SiteStep::Seed(page.clone().into())));
    }
    (0..4).for_each(|_| standby.site(SiteStep::Continue(Nothing {})));
    assert_eq!(standby.all_keys().unwrap().0, revision);
    assert_eq!(lease(&standby.0, LeaseId(1)).unwrap().unwrap().ttl_ms, 9);
    assert!(!standby.pull(&primary, 1_000));
    assert_eq!(standby.all_keys().unwrap(), primary.all_keys().unwrap());
    let older = SiteStep::StartSeed(revision);
    assert_eq!(standby.try_site(older), Some(Refusal::Conflict));
}

#[test]
fn primary_continues_a_seed_that_was_given_up() {
    let (primary, mut standby, pages) = started();
    standby.site(SiteStep::Seed(pages[0].clone().into()));
    let from = feed(&standby.0, &FeedQuery::Position).unwrap().cursor;
    let bytes_max = 1_000;
    let next = feed(&primary.0, &FeedQuery::Keys { from, bytes_max }).unwrap();
    let op = Some(Op::Site(SiteCommand {
        step: Some(SiteStep::Keys(next.batch.into())),
        ..SiteCommand::default()
    }));
    let refusals = [1, 1 << 50].map(|time_ms| {
        refusal(&standby.run(Command {
            op: op.clone(),
            time_ms,
            ..Command::default()
        }))
    });
    assert_eq!(refusals, [Some(Refusal::Conflict), None]);
    let late = SiteStep::Seed(pages[1].clone().into());
    assert_eq!(standby.try_site(late), Some(Refusal::Conflict));
    while !standby.pull(&primary, 1_000) {}
    assert_eq!(standby.all_keys().unwrap(), primary.all_keys().unwrap());
}

#[test]
fn history_id_changes_when_a_site_drops_its_keys() {
    let current = |site: &TestState| feed(&site.0, &FeedQuery::Position).unwrap().history_id;
    let of_snapshot = |site: &TestState| SeedReader::new(&site.0).unwrap().seed.history_id;
    let unpaired = current(&TestState::new());
    let (mut primary, mut standby) = synced_pair(None);
    let (old, copied) = (current(&primary), current(&standby));
    assert_eq!((old, of_snapshot(&primary)), (unpaired, Some(old)));
    assert_ne!(copied, unpaired);

    standby.start_promotion(true);
    standby.site(SiteChange::EndPromotion { is_complete: false });
    assert_eq!(current(&standby), copied);
    primary.site(SiteChange::Observe(standby.site_state()));
    primary.site(SiteChange::Rejoin { epoch: 1 });
    assert_eq!(of_snapshot(&primary), None);
    while !primary.pull(&standby, 100) {}
    assert_ne!(current(&primary), old);
    assert_eq!(of_snapshot(&primary), Some(current(&primary)));
}

#[test]
fn progress_from_before_an_older_seed_is_refused() {
    let mut primary = TestState::new().paired(true, None);
    let mut standby = TestState::new().paired(false, None);
    primary.op(Op::Put(put("a", "1")));
    let pages = pages(&primary);
    primary.op(Op::Put(put("a", "2")));
    while !standby.pull(&primary, 1_000) {}
    let progress = SiteChange::Progress {
        synced_ms: Some(5),
        primary_revision: 2,
        lag_bytes: 0,
    };
    standby.site(SiteStep::StartSeed(1));
    assert_eq!(standby.try_site(progress.clone()), Some(Refusal::Conflict));
    for page in pages {
        standby.site(SiteStep::Seed(page.into()));
    }
    (0..4).for_each(|_| standby.site(SiteStep::Continue(Nothing {})));
    assert_eq!(standby.all_keys().unwrap().0, 1);
    assert_eq!(standby.try_site(progress.clone()), Some(Refusal::Conflict));
    while !standby.pull(&primary, 1_000) {}
    standby.site(progress);
}
