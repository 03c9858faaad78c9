//! `image`: the images that workers have stored.

use crate::{CommandOutput, Context, Error, Exit, printable, table};
use api_types::Call;
use api_types::images::{ImageStatus, NodeImages};
use api_types::operations::{PruneImages, ShowImages};
use api_types::params::ON_NODE;
use clap::Subcommand;
use client::remote::Remote;
use serde_json::json;

#[derive(Clone, Debug, Subcommand)]
pub enum Image {
    /// List the images on workers, with their disk use and why they are kept
    #[command(visible_alias = "list")]
    Ls {
        /// Only this worker
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
    /// Delete the images that no task, rollback or failover needs
    Prune {
        /// Only this worker
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
}

pub(crate) async fn run(
    command: Image,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    match command {
        Image::Ls { node } => {
            let call = Call::<ShowImages>::new().with_some(&ON_NODE, node);
            let (answer, _) = remote.call(call).await?;
            for error in &answer.errors {
                context.err(&format!("warning: {}\n", printable(error)));
            }
            Ok(CommandOutput::new(json!(answer), listing(&answer.nodes)))
        }
        Image::Prune { node } => {
            let call = Call::<PruneImages>::new().with_some(&ON_NODE, node);
            let (answer, _) = remote.call(call).await?;
            let rows = answer.nodes.iter().map(|pruned| {
                let freed = table::size(pruned.freed_bytes);
                vec![printable(&pruned.node), pruned.images.to_string(), freed]
            });
            let text = table::table(&["node", "deleted", "freed"], rows);
            let mut output = CommandOutput::new(json!(answer), text);
            for error in &answer.errors {
                context.err(&format!("error: {}\n", printable(error)));
                output.exit = Exit::Failed;
            }
            Ok(output)
        }
    }
}

fn listing(nodes: &[NodeImages]) -> String {
    let (mut rows, mut totals) = (Vec::new(), Vec::new());
    for node in nodes {
        for image in &node.images {
            let name = image.name.split('@').next().filter(|name| !name.is_empty());
            let digest = image.digest.trim_start_matches("sha256:");
            let status = match image.status {
                ImageStatus::InUse => "in use",
                ImageStatus::Rollback => "rollback",
                ImageStatus::Standby => "standby",
                ImageStatus::Unused => "unused",
            };
            rows.push(vec![
                printable(&node.node),
                printable(name.unwrap_or("-")),
                printable(digest.get(..12).unwrap_or(digest)),
                status.to_owned(),
                table::size(image.size_bytes),
                table::size(image.unique_bytes),
            ]);
        }
        totals.push(vec![
            printable(&node.node),
            table::size(node.size_bytes),
            table::size(node.reclaimable_bytes),
        ]);
    }
    let images = table::table(
        &["node", "image", "digest", "status", "size", "unique"],
        rows,
    );
    let totals = table::table(&["node", "total", "reclaimable"], totals);
    format!("{images}\n{totals}")
}
