//! `site follow`: makes a third cluster follow one site of a pair.

use crate::args::Global;
use crate::sites::args::Follow;
use crate::sites::{member, topics as site_topics};
use crate::{CommandOutput, Context, Error, table};
use api_types::site::SiteInfo;
use cluster_types::site::FOLLOWER_USER_PREFIX;
use serde_json::json;

pub(crate) async fn run(
    options: &Follow,
    global: &Global,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let (name, source_name) = (&options.follower, &options.source);
    let source = member(source_name, global, context).await?;
    let follower = member(name, global, context).await?;
    operator::sites::follow(&source, &follower, options.discard).await?;
    let before = follower.status.site.as_ref();
    let before =
        before.filter(|old| old.is_follower && old.peer.cluster_id != source.status.cluster_id);
    let (old_key, not_copied) = (
        before.map(old_key).unwrap_or_default(),
        site_topics::not_copied(&[]),
    );
    Ok(CommandOutput::new(
        json!({ "source": source_name, "follower": name }),
        format!(
            "site {name} follows site {source_name}, and cannot take over\nnot copied: {not_copied}\n{old_key}see the progress with `seaworthy site status --context {name}`\n"
        ),
    ))
}

/// What `site remove` prints for a follower.
pub(crate) fn removed(site: &SiteInfo) -> String {
    let loss = match site.synced_ms {
        Some(ms) => format!("the changes since {} may be lost", table::time(ms)),
        None => "its copy was not complete".to_owned(),
    };
    format!(
        "site {} was a follower, and now accepts writes alone; {loss}\nnot copied: \
         {}\nnothing fences the sites of the pair: keep them shut down\n{}",
        site.name,
        site_topics::not_copied(&[]),
        old_key(site)
    )
}

/// The source that `follower` leaves may be down, and its key there reads all secrets.
fn old_key(follower: &SiteInfo) -> String {
    let (name, source) = (&follower.name, &follower.peer.name);
    format!(
        "if site {source} has an API key of the user {FOLLOWER_USER_PREFIX}{name}, revoke it: see `seaworthy api-key ls --context {source}`\n"
    )
}
