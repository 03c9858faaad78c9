//! Pairs two clusters, and fails over between them. The managers carry out a failover, so it ends
//! also if the operator's program does not.

pub mod drill;
pub mod export;
mod export_topics;
pub mod seed;

use api_types::Call;
use api_types::access::ApiKeyRequest;
use api_types::operations::{
    CreateApiKey, ListApiKeys, ListTopics, PairSite, PromoteSite, ReadSiteState, RevokeApiKey,
    ShowSite,
};
use api_types::params::API_KEY;
use api_types::site::{
    Failover, PairRequest, Promotion, SiteAnswer, SiteInfo, SitePeer, SiteRole, SiteWitness,
};
use client::remote::{Error, Remote};
use cluster_types::site::{FOLLOWER_USER_PREFIX, PEER_USER};
use cluster_types::site_topics::matches;
use rand_core::Rng;
use rt::Env;
use serde_json::json;
use std::time::Duration;

const LEASE_DEFAULT_MS: u64 = 10_000;

/// What the default of `--max-loss` allows besides three leases. The third is for a new leader of
/// the standby or a restart of the witness, which each wait for a lease again.
const LOSS_MARGIN_MS: u64 = 10_000;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time for elections and for the installation of a copy, after which `failover` stops waiting.
const FAILOVER_MARGIN: Duration = Duration::from_secs(60);

/// How long a planned failover waits for the feature level of the primary.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

const UPGRADE_HINT: &str = "first upgrade that site, and run `seaworthy cluster upgrade` there";

/// What the operator wants of a pair. What is not given stays as it is.
pub struct PairOptions {
    /// Whether a primary that is cut off stops by a lease.
    pub has_lease: Option<bool>,
    pub lease_ms: Option<u64>,
    /// The address of the witness.
    pub witness: Option<String>,
    pub witness_token: Option<String>,
    pub no_witness: bool,
    pub auto_failover: bool,
    /// No automatic failover if it could lose the writes of a longer time.
    pub loss_max_ms: Option<u64>,
    /// Patterns of the followed topics.
    pub topics: Option<Vec<String>>,
    /// Replaces what the standby has.
    pub discard: bool,
}

/// The settings of a pair.
pub struct Paired {
    pub lease_ms: Option<u64>,
    pub witness: Option<SiteWitness>,
    pub topics: Vec<String>,
}

/// The end of an attempt to fail over.
pub struct Promoted {
    pub site: SiteInfo,
    /// None if the site has not taken over, or not yet.
    pub failover: Option<Failover>,
    pub took: Duration,
}

/// One of the clusters of a pair, or its follower.
pub struct Member {
    remote: Remote,
    /// How the other site reaches it.
    pub address: SitePeer,
    pub status: SiteAnswer,
}

impl Member {
    /// `authority` is the fingerprint by which the other site recognizes this one.
    pub async fn read(
        name: &str,
        remote: Remote,
        authority: Option<String>,
    ) -> Result<Self, Error> {
        let (status, _) = remote.call(Call::<ShowSite>::new()).await?;
        let address = SitePeer {
            cluster_id: status.cluster_id,
            name: name.to_owned(),
            endpoints: remote.working_endpoints(),
            authority,
        };
        Ok(Member {
            remote,
            address,
            status,
        })
    }

    /// Pairs this site, with a new API key of `peer` instead of the earlier ones.
    async fn pair(&self, peer: &Member, mut request: PairRequest) -> Result<(), Error> {
        let mut id = None;
        let user = if request.is_follower {
            format!("{FOLLOWER_USER_PREFIX}{}", request.name)
        } else {
            PEER_USER.to_owned()
        };
        if peer.remote.has_api_key {
            let wanted = ApiKeyRequest {
                user: user.clone(),
                grants: vec!["replicate".to_owned()],
                ttl_ms: None,
                member: None,
            };
            let (key, _) = peer
                .remote
                .call(Call::<CreateApiKey>::new().body(&wanted))
                .await?;
            (id, request.peer_key) = (Some(key.id), Some(key.key));
        }
        let paired = self
            .remote
            .send(Call::<PairSite>::new().body(&request))
            .await;
        if let Err(error) = paired {
            if let Some(id) = id.filter(|_| !error.outcome_unknown) {
                // If this fails, the next pairing revokes the key.
                drop(
                    peer.remote
                        .send(Call::<RevokeApiKey>::new().with(&API_KEY, id))
                        .await,
                );
            }
            return Err(error.into());
        }
        revoke_peer_keys(&peer.remote, &user, id).await
    }
}

/// Makes `standby` follow `primary`, or changes the settings of their pair.
pub async fn pair(
    primary: &Member,
    standby: &Member,
    options: &PairOptions,
    env: &Env,
) -> Result<Paired, Error> {
    // New each time, so that nothing counts which the witness has heard before.
    let pairing = env.rngs.stream("site.pairing").next_u64();
    let token = options.witness_token.as_ref();
    let witness_token = token.map(|token| format!("{token}.{pairing}"));
    let existing = existing_pair(primary, standby)?;
    if existing.is_none() {
        check_levels(primary, standby).await?;
    }

    let known_lease_ms = existing.and_then(|site| site.lease_ms);
    let lease_ms = match options.has_lease {
        None => known_lease_ms,
        Some(false) => None,
        Some(true) => options
            .lease_ms
            .or(known_lease_ms)
            .or(Some(LEASE_DEFAULT_MS)),
    };
    let witness = witness(options, existing, lease_ms)?;
    let topics = options
        .topics
        .as_deref()
        .or(existing.map(patterns))
        .unwrap_or_default();
    let standby_site = existing.and(standby.status.site.as_ref());
    if let Some(site) = standby_site.filter(|_| !options.discard) {
        check_standby(&standby.remote, site, topics).await?;
    }
    // Exact in JSON.
    let random = env.rngs.stream("site").next_u64() >> 11;
    // A new standby comes first: it is the one that may refuse. Later the primary does: it must
    // leave a witness before the standby does.
    let mut order = [(standby, primary, false), (primary, standby, true)];
    if existing.is_some() {
        order.reverse();
    }
    for (site, peer, is_primary) in order {
        let request = PairRequest {
            pair: existing.map_or(random, |site| site.state.pair),
            name: site.address.name.clone(),
            is_primary,
            peer: peer.address.clone(),
            is_follower: false,
            peer_key: None,
            lease_ms,
            witness: witness.clone(),
            witness_token: witness_token.clone(),
            topics: topics.to_vec(),
            discard: options.discard,
        };
        site.pair(peer, request).await?;
    }
    Ok(Paired {
        lease_ms,
        witness,
        topics: topics.to_vec(),
    })
}

/// Makes a third cluster follow one site of a pair.
pub async fn follow(source: &Member, follower: &Member, discard: bool) -> Result<(), Error> {
    let (name, source_name) = (&follower.address.name, &source.address.name);
    let Some(site) = source.status.site.as_ref().filter(|site| !site.is_follower) else {
        let message = format!("{source_name} is not one of the two sites of a pair");
        return Err(Error::local(message, "see `seaworthy site pair`"));
    };
    if [source.status.cluster_id, site.peer.cluster_id].contains(&follower.status.cluster_id) {
        let message = format!("{name} is a site of this pair");
        return Err(Error::usage(message, "name a third cluster"));
    }
    check_levels(source, follower).await?;

    let request = json!({
        "pair": site.state.pair,
        "name": name,
        "is_primary": false,
        "is_follower": true,
        "peer": source.address,
        "discard": discard,
    });
    let request = serde_json::from_value(request).expect("the other fields are optional");
    follower.pair(source, request).await
}

/// Refuses a planned failover after which the old primary could not follow the new one.
///
/// A primary that does not respond passes: the failover itself then fails, and says what it would
/// lose.
pub async fn check_planned_failover(
    standby: &Remote,
    site: &SiteInfo,
    primary: &Remote,
) -> Result<(), Error> {
    let level = feature_level(standby).await?;
    let read = primary.clock.timeout(LEVEL_TIMEOUT, feature_level(primary));
    match read.await {
        Ok(Ok(lower)) if lower < level => Err(Error::local(
            format!(
                "site {} has feature level {lower}, so it could not follow site {}, which has level {level}",
                site.peer.name, site.name
            ),
            format!("{UPGRADE_HINT}; or add --accept-loss to run without a standby until then"),
        )),
        _ => Ok(()),
    }
}

/// Asks the standby to take over, and waits until it has done so or has given up.
pub async fn failover(standby: &Remote, promotion: &Promotion) -> Result<Promoted, Error> {
    let began = standby.clock.now();
    let before = show(standby).await?;
    standby
        .call(Call::<PromoteSite>::new().body(promotion))
        .await?;
    let lease = Duration::from_millis(before.lease_ms.unwrap_or(0));
    let has_ended = |site: &SiteInfo| match site.state.role {
        SiteRole::Primary => site.refusal.is_none() || site.problem.is_some(),
        role => role != SiteRole::Promoting,
    };
    let limit = Duration::from_millis(promotion.wait_ms) + 3 * lease + FAILOVER_MARGIN;
    let site = wait_for(standby, limit, has_ended).await?;
    let failover = site
        .state
        .failover
        .filter(|done| done.epoch > before.state.epoch);
    let took = standby.clock.now().since(began);
    Ok(Promoted {
        site,
        failover,
        took,
    })
}

/// The site, which must be fenced, and the failover that has fenced it.
pub async fn fenced(remote: &Remote) -> Result<(SiteInfo, Failover), Error> {
    // A site that has just started needs a moment to learn of the failover.
    let site = wait_for(remote, remote.timeout, |site| !site.state.role.is_active()).await?;
    let (name, state) = (&site.name, site.state);
    let Some(failover) = state.failover.filter(|_| state.role == SiteRole::Fenced) else {
        let hint =
            "a former primary is fenced when it reaches the new one: see `seaworthy site status`";
        return Err(Error::local(
            format!("site {name} is {}, not fenced", state.role),
            hint,
        ));
    };
    Ok((site, failover))
}

/// The site of a paired cluster.
pub async fn show(remote: &Remote) -> Result<SiteInfo, Error> {
    wait_for(remote, Duration::ZERO, |_| true).await
}

/// The followed topics.
pub fn patterns(site: &SiteInfo) -> &[String] {
    site.topics.as_ref().map_or(&[], |topics| &topics.patterns)
}

/// What keeps the copy of the followed topics from being complete.
pub fn topic_problems(site: &SiteInfo) -> Vec<String> {
    let Some(topics) = &site.topics else {
        return Vec::new();
    };
    let incomplete = topics
        .copies
        .iter()
        .filter(|copies| copies.synced_ms().is_none());
    let incomplete = incomplete.map(|_| "there is no complete copy of the topics yet".to_owned());
    let problem = topics.problem.iter();
    let problem = problem.filter(|problem| Some(*problem) != site.problem.as_ref());
    incomplete.chain(problem.cloned()).collect()
}

/// Refuses a site that would copy nothing, because it cannot read what its source writes.
async fn check_levels(source: &Member, follower: &Member) -> Result<(), Error> {
    let needed = feature_level(&source.remote).await?;
    let level = feature_level(&follower.remote).await?;
    if level >= needed {
        return Ok(());
    }

    let message = format!(
        "site {} has feature level {level}, so it cannot follow site {}, which has level {needed}",
        follower.address.name, source.address.name
    );
    Err(Error::local(message, UPGRADE_HINT))
}

async fn feature_level(site: &Remote) -> Result<u32, Error> {
    let (source, _) = site.call(Call::<ReadSiteState>::new()).await?;
    Ok(source.feature_level)
}

/// Refuses new patterns that the standby would refuse after the primary has accepted them. With
/// different patterns, no topic is copied.
async fn check_standby(standby: &Remote, site: &SiteInfo, wanted: &[String]) -> Result<(), Error> {
    let followed = patterns(site);
    if wanted.iter().all(|pattern| followed.contains(pattern)) {
        return Ok(());
    }
    let (list, _) = standby.list(Call::<ListTopics>::new()).await?;
    let mut names = list.topics.iter().map(|topic| &topic.name);
    match names.find(|name| matches(wanted, name) && !matches(followed, name)) {
        Some(topic) => Err(Error::local(
            format!(
                "site {} has a topic {topic}, which would be deleted on a standby",
                site.name
            ),
            "add --discard to replace it",
        )),
        None => Ok(()),
    }
}

async fn revoke_peer_keys(
    remote: &Remote,
    user: &str,
    except: Option<String>,
) -> Result<(), Error> {
    let (list, _) = remote.list(Call::<ListApiKeys>::new()).await?;
    for key in list.keys {
        if key.user == user && key.revoked_ms.is_none() && Some(&key.id) != except.as_ref() {
            remote
                .call(Call::<RevokeApiKey>::new().with(&API_KEY, key.id))
                .await?;
        }
    }
    Ok(())
}

fn witness(
    options: &PairOptions,
    existing: Option<&SiteInfo>,
    lease_ms: Option<u64>,
) -> Result<Option<SiteWitness>, Error> {
    let Some(address) = options.witness.clone() else {
        let known = existing.and_then(|site| site.witness.as_ref());
        return match known.filter(|_| !options.no_witness) {
            None => Ok(None),
            Some(known) => Err(Error::usage(
                format!("this pair has the witness {}", known.address),
                "repeat --witness and its options, or add --no-witness",
            )),
        };
    };
    let default_ms = lease_ms
        .unwrap_or(0)
        .saturating_mul(3)
        .saturating_add(LOSS_MARGIN_MS);
    let loss_max_ms = options.loss_max_ms.unwrap_or(default_ms);
    Ok(Some(SiteWitness {
        address,
        loss_max_ms: options.auto_failover.then_some(loss_max_ms),
    }))
}

/// The primary's site, if the two clusters are a pair already. An error if they cannot become one.
fn existing_pair<'a>(primary: &'a Member, standby: &Member) -> Result<Option<&'a SiteInfo>, Error> {
    if primary.status.cluster_id == standby.status.cluster_id {
        return Err(Error::usage(
            "both contexts refer to the same cluster",
            "see `seaworthy context ls`",
        ));
    }
    let Some(site) = &primary.status.site else {
        return Ok(None);
    };
    let (name, role) = (&primary.address.name, site.state.role);
    let other = standby.status.site.as_ref();
    if other.is_none_or(|other| other.state.pair != site.state.pair || other.is_follower) {
        let hint = format!("first run `seaworthy site remove --yes --context {name}`");
        return Err(Error::local(
            format!("site {name} belongs to another pair"),
            hint,
        ));
    }
    if !role.is_active() {
        return Err(Error::local(
            format!("site {name} is {role}, not the primary"),
            "change the roles with `seaworthy site failover`",
        ));
    }
    Ok(Some(site))
}

/// Reads the site until it is as wanted or the time is over, and returns the last state.
async fn wait_for(
    remote: &Remote,
    limit: Duration,
    is_done: impl Fn(&SiteInfo) -> bool,
) -> Result<SiteInfo, Error> {
    let end = remote.clock.now().plus(limit);
    loop {
        let answer = remote.call(Call::<ShowSite>::new()).await;
        let is_late = remote.clock.now() >= end;
        match answer.map(|(answer, _)| answer.site) {
            Ok(Some(site)) if is_late || is_done(&site) => return Ok(site),
            Ok(None) => {
                let message = "this cluster is not paired with another site";
                return Err(Error::local(message, "see `seaworthy site pair`"));
            }
            Ok(Some(_)) => {}
            Err(Error::Remote(error)) if error.retryable && !is_late => {}
            Err(error) => return Err(error),
        }
        remote.clock.sleep(POLL_INTERVAL).await;
    }
}
