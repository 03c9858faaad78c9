//! Follows the offsets that consumer groups have committed. They have no history: the standby reads
//! the pages that have changed, and replaces its own when their cut is committed.

use super::records::Partitions;
use super::{Followed, broker, cuts, offsets_group, own_fence};
use crate::Context;
use crate::peer::{Peer, conflict};
use api_types::Call;
use api_types::operations::ReadSiteOffsets;
use api_types::site_topics::{SiteOffsetsRequest, decode_data};
use base::error::Error;
use base::types::GroupId;
use std::collections::BTreeMap;
use stream::ErrorCode;
use stream::cut::{Cut, Step};
use stream::follow::OffsetsPage;

#[derive(Default)]
pub(super) struct Offsets {
    /// The primary's pages with their digests, in order.
    pages: Vec<(u64, OffsetsPage)>,
    /// What the partition of this site has of the last cut.
    stored: Stored,
    /// What it has when the next cut is confirmed.
    staged: Stored,
    /// What it has of the topics that are in no cut yet.
    uncut: Stored,
    /// Whether the next cut changes a page.
    has_changes: bool,
}

/// None if it is not known.
type Stored = Option<(GroupId, Vec<OffsetsPage>)>;

/// A cut of the primary.
pub(super) struct Reading {
    pub(super) cut: Cut,
    pub(super) cut_base64: String,
    /// When its read began.
    pub(super) time_ms: u64,
    /// The fence of that request.
    pub(super) fence: Option<u64>,
}

/// The copy of a topic, as far as offsets depend on it.
struct Copied {
    id: u64,
    /// Of each partition.
    ends: Vec<i64>,
}

impl Offsets {
    pub(super) async fn read(
        &mut self,
        context: &Context,
        peer: &mut Peer<'_>,
        fence: Option<u64>,
    ) -> Result<Reading, Error> {
        let time_ms = context.env.clock.wall_ms();
        let (mut pages, mut after, mut last_commit) = (Vec::new(), None, None);
        loop {
            let known = self.pages.iter().find(|(_, page)| page.after == after);
            let request = SiteOffsetsRequest {
                after: after.clone(),
                digest: known.map(|(digest, _)| *digest),
                fence,
                is_forwarded: false,
            };
            let answer = peer
                .call(Call::<ReadSiteOffsets>::new().body(&request))
                .await?;
            peer.check_primary(&answer.source)?;
            let cut_base64 = answer.cut_base64;
            let cut = Cut::from_bytes(&decode_data(cut_base64.clone())?).map_err(conflict)?;
            if *last_commit.get_or_insert(cut.last_commit) != cut.last_commit {
                return Err(conflict("the primary's coordinator has changed".into()));
            }
            let page = match answer.data_base64 {
                Some(data) => {
                    context.count_bytes(data.len() as u64);
                    OffsetsPage::from_bytes(decode_data(data)?).ok()
                }
                None => known.map(|(_, page)| page.clone()),
            };
            let is_next = |page: &OffsetsPage| {
                page.after == after && (page.last.is_none() || page.last > after)
            };
            let page = page.filter(is_next);
            let page =
                page.ok_or_else(|| conflict("the primary's offsets are malformed".into()))?;
            after = page.last.clone();
            pages.push((answer.digest, page));
            if after.is_none() {
                self.pages = pages;
                return Ok(Reading {
                    cut,
                    cut_base64,
                    time_ms,
                    fence,
                });
            }
        }
    }

    /// Stores the offsets of the topics without a complete copy at once. After a rejoin, this also
    /// replaces lost offsets before their records are dropped.
    pub(super) async fn store_uncut(
        &mut self,
        context: &Context,
        topics: &[Followed<'_>],
        partitions: &Partitions<'_>,
    ) -> Result<(), Error> {
        let uncut = Vec::from_iter(topics.iter().filter(|topic| topic.copy.synced_ms.is_none()));
        let known = self.uncut.take();
        let Some(group) = offsets_group(context).filter(|_| !uncut.is_empty()) else {
            return Ok(());
        };
        let pages = self.pages_of(&uncut, |groups| Some(partitions.ends(groups)));
        for page in changed(&pages, group, known) {
            let storing = broker(context)?.follow_offsets(group, own_fence(context), page);
            storing.await.map_err(not_stored)?;
        }
        self.uncut = Some((group, pages));
        Ok(())
    }

    /// Stages the offsets that were read last, for the next cut.
    pub(super) async fn stage(
        &mut self,
        context: &Context,
        topics: &[&Followed<'_>],
        partitions: &Partitions<'_>,
    ) -> Result<(), Error> {
        let group = offsets_group(context).ok_or(ErrorCode::CoordinatorNotAvailable);
        let (group, known) = (group.map_err(not_stored)?, self.stored.take());
        if known.is_none() {
            // An earlier attempt may have left pages.
            cuts::send(context, group, None).await.map_err(not_stored)?;
        }
        let pages = self.pages_of(topics, |groups| partitions.cut_ends(groups));
        self.has_changes = false;
        for page in changed(&pages, group, known) {
            self.has_changes = true;
            let staging = cuts::send(context, group, Some(Step::Stage(page)));
            staging.await.map_err(not_stored)?;
        }
        self.staged = Some((group, pages));
        Ok(())
    }

    /// The cut is committed: its offsets replace the stored ones.
    pub(super) async fn confirm(&mut self, context: &Context) -> Result<(), Error> {
        let staged = self.staged.take();
        if let Some((group, _)) = staged.as_ref().filter(|_| self.has_changes) {
            cuts::send(context, *group, None)
                .await
                .map_err(not_stored)?;
        }
        self.stored = staged;
        Ok(())
    }

    fn pages_of(
        &self,
        topics: &[&Followed<'_>],
        ends_of: impl Fn(&[GroupId]) -> Option<Vec<i64>>,
    ) -> Vec<OffsetsPage> {
        let copied = topics.iter().filter_map(|topic| {
            let (own, id) = (topic.own?, topic.primary.id);
            let ends = ends_of(&own.partitions)?;
            // Otherwise the primary did not have it when the offsets were read.
            let is_read = self.pages.iter().all(|(_, page)| page.topics.contains(&id));
            is_read.then_some((id, Copied { id: own.id, ends }))
        });
        let copied: BTreeMap<u64, Copied> = copied.collect();
        self.pages
            .iter()
            .map(|(_, page)| within(page, &copied))
            .collect()
    }
}

/// The `pages` that the partition `group` may lack.
fn changed(pages: &[OffsetsPage], group: GroupId, known: Stored) -> Vec<OffsetsPage> {
    let (_, known) = known.filter(|known| known.0 == group).unwrap_or_default();
    pages
        .iter()
        .filter(|page| !known.contains(page))
        .cloned()
        .collect()
}

fn not_stored(code: ErrorCode) -> Error {
    conflict(format!(
        "committed offsets cannot be stored ({code:?}): see `cluster health`"
    ))
}

/// A page for this site: with the ids of the copies, and no offset beyond their records. `copied`
/// is by the primary's ids.
fn within(page: &OffsetsPage, copied: &BTreeMap<u64, Copied>) -> OffsetsPage {
    let mut page = page.clone();
    page.topics = copied.values().map(|topic| topic.id).collect();
    for group in &mut page.groups {
        group.commits.retain_mut(|commit| {
            let committed = &mut commit.committed;
            let number = usize::try_from(commit.partition).unwrap_or(usize::MAX);
            let copy = copied.get(&committed.topic_id);
            let Some((id, end)) = copy.and_then(|copy| Some((copy.id, *copy.ends.get(number)?)))
            else {
                return false;
            };
            committed.topic_id = id;
            if committed.offset > end {
                (committed.offset, committed.leader_epoch) = (end, -1);
            }
            true
        });
    }
    page
}

#[test]
fn no_offset_is_beyond_the_copied_records() {
    use stream::follow::GroupCommits;
    use stream::offsets::{Commit, Committed};
    let commit = |(topic_id, partition, offset, leader_epoch)| Commit {
        topic: "t".to_owned(),
        partition,
        committed: Committed {
            offset,
            leader_epoch,
            topic_id,
            ..Committed::default()
        },
    };
    let read = [(1, 0, 10, 3), (1, 1, 11, 3), (1, 2, 1, 3), (2, 0, 1, 3)];
    let page = OffsetsPage {
        groups: vec![GroupCommits {
            name: "g".to_owned(),
            commits: read.map(commit).into(),
        }],
        ..OffsetsPage::default()
    };
    let ends = vec![10, 10];
    let stored = within(&page, &[(1, Copied { id: 7, ends })].into());
    assert_eq!(stored.topics, [7]);
    let expected = [(7, 0, 10, 3), (7, 1, 10, -1)].map(commit);
    assert_eq!(stored.groups[0].commits, expected);
}
