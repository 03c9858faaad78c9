//! Compares the leases of a standby with the primary's, page by page. Leases have no history, and
//! their renewals are not followed: after a failover, each lease has its full time.

use crate::Context;
use crate::peer::Peer;
use api_types::Call;
use api_types::operations::ReadSiteLeases;
use api_types::site::SiteLeasesRequest;
use base::error::Error;
use kv::site::{Feed, FeedQuery, LeaseChanges, LeaseTtl};
use state::site::SiteStep;
use std::collections::BTreeMap;

pub(crate) async fn follow(context: &Context, peer: &mut Peer<'_>) -> Result<(), Error> {
    let mut next = Some(0);
    while let Some(from) = next {
        let own = context.handle.site_feed(FeedQuery::Leases { from }).await?;
        let digest = own.leases_digest;
        let call = Call::<ReadSiteLeases>::new().body(&SiteLeasesRequest { from, digest });
        let answer = peer.call(call).await?;
        let (_, primary) = peer.feed(answer)?;
        let mut last = last_covered(&own);
        if primary.leases_digest != digest {
            last = last.min(last_covered(&primary));
            let changes = differences(&own.leases, &primary.leases, last);
            context.commit(SiteStep::Leases(changes)).await?;
        }
        next = last.max(from).checked_add(1);
    }
    Ok(())
}

/// The highest id of which a page says whether it exists.
fn last_covered(page: &Feed) -> u64 {
    let last = page.leases.last().filter(|_| page.has_more_leases);
    last.map_or(u64::MAX, |lease| lease.id)
}

fn differences(own: &[LeaseTtl], primary: &[LeaseTtl], last: u64) -> LeaseChanges {
    let own = own.iter().filter(|lease| lease.id <= last);
    let mut own: BTreeMap<u64, u64> = own.map(|lease| (lease.id, lease.ttl_ms)).collect();
    let differs =
        |lease: &LeaseTtl| lease.id <= last && own.remove(&lease.id) != Some(lease.ttl_ms);
    LeaseChanges {
        put: primary.iter().copied().filter(differs).collect(),
        remove: own.into_keys().collect(),
    }
}

#[test]
fn leases_beyond_the_shorter_page_are_left_for_the_next_one() {
    let lease = |id, ttl_ms| LeaseTtl { id, ttl_ms };
    let own = [lease(1, 5), lease(2, 5), lease(3, 5), lease(9, 5)];
    let changes = differences(&own, &[lease(1, 5), lease(3, 0), lease(4, 5)], 4);
    assert_eq!(changes.put, [lease(3, 0), lease(4, 5)]);
    assert_eq!(changes.remove, [2]);
}
