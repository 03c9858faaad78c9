//! Reads the configuration of images, from their registries or from the cluster's uploads.

use super::pin::{REGISTRY_TIMEOUT, logged_in};
use crate::Context;
use blueprint::{Image, Inspection};
use client::remote::Remote;
use futures::{StreamExt, stream};
use oci::{image_config, is_in_registry};
use rt::Images;
use std::collections::BTreeSet;

/// Enough for a large stack, so that a network that drops packets costs only one timeout.
const INSPECTIONS_MAX: usize = 32;

/// Only uploaded images need `remote`.
pub(crate) async fn inspect(
    references: &BTreeSet<String>,
    remote: Option<&Remote>,
    context: &Context,
) -> Inspection {
    let mut reads = Vec::new();
    for reference in references {
        reads.push(read(reference, context.registries(), None, remote, context));
    }
    let results: Vec<_> = stream::iter(reads)
        .buffered(INSPECTIONS_MAX)
        .collect()
        .await;
    let mut found = Inspection::default();
    for (reference, result) in references.iter().cloned().zip(results) {
        match result {
            Ok(image) => {
                found.images.insert(reference, image);
            }
            Err(why) => {
                // What follows the semicolon is advice for workers.
                let why: String = why.split("; ").take(1).collect();
                found.errors.insert(reference, crate::printable(&why));
            }
        }
    }
    found
}

pub(super) async fn read(
    image: &str,
    registries: Option<&Images>,
    credentials: Option<&[u8]>,
    remote: Option<&Remote>,
    context: &Context,
) -> Result<Image, String> {
    if image.starts_with("rootfs:") {
        return Ok(Image::default());
    }
    let bytes = if service::uploaded::stack_of(image).is_some() {
        let remote = remote.ok_or("it is an uploaded image, and no cluster is configured")?;
        let read = operator::images::read(remote, image, None, 0).await;
        read.map_err(|error| error.to_string())?.0
    } else {
        let registries = registries.filter(|_| is_in_registry(image));
        let registries = registries.ok_or("it was not resolved at a registry")?;
        let registries = logged_in(registries, credentials, context)?;
        let fetch = image_config::fetch(&registries, image);
        let fetched = context.env.clock.timeout(REGISTRY_TIMEOUT, fetch).await;
        fetched.map_err(|_| "the registry did not respond")??
    };
    Ok(Image {
        volumes: image_config::volumes(&bytes)?,
        ports: image_config::tcp_ports(&bytes),
        health: image_config::health(&bytes),
    })
}
