//! Gives the services of a stack a volume for each `VOLUME` of their images, because Compose keeps
//! these files when it replaces a container.

use super::pin::{REQUESTS_MAX, UNBUILT};
use super::{image_config, show};
use crate::{Context, Error, Exit};
use client::remote::Remote;
use compose::is_mounted;
use compose::project::Upload;
use futures::{StreamExt, stream};
use oci::is_tag;
use rt::Images;
use service::Spec;
use service::spec::{Mount, REPLICATE_LABEL};
use service::volume_names::anonymous_volume;
use std::collections::BTreeMap;

/// The images of `specs` are already pinned. Without `registries`, none is asked.
pub(super) async fn add(
    specs: &mut [Spec],
    registries: Option<&Images>,
    uploads: &BTreeMap<String, Upload>,
    remote: &Remote,
    context: &Context,
) -> Result<(), Error> {
    // Each image is read once: that takes several requests, and registries limit their rate.
    let (mut asks, mut known, mut indexes) = (Vec::new(), BTreeMap::new(), Vec::new());
    for spec in specs.iter() {
        let secret = spec.container.registry_secret.clone();
        let question = (spec.image.clone(), secret, spec.stack.is_some());
        let index = *known.entry(question).or_insert(asks.len());
        if index == asks.len() {
            asks.push(ask(spec, registries, uploads, remote, context));
        }
        indexes.push(index);
    }
    let answers: Vec<_> = stream::iter(asks).buffered(REQUESTS_MAX).collect().await;
    for (spec, index) in specs.iter_mut().zip(indexes) {
        let answer = answers[index].clone();
        if answer.as_ref().is_ok_and(Vec::is_empty) {
            continue;
        }
        let current = match show(&spec.name, remote).await {
            Err(error) if Exit::of(&error) == Exit::NotFound => Spec::new(&spec.name, &[]),
            service => service?.spec,
        };
        context.err(&add_to(spec, &current, answer));
    }
    Ok(())
}

async fn ask(
    spec: &Spec,
    registries: Option<&Images>,
    uploads: &BTreeMap<String, Upload>,
    remote: &Remote,
    context: &Context,
) -> Result<Vec<String>, String> {
    let image = match &spec.image {
        Some(image) if image.ends_with(UNBUILT) => return Ok(Vec::new()),
        Some(image) if spec.stack.is_some() => image,
        _ => return Ok(Vec::new()),
    };
    let registries = registries.filter(|_| !is_tag(image));
    let secret = spec.container.registry_secret.as_ref();
    let credentials = secret.and_then(|name| Some(&*uploads.get(name)?.value));
    let read = image_config::read(image, registries, credentials, Some(remote), context);
    Ok(read.await?.volumes)
}

/// Returns lines for the user about what is new. If the targets are not known, the service keeps
/// the volumes that it has: an outage of a registry must not take its files away.
fn add_to(spec: &mut Spec, current: &Spec, targets: Result<Vec<String>, String>) -> String {
    let (name, mut text) = (spec.name.clone(), String::new());
    let is_added = |old: &&Mount| {
        **old
            == Mount {
                size_bytes: old.size_bytes,
                replicated: old.replicated,
                ..anonymous_volume(&name, &old.target)
            }
    };
    let targets = targets.unwrap_or_else(|why| {
        if spec.image != current.image {
            text += &format!("warning: {name}: cannot read the VOLUMEs of its image: {why}; mount a volume where files must survive an update\n");
        }
        let added = current.volumes.iter().filter(is_added);
        added.map(|old| old.target.clone()).collect()
    });
    for target in targets {
        if is_mounted(spec, &target) {
            continue;
        }
        // An image must not escape the operator's size limit. An existing volume keeps its size.
        let old = current
            .volumes
            .iter()
            .filter(is_added)
            .find(|old| old.target == target);
        let size_bytes = old.map_or(spec.container.storage_bytes, |old| old.size_bytes);
        let mut mount = Mount {
            size_bytes,
            ..anonymous_volume(&name, &target)
        };
        mount.replicated = spec.labels.contains_key(REPLICATE_LABEL) && spec.can_replicate(&mount);
        if old.is_none() {
            let what = if mount.replicated {
                "a replicated volume"
            } else {
                "a local volume"
            };
            text += &format!(
                "note: {name}: its image has the VOLUME {target}, so each replica gets {what}, and is updated stop-first; if these files are not needed, mount a tmpfs there\n"
            );
            if size_bytes > 0 {
                text += &format!(
                    "note: {name}: that volume has the size limit of `storage_opt`; for another size, mount a named volume at {target}\n"
                );
            }
        }
        spec.volumes.push(mount);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_volume_of_an_image_is_replicated_with_its_stack() {
        let mut file = Spec::new("shop-db", &[]);
        file.labels
            .insert(REPLICATE_LABEL.to_owned(), "true".to_owned());
        let mut first = file.clone();
        add_to(&mut first, &file, Ok(vec!["/data".to_owned()]));
        assert!(first.volumes[0].replicated);
        add_to(&mut file, &first, Err("it is down".to_owned()));
        assert_eq!(file, first);
    }

    #[test]
    fn a_service_keeps_the_volumes_of_its_image_while_the_registry_is_down() {
        let (file, found) = (Spec::new("shop-db", &[]), Ok(vec!["/data".to_owned()]));
        let mut first = file.clone();
        assert!(add_to(&mut first, &file, found.clone()).contains("VOLUME /data"));
        assert!(first.has_volumes_per_replica());
        for answer in [found, Err("it is down".to_owned())] {
            let mut next = file.clone();
            assert_eq!(add_to(&mut next, &first, answer), "");
            assert_eq!(next, first);
        }
    }
}
