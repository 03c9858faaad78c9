//! One-off runs: a command with the image, variables and volumes of a service, as started by
//! `docker compose run`.
//!
//! A run is a service of its own with exactly one task, which is never restarted or replaced. It
//! gets no traffic, belongs to no release, and is removed after its task has ended. It shares the
//! volumes of its service, even those with a single writer.

use crate::Spec;
use crate::check::NAME_LEN_MAX;
use crate::container::{ImageHealth, is_below};
use crate::spec::{Mount, Placement, Resources, Restart, RestartCondition};
use base::types::ServiceId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of words in `command` that a Compose file has as `entrypoint`. It is a label, so that
/// a stack from version 0.2 gets it without a restart.
pub const ENTRYPOINT_LABEL: &str = "seaworthy.entrypoint-words";

/// Marks the service of a one-off run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OneOff {
    /// The service whose settings it has.
    pub service: String,
    /// Whether it runs the service's own command. A schedule waits for such a run.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub has_same_command: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attach: Option<Attach>,
}

/// Connects the standard streams of a run to exec session 0 of its task. If nobody reads that for
/// 30 s, the input ends and the output goes to the task's log. Needs an image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Attach {
    /// Whether the command waits for input. Otherwise its standard input is empty.
    pub stdin: bool,
    /// Gives the command a terminal with these rows and columns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub terminal: Option<(u16, u16)>,
}

/// How a run differs from the tasks of its service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(example = RunOptions { command: vec!["./migrate".to_owned()], ..RunOptions::default() })]
pub struct RunOptions {
    /// Replaces the service's command, and keeps its entrypoint.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Replaces the entrypoint. The service's command is then not used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<String>,
    /// Added to the service's environment variables.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// `USER` or `USER:GROUP`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
    /// The slot whose volumes it gets, if each replica has its own. Default: the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<u64>,
    /// Without it, the output goes to the task's log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attach: Option<Attach>,
}

/// The name of the run `id` of the service `service`.
pub fn run_name(service: &str, id: ServiceId) -> String {
    let suffix = format!("-run-{id}");
    let prefix = String::from_iter(service.chars().take(NAME_LEN_MAX - suffix.len()));
    prefix + &suffix
}

impl RunOptions {
    pub fn has_same_command(&self) -> bool {
        self.command.is_empty() && self.entrypoint.is_none()
    }
}

impl Spec {
    /// Set for a one-off run whose streams a client holds.
    pub fn attach(&self) -> Option<Attach> {
        self.one_off.as_ref()?.attach
    }

    /// The specification of the run `id` of this service. The slot of its task selects the volumes
    /// that each replica has for itself.
    pub fn for_run(&self, id: ServiceId, options: &RunOptions) -> Spec {
        let mut run = Spec {
            stack: self.stack.clone(),
            one_off: Some(Box::new(OneOff {
                service: self.name.clone(),
                has_same_command: options.has_same_command(),
                attach: options.attach.filter(|_| self.image.is_some()),
            })),
            image: self.image.clone(),
            env: self.env.clone(),
            working_dir: options.working_dir.clone().or(self.working_dir.clone()),
            container: self.container.clone(),
            // With a reservation, a run could not start beside a database that fills its worker.
            resources: Resources {
                limits: self.resources.limits,
                ..Resources::default()
            },
            restart: Restart {
                condition: RestartCondition::Never,
                ..Restart::default()
            },
            stop_grace_ms: self.stop_grace_ms,
            stop_signal: self.stop_signal,
            placement: Placement {
                constraints: self.placement.constraints.clone(),
                with_volumes: self.placement.with_volumes.clone(),
                ..Placement::default()
            },
            volumes: self.run_volumes(),
            lease: self.lease,
            secrets: self.secrets.clone(),
            upstreams: self.upstreams.clone(),
            cluster_dns: self.cluster_dns,
            ..Spec::new(run_name(&self.name, id), &[])
        };
        run.env.extend(options.env.clone());
        (run.command, run.container.args) = self.run_command(options);

        if options.user.is_some() {
            run.container.user.clone_from(&options.user);
        }
        if run.image.is_some() {
            run.container.aliases.clear();
            run.container.alias_checks.clear();
            run.container.stdin_open = false;
            run.container.tty = options.attach.is_some_and(|it| it.terminal.is_some());
            run.container.image_health = ImageHealth {
                disable: true,
                ..ImageHealth::default()
            };
        }
        run
    }

    /// As in Docker Compose, a run sees the files of the image in place of an anonymous volume.
    /// Inside another mount that is not possible, so there it may read the volume.
    fn run_volumes(&self) -> Vec<Mount> {
        let container = &self.container;
        let targets = self.volumes.iter().map(|mount| &mount.target);
        let targets = targets
            .chain(container.binds.iter().map(|bind| &bind.target))
            .chain(container.archives.iter().map(|archive| &archive.target))
            .chain(&container.secret_dirs);

        let mounts = self.volumes.iter().filter_map(|mount| {
            let is_anonymous = mount.is_anonymous(&self.name);
            let is_nested = targets.clone().any(|outer| is_below(&mount.target, outer));
            (!is_anonymous || is_nested).then(|| Mount {
                shared: true,
                read_only: mount.read_only || is_anonymous,
                ..mount.clone()
            })
        });
        mounts.collect()
    }

    /// The words at the beginning of `command` that replace the image's entrypoint. None if the
    /// image's own applies.
    pub fn entrypoint(&self) -> Option<&[String]> {
        if self.command.is_empty() {
            return None;
        }
        let words = match self.labels.get(ENTRYPOINT_LABEL) {
            Some(count) => count.parse().unwrap_or(0),
            None if self.container.args.is_empty() => 0,
            None => self.command.len(),
        };
        Some(self.command.get(..words).unwrap_or_default())
    }

    /// The `command` and the `container.args` of a run.
    fn run_command(&self, options: &RunOptions) -> (Vec<String>, Vec<String>) {
        let entrypoint = match (&options.entrypoint, self.entrypoint()) {
            _ if options.has_same_command() => {
                return (self.command.clone(), self.container.args.clone());
            }
            (None, None) => return (Vec::new(), options.command.clone()),
            (None, Some(words)) => words,
            (Some(program), _) if program.is_empty() => &[],
            (Some(program), _) => std::slice::from_ref(program),
        };
        ([entrypoint, &options.command].concat(), Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_of(service: &str, options: &str) -> Spec {
        let service: Spec = toml::from_str(service).unwrap();
        let run = service.for_run(ServiceId(7), &toml::from_str(options).unwrap());
        assert_eq!(run.check(), Ok(()));
        run
    }

    #[test]
    fn a_command_keeps_the_entrypoint_as_in_docker() {
        let of_image = "name = 'a'\nimage = 'i'\ncontainer.args = ['serve']";
        let compose = "name = 'a'\nimage = 'i'\ncommand = ['entry', 'serve']\n\
            labels = {'seaworthy.entrypoint-words' = '1'}";
        let whole_line = "name = 'a'\nimage = 'i'\ncommand = ['serve']";
        let process = "name = 'a'\ncommand = ['serve']";
        for (service, options, expected) in [
            (of_image, "command = ['migrate']", " | migrate"),
            (compose, "", "entry serve | "),
            (compose, "command = ['migrate']", "entry migrate | "),
            (compose, "entrypoint = 'sh'", "sh | "),
            (compose, "entrypoint = ''\ncommand = ['ls']", "ls | "),
            (whole_line, "command = ['ls']", "ls | "),
            (process, "command = ['ls']", "ls | "),
        ] {
            let run = run_of(service, options);
            let line = [run.command.join(" "), run.container.args.join(" ")];
            assert_eq!(line.join(" | "), expected, "{options}");
        }
    }

    #[test]
    fn a_run_gets_no_traffic_and_is_never_restarted() {
        let service = "name = 'a-b'\nstack = 'a'\nimage = 'i'\nreplicas = 3\nexpose = [80]\n\
            routes = [{host = 'a.b', target = 80}]\ncontainer.aliases = ['c']\n\
            volumes = [{volume = 'data', target = '/data'}]\nenv = {A = '1', B = '2'}";
        let run = run_of(service, "env = {B = '3'}");

        assert_eq!(run.name, "a-b-run-7");
        assert_eq!(run.replicas, 1);
        assert!(run.port_targets().is_empty() && run.container.aliases.is_empty());
        assert_eq!(run.restart.condition, RestartCondition::Never);
        assert_eq!(Vec::from_iter(run.env.values()), ["1", "3"]);
        assert!(run.volumes[0].shared);
    }

    #[test]
    fn the_name_of_a_run_is_valid_for_the_longest_service_name() {
        let service = format!("name = '{}'\nimage = 'i'", "a".repeat(NAME_LEN_MAX));
        assert_eq!(run_of(&service, "").name.len(), NAME_LEN_MAX);
    }
}
