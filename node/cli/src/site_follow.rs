//! `site follow`: makes a third cluster follow one site of a pair.

use super::args::Global;
use super::args_site::Follow;
use super::context::{CommandOutput, Context};
use super::exit::Error;
use super::site::Member;
use super::table;
use api_types::site::SiteInfo;
use serde_json::json;

pub(super) async fn run(
    options: &Follow,
    global: &Global,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let (name, source_name) = (&options.follower, &options.source);
    let source = Member::read(source_name, global, context).await?;
    let follower = Member::read(name, global, context).await?;
    let Some(site) = source.status.site.as_ref().filter(|site| !site.is_follower) else {
        let message = format!("{source_name} is not one of the two sites of a pair");
        return Err(Error::local(message, "see `seaworthy site pair`"));
    };
    if [source.status.cluster_id, site.peer.cluster_id].contains(&follower.status.cluster_id) {
        let message = format!("{name} is a site of this pair");
        return Err(Error::usage(message, "name a third cluster"));
    }
    let request = json!({
        "pair": site.state.pair,
        "name": name,
        "is_primary": false,
        "is_follower": true,
        "peer": source.address,
        "discard": options.discard,
    });
    let request = serde_json::from_value(request).expect("the other fields are optional");
    follower.pair(&source, request).await?;
    Ok(CommandOutput {
        json: json!({ "source": source_name, "follower": name }),
        text: format!(
            "site {name} follows site {source_name}, and cannot take over\nsee the progress with `seaworthy site status --context {name}`\n"
        ),
    })
}

/// What `site remove` prints for a follower.
pub(super) fn removed(site: &SiteInfo) -> String {
    let loss = match site.synced_ms {
        Some(ms) => format!("the changes since {} may be lost", table::time(ms)),
        None => "its copy was not complete".to_owned(),
    };
    format!(
        "site {} was a follower, and now accepts writes alone; {loss}\nnothing fences the sites of the pair: keep them off\n",
        site.name
    )
}
