//! Routes with which operators pair sites and fail over. The crate `site` does the work.

pub(crate) mod feed;
pub(crate) mod services;
pub(crate) mod topics;

use crate::access::handle_for;
use crate::cluster::health::not_ready;
use crate::server::request::{ApiRequest, invalid};
use api_types::header::WriteHeader;
use api_types::site::{
    PairRequest, PrimaryAnswer, Promotion, RejoinRequest, SeedRequest, SiteAnswer, SiteInfo,
};
use base::error::{Code, Error};
use cluster_types::site::{ENDPOINTS_MAX, PEER_KEY_SECRET};
use identity::Fingerprint;
use kv::site::{Feed, FeedQuery, Phase};
use state::cluster::{Pairing, SiteChange};
use state::site::{SiteCommand, SiteStep};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// A lease must outlast an election in the standby.
const LEASE_MS: RangeInclusive<u64> = 3_000..=600_000;
/// The normal lag of a standby, and the time that it needs to ask the witness.
const LAG_NORMAL_MS: u64 = 5_000;
const WAIT_MS_MAX: u64 = 600_000;
/// Longest endpoint or API key, bytes.
const TEXT_LEN_MAX: usize = 260;

pub(crate) async fn show(call: ApiRequest) -> Result<SiteAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let handle = &call.api.handle;
    let position = handle.site_feed(FeedQuery::Position).await?;
    let site = cluster.site.as_deref().cloned().map(|site| {
        let follows = site.state.role.follows();
        let synced_ms = site.synced_ms.filter(|_| follows);
        let topics = crate::sites::topics::info(&site, call.api.clock.wall_ms());
        SiteInfo {
            name: site.name,
            state: site.state,
            peer: site.peer,
            is_follower: site.is_follower,
            lease_ms: site.lease_ms,
            witness: site.witness,
            topics,
            refusal: handle.not_primary(),
            synced_ms,
            lag_ms: synced_ms.map(|ms| call.api.clock.wall_ms().saturating_sub(ms)),
            lag_revisions: synced_ms
                .map(|_| site.primary_revision.saturating_sub(position.revision)),
            lag_bytes: follows.then_some(site.lag_bytes),
            is_copying: follows && position.phase() != Phase::Idle,
            problem: site.problem,
            witness_problem: site.witness_problem,
        }
    });
    Ok(SiteAnswer {
        cluster_id: handle.status().cluster_id,
        site,
        fresh,
    })
}

pub(crate) async fn primary(call: ApiRequest) -> Result<PrimaryAnswer, Error> {
    let handle = &call.api.handle;
    if let Some(error) = not_ready(&handle.status()) {
        return Err(error);
    }
    // Anybody may ask, so the error does not name the other site.
    // A cluster that was rebuilt or restored at the addresses of a lost site must get no clients.
    let is_site = handle.site().is_some() || handle.cluster().is_sole_site;
    if !is_site || handle.not_primary().is_some() {
        return Err(Error::new(
            Code::NotLeader,
            "this is not a primary site that accepts writes",
        ));
    }
    let epoch = handle.site().map_or(0, |site| site.state.epoch);
    Ok(PrimaryAnswer { epoch })
}

pub(crate) async fn pair(call: ApiRequest) -> Result<WriteHeader, Error> {
    let body: PairRequest = crate::services::secrets::body(&call)?;
    check_pair(&body).map_err(invalid)?;
    if !body.topics.is_empty() {
        ::topics::site::check_patterns(&body.topics).map_err(invalid)?;
        crate::topics::streams::broker(&call)?;
    }
    let keys = match body.witness_token {
        Some(token) => Some(format!("{}\n{token}", body.peer_key.unwrap_or_default())),
        None => body.peer_key,
    };
    let peer_key = match keys.map(|key| key.into_bytes().into()) {
        Some(key) => Some(
            call.api
                .handle
                .seal_secret(PEER_KEY_SECRET, 1, &key)
                .await?,
        ),
        None => None,
    };
    let pairing = Pairing {
        pair: body.pair,
        name: body.name,
        is_primary: body.is_primary,
        peer: body.peer,
        is_follower: body.is_follower,
        lease_ms: body.lease_ms,
        witness: body.witness,
        topics: BTreeSet::from_iter(body.topics).into_iter().collect(),
        peer_key,
        discard: body.discard,
    };
    commit(&call, SiteChange::Pair(Box::new(pairing))).await
}

fn check_pair(body: &PairRequest) -> Result<(), String> {
    let peer = &body.peer;
    service::check::name("the site's name", &body.name)?;
    service::check::name("the peer's name", &peer.name)?;
    if body.is_follower && (body.is_primary || body.lease_ms.is_some()) {
        return Err("a follower cannot be the primary or have a lease".to_owned());
    }
    let is_plain = |text: &String| {
        (1..=TEXT_LEN_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if !(1..=ENDPOINTS_MAX).contains(&peer.endpoints.len()) || !peer.endpoints.iter().all(is_plain)
    {
        return Err(format!(
            "the peer needs 1 to {ENDPOINTS_MAX} endpoints, each `host:port`"
        ));
    }
    if !body.peer_key.iter().all(is_plain) {
        return Err("`peer_key` is not an API key".to_owned());
    }
    if peer
        .authority
        .iter()
        .any(|text| text.parse::<Fingerprint>().is_err())
    {
        return Err("`authority` is not a fingerprint: copy it from `cluster auth`".to_owned());
    }
    if body.lease_ms.is_some_and(|ms| !LEASE_MS.contains(&ms)) {
        return Err("the lease must be 3 seconds to 10 minutes long".to_owned());
    }
    let (witness, lease_ms) = match (&body.witness, &body.witness_token, body.lease_ms) {
        (None, None, _) => return Ok(()),
        (Some(witness), Some(token), Some(ms)) if is_plain(&witness.address) && is_plain(token) => {
            (witness, ms)
        }
        _ => return Err("a witness needs mode `lease`, an address and a token".to_owned()),
    };
    // The standby waits for one lease, and the primary may then have another.
    let least_ms = 2 * lease_ms + LAG_NORMAL_MS;
    if witness.loss_max_ms.is_none_or(|ms| ms >= least_ms) {
        Ok(())
    } else {
        Err(format!(
            "with this lease, an automatic failover may lose the writes of {:.1} s: allow at least that, or shorten the lease",
            least_ms as f64 / 1e3
        ))
    }
}

pub(crate) async fn remove(call: ApiRequest) -> Result<WriteHeader, Error> {
    commit(&call, SiteChange::Remove).await
}

pub(crate) async fn promote(call: ApiRequest, body: Promotion) -> Result<WriteHeader, Error> {
    if body.wait_ms > WAIT_MS_MAX {
        return Err(invalid("a failover can wait at most 10 minutes"));
    }
    commit(&call, SiteChange::StartPromotion(body)).await
}

pub(crate) async fn rejoin(call: ApiRequest, body: RejoinRequest) -> Result<WriteHeader, Error> {
    commit(&call, SiteChange::Rejoin { epoch: body.epoch }).await
}

pub(crate) async fn seed(call: ApiRequest, body: SeedRequest) -> Result<WriteHeader, Error> {
    let Some(page) = api_types::text::from_text("page", None, body.page_base64)? else {
        return commit(&call, SiteStep::StartSeed(body.revision)).await;
    };
    let page = Feed::from_bytes(page).ok().map(|feed| feed.batch);
    match page.filter(|page| page.revision == body.revision && page.events.is_empty()) {
        Some(page) => commit(&call, SiteStep::Seed(Box::new(page))).await,
        None => Err(invalid("this is not a page of keys at `revision`")),
    }
}

pub(crate) async fn commit(
    call: &ApiRequest,
    step: impl Into<SiteStep>,
) -> Result<WriteHeader, Error> {
    let command = SiteCommand {
        step: Some(step.into()),
        ..SiteCommand::default()
    };
    let outcome = handle_for(call)
        .site_command(command, call.timeout())
        .await?;
    Ok(crate::keys::responses::write_header(&outcome))
}
