//! Gives each service of a stack its final image: pinned at its registry, or built on this machine
//! and uploaded. It all happens before `apply` changes a service, so a failed build changes none.

use crate::context::LocalImage;
use crate::services::pin::{self, PinFlags, Resolve};
use crate::stacks::args::ApplyStack;
use crate::workers::image::push_archive;
use crate::{Context, Error};
use api_types::Call;
use api_types::images::PlatformsRequest;
use api_types::operations::{ListVolumes, ShowPlatforms};
use api_types::params::{IMAGE, NAME_PREFIX};
use api_types::services::ServiceInfo;
use api_types::volumes::VolumeInfo;
use base::error::Code;
use client::remote::Remote;
use compose::project::{Build, Stack};
use service::release::DependencyCondition;
use service::spec::Order;
use service::{Spec, uploaded};
use std::collections::BTreeMap;

/// Keeps a built image off workers of another architecture, also those that join later.
const PLATFORM_RULE: &str = "node.platform == ";

pub(super) struct StackImages<'a> {
    pub(super) options: &'a ApplyStack,
    pub(super) stack: &'a Stack,
    pub(super) existing: &'a [ServiceInfo],
    pub(super) remote: &'a Remote,
    pub(super) context: &'a Context,
}

#[derive(Clone)]
struct BuiltImage {
    reference: String,
    has_health_check: bool,
}

/// Whether the pinned `image` was resolved from the tag of `spec`.
fn has_tag(image: &str, spec: &Spec) -> bool {
    image.split_once('@').map(|(tag, _)| tag) == spec.image.as_deref()
}

/// The image of its tag that has last written to the data of `spec`, before `stack rm`.
fn last_image<'a>(spec: &Spec, volumes: &'a [VolumeInfo]) -> Option<&'a String> {
    // The volumes that its image declares are not known yet, but they are named after it.
    let anonymous = format!("{}-", spec.name);
    let own = volumes
        .iter()
        .filter(|volume| spec.uses_volume(&volume.name, 1) || volume.name.starts_with(&anonymous));
    own.flat_map(|volume| &volume.last_images)
        .find(|image| has_tag(image, spec))
}

impl StackImages<'_> {
    pub(super) async fn resolve(&self, specs: &mut [Spec]) -> Result<(), Error> {
        let builds = self.choose_builds(specs).await?;
        let mut done: Vec<(Build, BuiltImage)> = Vec::new();
        let written = specs.to_vec();
        for spec in specs.iter_mut() {
            let Some(mut build) = builds.get(&spec.name).cloned() else {
                continue;
            };
            let users = written
                .iter()
                .filter(|other| builds.get(&other.name) == Some(&build));
            let placements = Vec::from_iter(users.map(|user| user.placement.constraints.clone()));
            if build.platform.is_none() {
                let platform = self.platform(spec).await?;
                let rule = format!("{PLATFORM_RULE}{platform}");
                if !spec.placement.constraints.contains(&rule) {
                    spec.placement.constraints.push(rule);
                }
                build.platform = Some(platform);
            }
            spec.container.registry_secret = None;
            let same = done.iter().position(|(other, _)| *other == build);
            let image = match same {
                _ if self.options.dry_run => self.assumed_image(spec),
                Some(same) => done[same].1.clone(),
                None => self.build(&spec.name, &build, placements).await?,
            };
            spec.image = Some(image.reference.clone());
            done.push((build, image));
        }

        let resolve_image = match self.options.resolve_image {
            // The digests that stay are chosen here, because `pull_policy` has a say.
            Resolve::Changed => Resolve::Always,
            other => other,
        };
        let kept = self.kept_images(specs).await?;
        let uploads = &self.stack.uploads;
        PinFlags { resolve_image }
            .pin_stack(specs, uploads, &kept, self.remote, self.context)
            .await?;

        // Only now do the services have the volumes of their images.
        let built = specs
            .iter_mut()
            .filter(|spec| builds.contains_key(&spec.name));
        for (spec, (_, image)) in built.zip(&done) {
            if self.stack.without_update_order.contains(&spec.name) {
                choose_update_order(spec, image.has_health_check);
            }
        }
        Ok(())
    }

    /// The pinned images that stay although their tags may have moved, by service.
    async fn kept_images(&self, specs: &[Spec]) -> Result<BTreeMap<String, String>, Error> {
        let mut kept = BTreeMap::new();
        if self.options.pull || self.options.resolve_image != Resolve::Changed {
            return Ok(kept);
        }

        let is_new = |spec: &Spec| spec.stack.is_some() && self.current(spec).is_none();
        let mut volumes = Vec::new();
        if specs.iter().any(is_new) {
            volumes = self.visible_volumes().await?;
        }

        let now_ms = self.remote.clock.wall_ms();
        for spec in specs {
            let (image, age_ms) = match self.running_with_tag(spec) {
                Some(old) => (
                    old.spec.image.as_ref(),
                    now_ms.saturating_sub(old.updated_ms),
                ),
                None if is_new(spec) => (last_image(spec, &volumes), u64::MAX),
                None => continue,
            };
            let pull_after_ms = self.stack.pull_after_ms.get(&spec.name);
            if pull_after_ms.is_none_or(|after_ms| age_ms < *after_ms) {
                kept.extend(image.map(|image| (spec.name.clone(), image.clone())));
            }
        }
        Ok(kept)
    }

    /// An API key may be limited to the prefix of the stack, or have no permission for volumes.
    async fn visible_volumes(&self) -> Result<Vec<VolumeInfo>, Error> {
        for prefix in [String::new(), format!("{}-", self.stack.name)] {
            let call = Call::<ListVolumes>::new().with(&NAME_PREFIX, prefix);
            match self.remote.list(call).await {
                Err(Error::Remote(error)) if error.code == Code::Forbidden => {}
                response => return Ok(response?.0.volumes),
            }
        }
        Ok(Vec::new())
    }

    /// The service whose image `spec` gets. As in Compose, one that is new to a tag gets what the
    /// stack already runs for it. A job follows the service that waits for it: only that one has
    /// returned after a failed release.
    fn running_with_tag(&self, spec: &Spec) -> Option<&ServiceInfo> {
        let waits_for_it = |name: &String| {
            self.stack.dependencies.iter().any(|link| {
                let is_job = link.condition == DependencyCondition::Completed;
                is_job && link.needs == spec.name && link.service == *name
            })
        };
        let candidates = self.existing.iter();
        let candidates =
            candidates.filter(|old| old.spec.image.as_ref().is_some_and(|it| has_tag(it, spec)));
        candidates.max_by_key(|old| {
            (
                waits_for_it(&old.name),
                old.name == spec.name,
                old.updated_ms,
            )
        })
    }

    /// A dry run builds nothing.
    fn assumed_image(&self, spec: &Spec) -> BuiltImage {
        let name = &spec.name;
        self.context.note(&format!(
            "note: {name} would be built; a dry run does not show changes to its image"
        ));
        let current = self.current(spec);
        let image = current.and_then(|old| old.image.clone());
        BuiltImage {
            reference: image.unwrap_or_else(|| self.unbuilt_image(spec)),
            has_health_check: current.is_some_and(|old| old.update.order == Order::StartFirst),
        }
    }

    fn unbuilt_image(&self, spec: &Spec) -> String {
        let (stack, name) = (&self.stack.name, &spec.name);
        format!("{}{stack}/{name}{}", uploaded::PREFIX, pin::UNBUILT)
    }

    /// By service. One that only names the image of another one shares its build.
    async fn choose_builds(&self, specs: &[Spec]) -> Result<BTreeMap<String, Build>, Error> {
        let mut chosen = BTreeMap::new();
        for spec in specs {
            let Some(build) = self.stack.builds.get(&spec.name) else {
                continue;
            };
            if build.may_pull && !self.options.build && self.is_pulled(spec).await? {
                let name = &spec.name;
                self.context.note(&format!(
                    "note: the image of {name} is pulled; to build it, use --build"
                ));
                continue;
            }
            if let Some(key) = build
                .unsupported
                .as_ref()
                .filter(|_| !self.options.ignore_unsupported)
            {
                let hint = "build the image yourself, and use `seaworthy image push`";
                return Err(Error::usage(format!("{key} is not supported"), hint));
            }
            for other in specs {
                let shares =
                    other.image == spec.image && !self.stack.builds.contains_key(&other.name);
                if shares || other.name == spec.name {
                    chosen.insert(other.name.clone(), build.clone());
                }
            }
        }
        Ok(chosen)
    }

    /// A service keeps its source: an outage of the registry must not deploy the working directory.
    async fn is_pulled(&self, spec: &Spec) -> Result<bool, Error> {
        let image = spec.image.as_deref().unwrap_or_default();
        let old = self.current(spec).and_then(|old| old.image.as_deref());
        if old.and_then(uploaded::stack_of).is_some() {
            return Ok(false);
        }
        if old.map(pin::repository) == Some(pin::repository(image))
            || self.options.resolve_image == Resolve::Never
            || spec.container.registry_secret.is_some()
        {
            return Ok(true);
        }
        pin::exists(image, self.context).await.map_err(|why| {
            let message = format!("cannot tell whether to pull or build {}: {why}", spec.name);
            Error::local(message, "use --build, or --resolve-image never to pull it")
        })
    }

    fn current(&self, spec: &Spec) -> Option<&Spec> {
        let old = self.existing.iter().find(|old| old.name == spec.name);
        old.map(|old| &old.spec)
    }

    /// The platform of the workers that may run `spec`. Among several, the one that it has now.
    async fn platform(&self, spec: &Spec) -> Result<String, Error> {
        let request = PlatformsRequest {
            constraints: spec.placement.constraints.clone(),
        };
        let call = Call::<ShowPlatforms>::new().with(&IMAGE, self.unbuilt_image(spec));
        let (answer, _) = self.remote.call(call.body(&request)).await?;
        let platforms = Vec::from_iter(answer.platforms.iter().map(String::as_str));
        let old = self
            .current(spec)
            .into_iter()
            .flat_map(|old| &old.placement.constraints);
        let mut old = old.filter_map(|rule| rule.strip_prefix(PLATFORM_RULE));
        let kept = old.find(|platform| platforms.contains(platform));
        let name = &spec.name;
        match (kept, platforms.as_slice()) {
            (Some(platform), _) | (None, &[platform]) => Ok(platform.to_owned()),
            (None, []) => Err(Error::local(
                format!("cannot build {name}: no worker with containers matches its constraints"),
                "see: seaworthy node ls",
            )),
            (None, several) => Err(Error::usage(
                format!(
                    "cannot build {name}: its workers are {}",
                    several.join(" and ")
                ),
                "choose one with the key `platform`",
            )),
        }
    }

    async fn build(
        &self,
        service: &str,
        build: &Build,
        placements: Vec<Vec<String>>,
    ) -> Result<BuiltImage, Error> {
        let mut secrets = BTreeMap::new();
        for (id, name) in &build.secrets {
            let upload = self.stack.uploads.get(name).ok_or_else(|| {
                let message = format!("cannot build {service}: its secret {name} is external");
                Error::usage(message, "give it a `file` or an `environment`")
            })?;
            secrets.insert(id.clone(), upload.value.clone());
        }
        let stack = self.stack.name.as_str();
        let name = service
            .strip_prefix(&format!("{stack}-"))
            .unwrap_or(service);
        self.context.note(&format!("building {service}"));
        let local = LocalImage {
            name: format!("{}{stack}/{name}", uploaded::PREFIX),
            build: Some(build.clone()),
            secrets,
        };
        let archive = (self.context.builder)(local).await?;
        let pushed = push_archive(
            &archive.path,
            stack,
            name,
            placements,
            self.remote,
            self.context,
        )
        .await?;
        Ok(BuiltImage {
            reference: pushed.image,
            has_health_check: pushed.has_health_check,
        })
    }
}

/// Stop-first, the default of Compose files, is an outage for as long as the new task starts.
/// Start-first needs a check that says when that task is ready, and no files that both would write.
fn choose_update_order(spec: &mut Spec, image_has_check: bool) {
    let container = &spec.container;
    let has_check = spec.health.is_some() || (image_has_check && !container.image_health.disable);
    if has_check && spec.may_overlap() {
        spec.update.order = Order::StartFirst;
        spec.update.surge_max = std::mem::take(&mut spec.update.unavailable_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stateless_service_with_a_health_check_starts_first() {
        let chosen = |mut spec: Spec, image_has_check: bool| {
            let update = &mut spec.update;
            (update.order, update.surge_max, update.unavailable_max) = (Order::StopFirst, 0, 2);
            choose_update_order(&mut spec, image_has_check);
            (spec.update.order, spec.update.surge_max)
        };
        let mut spec = Spec::new("web", &[]);
        assert_eq!(chosen(spec.clone(), true), (Order::StartFirst, 2));
        assert_eq!(chosen(spec.clone(), false), (Order::StopFirst, 0));
        spec.volumes
            .push(service::volume_names::anonymous_volume("web", "/data"));
        assert_eq!(chosen(spec, true), (Order::StopFirst, 0));
    }
}
