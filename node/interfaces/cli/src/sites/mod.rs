//! `site`: pairs two clusters, and fails over between them, with [`operator::sites`].

pub mod args;
mod drill;
mod follow;
mod services;
mod topics;

use crate::access::contexts;
use crate::args::{Global, to_millis};
use crate::backups::args::StorageArgs;
use crate::connect::connect;
use crate::sites::args::{Failover, Mode, Pair, Site};
use crate::{CommandOutput, Context, Error, Exit, HostCommand, Output, table};
use api_types::Call;
use api_types::operations::{RejoinSite, RemoveSite, ShowSite};
use api_types::site::{self as types, Promotion, RejoinRequest, SiteInfo, SiteRole, SiteWitness};
use client::remote::Remote;
use operator::sites::export::{self, Exported};
use operator::sites::seed::{self, Seeded};
use operator::sites::{self, Member, PairOptions, Paired, Promoted};
use serde_json::json;

pub(crate) async fn run(
    verb: Site,
    global: &Global,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let remote = || connect(global, context);
    let answer = match verb {
        Site::Status => status(&remote()?).await?,
        Site::Drill(options) => {
            return Box::pin(drill::run(*options, remote, output, context)).await;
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
        Site::Follow(options) => follow::run(&options, global, context).await?,
        Site::Seed { name, place } => seed(name, &place, global, context).await?,
        Site::Failover(options) => {
            let standby = connect(&named(global, &options.to), context)?;
            if !options.accept_loss {
                check_planned_failover(&standby, global, context).await?;
            }
            failover(&options, &standby).await?
        }
        Site::Rejoin { export, .. } => rejoin(export, global, context).await?,
        Site::Remove { .. } => remove(&remote()?).await?,
    };
    context.print(output, &answer)
}

/// The options that select the context `name`.
fn named(global: &Global, name: &str) -> Global {
    Global {
        context: Some(name.to_owned()),
        ..global.clone()
    }
}

/// The cluster of the context `name`.
async fn member(name: &str, global: &Global, context: &Context) -> Result<Member, Error> {
    let global = named(global, name);
    let remote = connect(&global, context)?;
    let authority = contexts::select(&global, context)?.authority;
    let member = Member::read(name, remote, authority).await?;
    if member.address.authority.is_none() {
        context.note(&format!(
            "warning: context {name} has no CA fingerprint: this site is read without TLS"
        ));
    }
    Ok(member)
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
    let names_topics = !options.topics.is_empty() || options.no_topics;
    let settings = PairOptions {
        has_lease: wanted.map(|mode| mode == Mode::Lease),
        lease_ms: options.lease.map(to_millis),
        witness: options.witness.clone(),
        witness_token: token.map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned()),
        no_witness: options.no_witness,
        auto_failover: options.auto_failover,
        loss_max_ms: options.max_loss.map(to_millis),
        topics: names_topics.then(|| options.topics.clone()),
        discard: options.discard,
    };
    let primary = member(&options.primary, global, context).await?;
    let standby = member(&options.standby, global, context).await?;
    let Paired {
        lease_ms,
        witness,
        topics,
    } = sites::pair(&primary, &standby, &settings, &context.env).await?;
    let Pair {
        primary, standby, ..
    } = options;
    Ok(CommandOutput::new(
        json!({ "primary": primary, "standby": standby, "lease_ms": lease_ms, "witness": witness, "topics": topics }),
        format!(
            "sites {primary} and {standby} are paired, mode {}\nnot copied: {}; clients need credentials for both sites\nsee the progress with `seaworthy site status --context {standby}`\n",
            mode(lease_ms, witness.as_ref()),
            topics::not_copied(&topics)
        ),
    ))
}

async fn seed(
    name: Option<String>,
    place: &StorageArgs,
    global: &Global,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let standby = connect(global, context)?;
    let site = seed::standby_site(&standby).await?;
    let primary = connect(&named(global, &site.peer.name), context)?;
    let repository = crate::backups::open(place, || Ok(primary.clone()), context).await?;
    let Seeded {
        backup,
        revision,
        keys,
        behind,
    } = seed::seed(&standby, &site, &primary, &repository, name).await?;
    let (name, peer) = (&site.name, &site.peer.name);
    Ok(CommandOutput::new(
        json!({ "backup": backup, "revision": revision, "keys": keys }),
        format!(
            "site {name} loaded {keys} keys at revision {revision} from {backup}\nit reads at \
             least {behind} later revisions from site {peer}: see `seaworthy site status \
             --context {name}`\n"
        ),
    ))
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

async fn status(remote: &Remote) -> Result<CommandOutput, Error> {
    let (answer, mut json) = remote.call(Call::<ShowSite>::new()).await?;
    let Some(site) = answer.site else {
        let text = "this cluster is not paired with another site\n".to_owned();
        return Ok(CommandOutput::of_check(json, text, false));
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
        if site.is_follower {
            ("mode", "third site: it cannot take over".to_owned())
        } else {
            ("mode", mode(site.lease_ms, site.witness.as_ref()))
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
    rows.extend(topics::status(&site));
    if state.role.follows() {
        rows.extend(services::rows(remote, &mut json).await);
    }
    if let Some(failover) = &state.failover {
        let how = if failover.is_automatic {
            " (automatic)"
        } else {
            ""
        };
        rows.push(("last failover", table::time(failover.time_ms) + how));
        rows.push(("its loss", loss(failover)));
        rows.extend(topics::loss(&site));
    }
    let problems: Vec<String> = role_problem(&site)
        .into_iter()
        .chain(sites::topic_problems(&site))
        .chain(site.problem)
        .chain(site.witness_problem)
        .collect();
    let is_well = problems.is_empty();
    rows.extend(problems.into_iter().map(|problem| ("problem", problem)));
    Ok(CommandOutput::of_check(json, table::pairs(&rows), is_well))
}

fn role_problem(site: &SiteInfo) -> Option<String> {
    let problem = match site.state.role {
        SiteRole::Primary if !site.state.has_standby => "no standby follows this site",
        SiteRole::Primary | SiteRole::Yielding => site.refusal.as_deref()?,
        SiteRole::Fenced if site.is_follower => {
            "this site has changes that were lost in a failover: run `seaworthy site rejoin \
             --export FILE`"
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

async fn check_planned_failover(
    standby: &Remote,
    global: &Global,
    context: &Context,
) -> Result<(), Error> {
    let site = sites::show(standby).await?;
    // A failover needs no context for the primary.
    match connect(&named(global, &site.peer.name), context) {
        Ok(primary) if site.state.role == SiteRole::Standby => {
            sites::check_planned_failover(standby, &site, &primary).await
        }
        _ => Ok(()),
    }
}

async fn failover(options: &Failover, remote: &Remote) -> Result<CommandOutput, Error> {
    let promotion = Promotion {
        wait_ms: to_millis(options.wait),
        accept_loss: options.accept_loss,
        accept_local_volumes: options.accept_local_volumes,
        without_witness: options.without_witness,
    };
    let Promoted {
        site,
        failover,
        took,
    } = sites::failover(remote, &promotion).await?;
    let done = failover.ok_or_else(|| not_promoted(&site, options))?;
    let rto_ms = to_millis(took);
    let mut rows = vec![
        ("primary", site.name.clone()),
        ("epoch", done.epoch.to_string()),
        (
            "RTO",
            format!("{} since this command started", seconds(rto_ms)),
        ),
        ("loss", loss(&done)),
    ];
    rows.extend(topics::loss(&site));
    let patterns = sites::patterns(&site);
    rows.push(("not copied", topics::not_copied(patterns)));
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
    Ok(CommandOutput::new(
        json!({ "primary": site.name, "rto_ms": rto_ms, "failover": done, "topics": site.topics, "refusal": site.refusal }),
        table::pairs(&rows),
    ))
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
        topics::risk(site),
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
    let remote = &connect(global, context)?;
    let (site, failover) = sites::fenced(remote).await?;
    let (name, state) = (&site.name, site.state);
    let mut answer = match export {
        Some(path) => write_export(path, &site, failover, remote, global, context).await?,
        None => CommandOutput::new(json!({}), String::new()),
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

/// Returns when the file is durable.
async fn write_export(
    path: String,
    site: &SiteInfo,
    failover: types::Failover,
    remote: &Remote,
    global: &Global,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let primary = site
        .topics
        .as_ref()
        .map(|_| connect(&named(global, &site.peer.name), context));
    let primary = primary.transpose()?;
    if path == "-" || context.read_if_exists(&path)?.is_some() {
        let message = format!("{path} must be a new file");
        return Err(Error::usage(message, "choose another name"));
    }
    let Exported {
        lines,
        revisions,
        changes,
        records,
        gaps,
        compacted_until,
    } = export::read(remote, site, failover, primary.as_ref()).await?;
    let mut text =
        format!("{revisions} revisions were lost; {changes} key changes exported to {path}\n");
    if primary.is_some() {
        text += &format!("{records} topic records may be lost, and are also in the file\n");
    }
    if gaps > 0 {
        text += "retention or compaction may have removed lost records: see the `gap` lines\n";
    }
    if let Some(history_after) = compacted_until {
        text += &format!(
            "the history up to revision {history_after} was compacted: its deletions and overwritten values are missing\n"
        );
    }
    let json = json!({ "export": path, "lost_revisions": revisions, "changes": changes, "records": records, "is_complete": compacted_until.is_none() && gaps == 0 });
    context.save_private(path, lines).await?;
    Ok(CommandOutput::new(json, text))
}

async fn remove(remote: &Remote) -> Result<CommandOutput, Error> {
    let site = sites::show(remote).await?;
    let (_, json) = remote.call(Call::<RemoveSite>::new()).await?;
    if site.is_follower {
        let text = follow::removed(&site);
        return Ok(CommandOutput::new(json, text));
    }
    let (name, role, peer) = (site.name, site.state.role, site.peer.name);
    let text = format!(
        "site {name} was {role}, and now accepts writes alone; do not fail over to {peer}\n"
    );
    Ok(CommandOutput::new(json, text))
}
