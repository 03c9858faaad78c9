//! `image`: the images that workers have stored.

use crate::context::LocalImage;
use crate::services::image_config::inspect;
use crate::{CommandOutput, Context, Error, Exit, printable, table};
use api_types::Call;
use api_types::images::{ImageStatus, NodeImages};
use api_types::operations::{PruneImages, ShowImages};
use api_types::params::ON_NODE;
use clap::Subcommand;
use client::remote::Remote;
use oci::saved_image::{PART_BYTES, SavedImage};
use operator::images::Upload;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

#[derive(Clone, Debug, Subcommand)]
pub enum Image {
    /// List the images on workers, with their disk usage and why they are kept
    #[command(visible_alias = "list")]
    Ls {
        /// List only the images on this worker
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
    /// Show the volumes, ports and health check of images in a registry, or of uploaded ones
    Inspect {
        /// Image references, such as redis:7
        #[arg(value_name = "IMAGE", required = true)]
        images: Vec<String>,
    },
    /// Upload an image to several workers, and print the reference to use in services
    Push {
        /// Local Docker, Podman or Buildah image, or a Docker or OCI archive; - for standard input
        source: String,
        /// Stack that owns the image, and name of the image
        #[arg(value_name = "STACK/NAME")]
        name: String,
    },
    /// Remove images that no task, rollback or failover needs
    Prune {
        /// Prune only on this worker
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
}

/// `inspect` also works without a cluster.
pub(crate) async fn run(
    command: Image,
    remote: Result<Remote, Error>,
    context: &Context,
) -> Result<CommandOutput, Error> {
    match command {
        Image::Inspect { images } => {
            let (references, remote) = (BTreeSet::from_iter(images), remote.ok());
            let found = Box::pin(inspect(&references, remote.as_ref(), context)).await;
            let rows = found.images.iter().map(|(name, image)| {
                let ports = Vec::from_iter(image.ports.iter().map(u16::to_string));
                let check = if image.health.is_some() { "yes" } else { "no" };
                vec![
                    name.clone(),
                    image.volumes.join(", "),
                    ports.join(", "),
                    check.to_owned(),
                ]
            });
            let text = table::table(&["image", "volumes", "ports", "health check"], rows);
            let mut output = CommandOutput::new(json!(found), text);
            for (name, why) in &found.errors {
                context.err(&format!("error: {name}: {why}\n"));
                output.exit = Exit::Failed;
            }
            Ok(output)
        }
        Image::Ls { node } => {
            let call = Call::<ShowImages>::new().with_some(&ON_NODE, node);
            let (answer, _) = remote?.call(call).await?;
            for error in &answer.errors {
                context.err(&format!("warning: {}\n", printable(error)));
            }
            Ok(CommandOutput::new(json!(answer), listing(&answer.nodes)))
        }
        Image::Push { source, name } => {
            let remote = &remote?;
            let (stack, name) = name.split_once('/').unwrap_or(("", name.as_str()));
            let local = LocalImage {
                name: source,
                ..LocalImage::default()
            };
            let archive = (context.builder)(local).await?;
            let pushed =
                push_archive(&archive.path, stack, name, Vec::new(), remote, context).await?;
            context.err("the cluster keeps it for 24 hours, and as long as a service needs it\n");
            Ok(CommandOutput::new(
                json!(pushed),
                format!("{}\n", pushed.image),
            ))
        }
        Image::Prune { node } => {
            let call = Call::<PruneImages>::new().with_some(&ON_NODE, node);
            let (answer, _) = remote?.call(call).await?;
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

#[derive(serde::Serialize)]
pub(crate) struct PushedImage {
    pub(crate) image: String,
    pub(crate) nodes: Vec<String>,
    pub(crate) sent_bytes: u64,
    #[serde(skip)]
    pub(crate) has_health_check: bool,
}

/// Uploads the layers of a saved image that the cluster lacks. `placements` has the constraints of
/// the services that will run it, if they are known.
pub(crate) async fn push_archive(
    file: &Path,
    stack: &str,
    name: &str,
    placements: Vec<Vec<String>>,
    remote: &Remote,
    context: &Context,
) -> Result<PushedImage, Error> {
    let unreadable = |error: std::io::Error| {
        let hint = "create the archive with: docker save --output FILE IMAGE";
        Error::local(format!("cannot read the archive of {name}: {error}"), hint)
    };
    let closed = |closed: rt::io_thread::Closed| Error::local(closed.to_string(), "");
    let (io_thread, path) = (context.env.io_threads.open("image-push"), file.to_owned());
    let saved = io_thread.run(move || SavedImage::open(&path)).await;
    let saved = Arc::new(saved.map_err(closed)?.map_err(unreadable)?);
    let image = format!(
        "{}{stack}/{name}@{}",
        service::uploaded::PREFIX,
        saved.digest
    );
    if !service::uploaded::is_valid(&image) {
        let hint = "use STACK/NAME without a tag, such as shop/web";
        return Err(Error::usage(format!("invalid image name {name:?}"), hint));
    }
    let mut upload = Upload::new(remote, image.clone(), saved.config.clone());
    upload.placements = placements;
    let (mut sent_bytes, mut done) = (0, 0);
    while let Some(layer) = upload.next_layer().await? {
        let (size, mut total) = (saved.size(&layer).map_err(unreadable)?, done);
        for missing in &upload.progress().missing {
            total += saved.size(missing).map_err(unreadable)?;
        }
        for offset in (0..size).step_by(PART_BYTES as usize) {
            let (saved, layer) = (Arc::clone(&saved), layer.clone());
            let part = io_thread.run(move || saved.read_part(&layer, offset)).await;
            let part = part.map_err(closed)?.map_err(unreadable)?;
            upload.write(&part).await?;
            sent_bytes += part.len() as u64;
            done += PART_BYTES.min(size - offset);
            if context.prints_to_terminal {
                context.err(&progress_line(name, done, total));
            }
        }
        upload.end_layer().await?;
    }
    if context.prints_to_terminal {
        context.err("\r\x1b[K");
    }
    for (node, why) in &upload.progress().failed {
        context.err(&format!(
            "warning: {}: {}\n",
            printable(node),
            printable(why)
        ));
    }
    let (nodes, sent) = (upload.progress().stored.clone(), table::size(sent_bytes));
    context.err(&format!(
        "{name}: sent {sent}, stored on {}\n",
        printable(&nodes.join(", "))
    ));
    Ok(PushedImage {
        image,
        nodes,
        sent_bytes,
        has_health_check: saved.has_health_check(),
    })
}

fn progress_line(name: &str, done: u64, total: u64) -> String {
    let bar = "=".repeat((done * 30 / total.max(1)) as usize);
    let (done, total) = (table::size(done), table::size(total));
    format!("\r\x1b[K{name}: [{bar:30}] {done} of {total}")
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
                ImageStatus::Uploaded => "uploaded",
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
