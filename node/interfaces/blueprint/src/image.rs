//! What the configuration of an image adds to a service.

use crate::Service;
use compose::project::Stack;
use serde::{Deserialize, Serialize};
use service::Spec;
use service::spec::Health;
use std::collections::{BTreeMap, BTreeSet};

/// An image can expose a whole range of ports. A rehearsal calls only one.
const PORTS_MAX: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Image {
    pub volumes: Vec<String>,
    /// Only those for TCP.
    pub ports: Vec<u16>,
    pub health: Option<Health>,
}

/// The output of `seaworthy image inspect`, by reference.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Inspection {
    pub images: BTreeMap<String, Image>,
    pub errors: BTreeMap<String, String>,
}

/// Reads the configuration of images. It is called at most once for a blueprint.
pub type Inspector<'a> = &'a dyn Fn(&BTreeSet<String>) -> Inspection;

impl Inspection {
    pub fn failed(references: &BTreeSet<String>, why: &str) -> Self {
        let errors = references.iter().map(|name| (name.clone(), why.to_owned()));
        Inspection {
            images: BTreeMap::new(),
            errors: errors.collect(),
        }
    }

    /// Reads the images that `apply` would pull, and adds their volumes as it does.
    pub(crate) fn of_stack(stack: &Stack, specs: &mut [Spec], inspect: Inspector<'_>) -> Self {
        let is_built = |spec: &&Spec| {
            stack
                .builds
                .get(&spec.name)
                .is_some_and(|build| !build.may_pull)
        };
        let built = BTreeSet::from_iter(
            specs
                .iter()
                .filter(is_built)
                .filter_map(|spec| spec.image.clone()),
        );
        let all = BTreeSet::from_iter(specs.iter().filter_map(|spec| spec.image.clone()));
        let mut found = inspect(&(&all - &built));
        for why in found.errors.values_mut() {
            // Offline, each service has the same long chain of causes. Its ends are enough.
            if let [first, _, .., last] = Vec::from_iter(why.split(": "))[..] {
                *why = format!("{first}: {last}");
            }
        }
        let why = "only `seaworthy apply` builds it";
        found.errors.extend(Inspection::failed(&built, why).errors);
        for spec in specs.iter_mut().filter(|spec| spec.stack.is_some()) {
            let image = spec.image.as_ref().and_then(|name| found.images.get(name));
            for target in image.into_iter().flat_map(|image| &image.volumes) {
                if !compose::is_mounted(spec, target) {
                    spec.volumes
                        .push(service::volume_names::anonymous_volume(&spec.name, target));
                }
            }
        }
        found
    }

    /// As [`Service::new`], with the ports and the health check of its image.
    pub fn service(&self, spec: &Spec) -> Service {
        let Some(reference) = &spec.image else {
            return Service::new(spec);
        };
        let Some(image) = self.images.get(reference) else {
            let why = self
                .errors
                .get(reference)
                .map_or("it was unavailable", String::as_str);
            return Service {
                unread_image: Some(why.to_owned()),
                ..Service::new(spec)
            };
        };
        let mut spec = spec.clone();
        if spec.expose.is_empty() && !spec.container.host_network {
            spec.expose.extend(image.ports.iter().take(PORTS_MAX));
        }
        let changes = std::mem::take(&mut spec.container.image_health);
        if spec.health.is_none() && !changes.disable {
            spec.health = image.health.clone().map(|health| changes.apply(health));
        }
        Service::new(&spec)
    }
}
