//! Follows the offsets that consumer groups have committed. They have no history: the standby reads
//! the pages that have changed, and replaces its own.

use super::records::Partitions;
use super::{Followed, broker, offsets_group, own_fence};
use crate::Context;
use crate::peer::{Peer, conflict};
use api_types::Call;
use api_types::operations::ReadSiteOffsets;
use api_types::site_topics::{SiteOffsetsRequest, decode_data};
use base::error::Error;
use base::types::GroupId;
use std::collections::BTreeMap;
use stream::follow::OffsetsPage;

#[derive(Default)]
pub(super) struct Offsets {
    /// The primary's pages with their digests, in order.
    pages: Vec<(u64, OffsetsPage)>,
    /// When their read began.
    read_ms: u64,
    /// What the partition of this site has.
    stored: Option<(GroupId, Vec<OffsetsPage>)>,
    /// By the id of a copy: the time of the offsets that this round has stored.
    synced_ms: BTreeMap<u64, u64>,
}

/// The copy of a topic, as far as offsets depend on it.
struct Copied {
    id: u64,
    /// Of each partition.
    ends: Vec<i64>,
}

impl Offsets {
    pub(super) fn synced_ms(&self, topic_id: u64) -> Option<u64> {
        self.synced_ms.get(&topic_id).copied()
    }

    pub(super) async fn read(
        &mut self,
        context: &Context,
        peer: &mut Peer<'_>,
        fence: Option<u64>,
    ) -> Result<(), Error> {
        let read_ms = context.env.clock.wall_ms();
        // They were limited by older ends, so they say nothing together with newer records.
        self.synced_ms.clear();
        let (mut pages, mut after) = (Vec::new(), None);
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
                (self.pages, self.read_ms) = (pages, read_ms);
                return Ok(());
            }
        }
    }

    /// Stores the offsets that were read last, for the topics whose ends are known.
    pub(super) async fn store(
        &mut self,
        context: &Context,
        topics: &[Followed<'_>],
        partitions: &Partitions<'_>,
    ) -> Result<(), Error> {
        let copied = topics.iter().filter_map(|topic| {
            let (own, id) = (topic.own?, topic.primary.id);
            let ends = own.partitions.iter().map(|group| partitions.end(*group));
            let ends = ends.collect::<Option<_>>()?;
            // Otherwise the primary has removed it since the list was read.
            let is_read = self.pages.iter().all(|(_, page)| page.topics.contains(&id));
            is_read.then_some((id, Copied { id: own.id, ends }))
        });
        let copied: BTreeMap<u64, Copied> = copied.collect();
        let Some(group) = offsets_group(context).filter(|_| !copied.is_empty()) else {
            return Ok(());
        };
        let pages = self.pages.iter().map(|(_, page)| within(page, &copied));
        let pages: Vec<OffsetsPage> = pages.collect();
        let stored = self.stored.take().filter(|stored| stored.0 == group);
        let stored = stored.map(|stored| stored.1).unwrap_or_default();
        for page in &pages {
            if !stored.contains(page) {
                let storing =
                    broker(context)?.follow_offsets(group, own_fence(context), page.clone());
                storing.await.map_err(|code| {
                    conflict(format!(
                        "committed offsets cannot be stored ({code:?}): see `cluster health`"
                    ))
                })?;
            }
        }
        self.stored = Some((group, pages));
        self.synced_ms = copied
            .values()
            .map(|topic| (topic.id, self.read_ms))
            .collect();
        Ok(())
    }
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
