//! The leader keeps the endpoints and the CA of the other site up to date.
//!
//! The addresses that the other site advertises may be unreachable from here, for example behind
//! NAT, and each attempt at one would use up a part of the primary's lease. So an address is added
//! only after it has responded.

use crate::Context;
use crate::peer::Peer;
use api_types::Call;
use api_types::cluster::Discovery;
use api_types::operations::Discover;
use client::{Client, ClientRequest};
use cluster_types::site::{ENDPOINTS_MAX, SitePeer};
use futures::future::join_all;
use state::cluster::SiteChange;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(3);

/// Never returns.
pub(crate) async fn run(context: &Context) {
    // An update restarts the work of the site, which would prolong a failover.
    if context.term.is_none() || context.site.promotion.is_some() {
        return std::future::pending().await;
    }
    let (known, mut peer) = (&context.site.peer, Peer::new(context, TIMEOUT));
    let mut turn = 0;
    loop {
        if let Ok(client) = peer.client().await {
            match discover(&client, known, &known.endpoints[turn]).await {
                None => turn = (turn + 1) % known.endpoints.len(),
                Some(found) if found == *known => {}
                Some(found) => {
                    let (from, to) = (Box::new(known.clone()), Box::new(found));
                    // After a failure, the next round finds the same difference.
                    context
                        .commit(SiteChange::UpdatePeer { from, to })
                        .await
                        .ok();
                }
            }
        }
        context.env.clock.sleep(INTERVAL).await;
    }
}

async fn discover(client: &Client, known: &SitePeer, endpoint: &str) -> Option<SitePeer> {
    let mut found = ask(client, known, endpoint).await?;
    found.endpoints.truncate(ENDPOINTS_MAX);
    let (old, members) = (&known.endpoints, &found.endpoints);
    let mut probes = Vec::new();
    for address in old.iter().chain(members) {
        if old.contains(address) != members.contains(address) {
            probes.push(async move { ask(client, known, address).await.map(|_| address.clone()) });
        }
    }
    let responding = Vec::from_iter(join_all(probes).await.into_iter().flatten());
    Some(SitePeer {
        endpoints: merge(old, members, &responding),
        // Only a CA that was learned over TLS can be trusted.
        authority: known
            .authority
            .clone()
            .map(|old| found.authority.unwrap_or(old)),
        ..known.clone()
    })
}

/// None also if another cluster uses the address now.
async fn ask(client: &Client, peer: &SitePeer, endpoint: &str) -> Option<Discovery> {
    let request = ClientRequest::from(Call::<Discover>::new()).within(TIMEOUT);
    let response = client.send_at(endpoint, &request).await.ok()?;
    let found: Discovery = serde_json::from_slice(&response.body).ok()?;
    (found.cluster_id == peer.cluster_id).then_some(found)
}

/// A silent address that no member advertises is that of a removed manager, or an alias of one that
/// is down. It is dropped when no member needs an alias.
fn merge(old: &[String], members: &[String], responding: &[String]) -> Vec<String> {
    let mut merged = old.to_vec();
    merged.extend(responding.iter().filter(|new| !old.contains(new)).cloned());
    if members.iter().all(|member| merged.contains(member)) {
        merged.retain(|address| members.contains(address) || responding.contains(address));
    }
    merged.truncate(ENDPOINTS_MAX);
    merged
}

#[test]
fn reachable_members_are_added_and_removed_ones_dropped() {
    let list = |letters: &str| Vec::from_iter(letters.chars().map(String::from));
    for (old, members, responding, expected) in [
        ("a", "abc", "bc", "abc"),
        ("a", "abc", "b", "ab"),
        ("abc", "bcd", "d", "bcd"),
        ("x", "abc", "xabc", "xabc"),
        ("xyz", "abc", "x", "xyz"),
    ] {
        assert_eq!(
            merge(&list(old), &list(members), &list(responding)),
            list(expected)
        );
    }
}
