//! `site`: pairs two clusters, and fails over between them. The managers carry out a failover, so
//! it ends also if the command does not.

pub mod args;
pub mod drill;
mod export;
mod follow;
mod seed;
mod services;
mod topics;

use crate::access::contexts;
use crate::args::{Global, Output};
use crate::context::{CommandOutput, Context, HostCommand};
use crate::exit::{Error, Exit};
use crate::remote::Remote;
use crate::services::spec_flags::to_millis;
use crate::sites::args::{Failover, Mode, Pair, Site};
use crate::sites::{
    export as site_export, follow as site_follow, seed as site_seed, services as site_services,
    topics as site_topics,
};
use crate::table;
use api_types::Call;
use api_types::access::ApiKeyRequest;
use api_types::operations::{
    CreateApiKey, ListApiKeys, PairSite, PromoteSite, RejoinSite, RemoveSite, RevokeApiKey,
    ShowSite,
};
use api_types::params::API_KEY;
use api_types::site::{
    self as types, PairRequest, Promotion, RejoinRequest, SiteAnswer, SiteInfo, SitePeer, SiteRole,
    SiteWitness,
};
use fleet::site::{FOLLOWER_USER_PREFIX, PEER_USER};
use rand_core::RngCore;
use serde_json::json;
use std::time::Duration;

const LEASE_DEFAULT: Duration = Duration::from_secs(10);
/// What the default of `--max-loss` allows besides three leases. The third is for a new leader of
/// the standby or a restart of the witness, which each wait for a lease again.
const LOSS_MARGIN_MS: u64 = 10_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for elections and for the installation of a copy, after which `failover` stops waiting.
const FAILOVER_MARGIN: Duration = Duration::from_secs(60);

pub(crate) async fn run(
    verb: Site,
    global: &Global,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let remote = || Remote::new(global, context);
    let answer = match verb {
        Site::Status => return status(&remote()?, output, context).await,
        Site::Drill(options) => {
            return Box::pin(crate::sites::drill::run(*options, remote, output, context)).await;
        }
        Site::Witness {
            data_dir,
            listen,
            metrics_listen,
        } => {
            return context
                .host(HostCommand::Witness {
                    data_dir,
                    listen,
                    metrics_listen,
                })
                .await;
        }
        Site::Pair(options) => pair(&options, global, context).await?,
        Site::Follow(options) => site_follow::run(&options, global, context).await?,
        Site::Seed { name, place } => site_seed::run(name, &place, global, context).await?,
        Site::Failover(options) => {
            failover(
                &options,
                &Remote::new(&named(global, &options.to), context)?,
            )
            .await?
        }
        Site::Rejoin { export, .. } => rejoin(export, global, context).await?,
        Site::Remove { .. } => remove(&remote()?).await?,
    };
    context.print(output, &answer)?;
    Ok(Exit::Ok)
}

/// The options that select the context `name`.
pub(crate) fn named(global: &Global, name: &str) -> Global {
    Global {
        context: Some(name.to_owned()),
        ..global.clone()
    }
}

/// One of the clusters of `site pair`.
pub(crate) struct Member {
    remote: Remote,
    /// How the other site reaches it.
    pub(crate) address: SitePeer,
    pub(crate) status: SiteAnswer,
}

impl Member {
    pub(crate) async fn read(
        name: &str,
        global: &Global,
        context: &Context,
    ) -> Result<Self, Error> {
        let global = named(global, name);
        let remote = Remote::new(&global, context)?;
        let (status, _) = remote.call(Call::<ShowSite>::new()).await?;
        let address = SitePeer {
            cluster_id: status.cluster_id,
            name: name.to_owned(),
            endpoints: remote.endpoints.clone(),
            authority: contexts::select(&global, context)?.authority,
        };
        if address.authority.is_none() {
            context.err(&format!(
                "warning: context {name} has no authority: this site is read without TLS\n"
            ));
        }
        Ok(Member {
            remote,
            address,
            status,
        })
    }

    /// Pairs this site, with a new API key of `peer` instead of the earlier ones.
    pub(crate) async fn pair(&self, peer: &Member, mut request: PairRequest) -> Result<(), Error> {
        let mut id = None;
        let user = match request.is_follower {
            true => format!("{FOLLOWER_USER_PREFIX}{}", request.name),
            false => PEER_USER.to_owned(),
        };
        if peer.remote.has_api_key {
            let wanted = ApiKeyRequest {
                user: user.clone(),
                grants: vec!["replicate".to_owned()],
                ttl_ms: None,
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

async fn pair(options: &Pair, global: &Global, context: &Context) -> Result<CommandOutput, Error> {
    let wanted = options
        .mode
        .or(options.witness.as_ref().map(|_| Mode::Lease));
    if (options.lease.is_some() || options.witness.is_some()) && wanted != Some(Mode::Lease) {
        return Err(Error::usage("--lease and --witness need --mode lease", ""));
    }
    let token = options
        .witness_token_file
        .as_deref()
        .map(|name| context.read(name));
    let token = token.transpose()?;
    // New each time, so that nothing counts which the witness has heard before.
    let pairing = context.env.rngs.stream("site.pairing").next_u64();
    let witness_token =
        token.map(|bytes| format!("{}.{pairing}", String::from_utf8_lossy(&bytes).trim()));
    let primary = Member::read(&options.primary, global, context).await?;
    let standby = Member::read(&options.standby, global, context).await?;
    let existing = existing_pair(&primary, &standby)?;
    let known_lease_ms = existing.and_then(|site| site.lease_ms);
    let lease_ms = match wanted {
        None => known_lease_ms,
        Some(Mode::Manual) => None,
        Some(Mode::Lease) => options
            .lease
            .map(to_millis)
            .or(known_lease_ms)
            .or(Some(to_millis(LEASE_DEFAULT))),
    };
    let witness = witness(options, existing, lease_ms)?;
    let topics = match existing.filter(|_| options.topics.is_empty() && !options.no_topics) {
        Some(site) => site_topics::patterns(site),
        None => &options.topics,
    };
    let standby_site = existing.and(standby.status.site.as_ref());
    if let Some(site) = standby_site.filter(|_| !options.discard) {
        site_topics::check_standby(&standby.remote, site, topics).await?;
    }
    // Exact in JSON.
    let random = context.env.rngs.stream("site").next_u64() >> 11;
    // A new standby comes first: it is the one that may refuse. Later the primary does: it must
    // leave a witness before the standby does.
    let mut order = [(&standby, &primary, false), (&primary, &standby, true)];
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
    let Pair {
        primary, standby, ..
    } = options;
    Ok(CommandOutput {
        json: json!({ "primary": primary, "standby": standby, "lease_ms": lease_ms, "witness": witness, "topics": topics }),
        text: format!(
            "sites {primary} and {standby} are paired, mode {}\nnot copied: {}; clients need credentials for both sites\nsee the progress with `seaworthy site status --context {standby}`\n",
            mode(lease_ms, witness.as_ref()),
            site_topics::not_copied(topics)
        ),
    })
}

fn witness(
    options: &Pair,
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
    let loss_max_ms = options.max_loss.map_or(default_ms, to_millis);
    Ok(Some(SiteWitness {
        address,
        loss_max_ms: options.auto_failover.then_some(loss_max_ms),
    }))
}

/// The primary's site, if the two clusters are a pair already. An error if they cannot become one.
fn existing_pair<'a>(primary: &'a Member, standby: &Member) -> Result<Option<&'a SiteInfo>, Error> {
    if primary.status.cluster_id == standby.status.cluster_id {
        return Err(Error::usage(
            "both contexts name the same cluster",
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
    match role.is_active() {
        true => Ok(Some(site)),
        false => Err(Error::local(
            format!("site {name} is {role}, not the primary"),
            "change the roles with `seaworthy site failover`",
        )),
    }
}

fn mode(lease_ms: Option<u64>, witness: Option<&SiteWitness>) -> String {
    let mode = lease_ms.map_or("manual".to_owned(), |ms| format!("lease ({})", seconds(ms)));
    let Some(witness) = witness else { return mode };
    let failover = match witness.loss_max_ms {
        Some(ms) => format!("automatic failover up to a loss of {}", seconds(ms)),
        None => "no automatic failover".to_owned(),
    };
    format!("{mode}, witness {}, {failover}", witness.address)
}

pub(crate) fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1e3)
}

async fn status(remote: &Remote, output: Output, context: &Context) -> Result<Exit, Error> {
    let (answer, mut json) = remote.call(Call::<ShowSite>::new()).await?;
    let Some(site) = answer.site else {
        let text = "this cluster is not paired with another site\n".to_owned();
        return context
            .print(output, &CommandOutput { json, text })
            .map(|()| Exit::CheckFailed);
    };
    let (state, peer) = (site.state, &site.peer);
    let tls = if peer.authority.is_some() {
        "TLS"
    } else {
        "no TLS"
    };
    let mut rows = vec![
        ("site", site.name.clone()),
        ("role", state.role.to_string()),
        ("epoch", state.epoch.to_string()),
        match site.is_follower {
            true => ("mode", "third site: it cannot take over".to_owned()),
            false => ("mode", mode(site.lease_ms, site.witness.as_ref())),
        },
        (
            "peer",
            format!("{} at {} ({tls})", peer.name, peer.endpoints.join(",")),
        ),
        ("revision", answer.fresh.revision.to_string()),
    ];
    let bytes = table::size(site.lag_bytes.unwrap_or(0));
    if let (Some(ms), Some(revisions)) = (site.lag_ms, site.lag_revisions) {
        rows.push((
            "lag",
            format!(
                "at most {}; {revisions} revisions ({bytes}) at the last contact",
                seconds(ms)
            ),
        ));
    }
    rows.extend(
        site.is_copying
            .then(|| ("full copy", format!("in progress, about {bytes}"))),
    );
    rows.extend(site_topics::status(&site));
    if state.role.follows() {
        rows.extend(site_services::rows(remote, &mut json).await);
    }
    if let Some(failover) = &state.failover {
        let how = if failover.is_automatic {
            " (automatic)"
        } else {
            ""
        };
        rows.push(("last failover", table::time(failover.time_ms) + how));
        rows.push(("its loss", loss(failover)));
        rows.extend(site_topics::loss(&site));
    }
    let problems: Vec<String> = role_problem(&site)
        .into_iter()
        .chain(site_topics::problems(&site))
        .chain(site.problem)
        .chain(site.witness_problem)
        .collect();
    let exit = if problems.is_empty() {
        Exit::Ok
    } else {
        Exit::CheckFailed
    };
    rows.extend(problems.into_iter().map(|problem| ("problem", problem)));
    let text = table::pairs(&rows);
    context.print(output, &CommandOutput { json, text })?;
    Ok(exit)
}

fn role_problem(site: &SiteInfo) -> Option<String> {
    let problem = match site.state.role {
        SiteRole::Primary if !site.state.has_standby => "no standby follows this site",
        SiteRole::Primary | SiteRole::Yielding => site.refusal.as_deref()?,
        SiteRole::Fenced if site.is_follower => {
            "this site has changes that a failover has lost: run `seaworthy site rejoin --export FILE`"
        }
        SiteRole::Follower if site.synced_ms.is_none() => "there is no complete copy yet",
        SiteRole::Fenced => {
            "the other site has taken over: run `seaworthy site rejoin --export FILE`"
        }
        _ if site.synced_ms.is_none() => {
            "there is no complete copy yet, so this site cannot take over"
        }
        SiteRole::Standby | SiteRole::Promoting | SiteRole::Follower => return None,
    };
    Some(problem.to_owned())
}

fn loss(failover: &types::Failover) -> String {
    let Some(loss) = failover.loss else {
        return "none".to_owned();
    };
    format!(
        "all revisions after {} (number unknown, at least {}), and other changes since {} ({} before the takeover)",
        failover.revision,
        loss.revisions_min,
        table::time(loss.since_ms),
        seconds(failover.time_ms.saturating_sub(loss.since_ms))
    )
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

async fn failover(options: &Failover, remote: &Remote) -> Result<CommandOutput, Error> {
    let began = remote.clock.now();
    let before = wait_for(remote, Duration::ZERO, |_| true).await?;
    let promotion = Promotion {
        wait_ms: to_millis(options.wait),
        accept_loss: options.accept_loss,
        accept_local_volumes: options.accept_local_volumes,
        without_witness: options.without_witness,
    };
    remote
        .call(Call::<PromoteSite>::new().body(&promotion))
        .await?;
    let lease = Duration::from_millis(before.lease_ms.unwrap_or(0));
    let has_ended = |site: &SiteInfo| match site.state.role {
        SiteRole::Primary => site.refusal.is_none() || site.problem.is_some(),
        role => role != SiteRole::Promoting,
    };
    let site = wait_for(
        remote,
        options.wait + 3 * lease + FAILOVER_MARGIN,
        has_ended,
    )
    .await?;
    let done = site
        .state
        .failover
        .filter(|done| done.epoch > before.state.epoch);
    let done = done.ok_or_else(|| not_promoted(&site, options))?;
    let rto_ms = to_millis(remote.clock.now().since(began));
    let mut rows = vec![
        ("primary", site.name.clone()),
        ("epoch", done.epoch.to_string()),
        (
            "RTO",
            format!("{} since this command started", seconds(rto_ms)),
        ),
        ("loss", loss(&done)),
    ];
    rows.extend(site_topics::loss(&site));
    let patterns = site_topics::patterns(&site);
    rows.push(("not copied", site_topics::not_copied(patterns)));
    rows.extend(site.refusal.clone().map(|reason| ("no writes", reason)));
    if done.loss.is_some() {
        let peer = &site.peer.name;
        let warning = format!("if {peer} runs, it accepts writes until it reaches this site");
        let is_unfenced =
            site.lease_ms.is_none() || (site.witness.is_some() && options.without_witness);
        rows.extend(is_unfenced.then_some(("warning", warning)));
        rows.push((
            "next",
            format!("when {peer} is back: seaworthy site rejoin --context {peer} --export FILE"),
        ));
    }
    Ok(CommandOutput {
        json: json!({ "primary": site.name, "rto_ms": rto_ms, "failover": done, "topics": site.topics, "refusal": site.refusal }),
        text: table::pairs(&rows),
    })
}

fn not_promoted(site: &SiteInfo, options: &Failover) -> Error {
    if site.state.role == SiteRole::Promoting {
        return Error::local(
            "the failover is still in progress",
            "see `seaworthy site status`",
        );
    }
    if let Some(witness) = site.witness.as_ref().filter(|_| options.accept_loss) {
        let (address, peer) = (&witness.address, &site.peer.name);
        return Error::local(
            format!(
                "failover cancelled: the witness {address} did not confirm it, so site {peer} may still have a lease"
            ),
            "see `seaworthy events`; repair the witness, or make sure that no client reaches that site and add --without-witness",
        );
    }
    let message = format!(
        "failover cancelled: site {} did not hand over in time; taking over now may lose the changes since {} ({} ago){}",
        site.peer.name,
        table::time(site.synced_ms.unwrap_or(0)),
        seconds(site.lag_ms.unwrap_or(0)),
        site_topics::risk(site),
    );
    let hint = match site.lease_ms {
        Some(_) => "use a longer --wait, or add --accept-loss",
        None => {
            "use a longer --wait; or make sure that no client reaches that site, and add --accept-loss"
        }
    };
    Error::local(message, hint)
}

async fn rejoin(
    export: Option<String>,
    global: &Global,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let remote = &Remote::new(global, context)?;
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
    let mut answer = match export {
        Some(path) => {
            let mut takeover = None;
            if site.topics.is_some() {
                let primary = Remote::new(&named(global, &site.peer.name), context)?;
                takeover = Some(site_topics::takeover(&primary, failover).await?);
            }
            site_export::write(path, &site, failover, takeover, remote, context).await?
        }
        None => CommandOutput {
            json: json!({}),
            text: String::new(),
        },
    };
    let request = RejoinRequest { epoch: state.epoch };
    remote
        .call(Call::<RejoinSite>::new().body(&request))
        .await?;
    let role = if site.is_follower {
        "follower"
    } else {
        "standby"
    };
    answer.text += &format!(
        "site {name} is a {role} and copies site {}\n",
        site.peer.name
    );
    Ok(answer)
}

async fn remove(remote: &Remote) -> Result<CommandOutput, Error> {
    let site = wait_for(remote, Duration::ZERO, |_| true).await?;
    let (_, json) = remote.call(Call::<RemoveSite>::new()).await?;
    if site.is_follower {
        let text = site_follow::removed(&site);
        return Ok(CommandOutput { json, text });
    }
    let (name, role, peer) = (site.name, site.state.role, site.peer.name);
    let text = format!(
        "site {name} was {role}, and now accepts writes alone; do not fail over to {peer}\n"
    );
    Ok(CommandOutput { json, text })
}
