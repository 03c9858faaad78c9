//! The flags for the settings of a container.

use crate::services::spec_flags::replace;
use clap::Args;
use service::container::{Bind, Container, Tmpfs, capability, normal_path};

const HEADING: &str = "Container";

#[derive(Clone, Debug, Default, Args)]
pub struct ContainerFlags {
    /// Argument for the image's entrypoint; repeatable
    #[arg(long, value_name = "ARG", allow_hyphen_values = true, help_heading = HEADING)]
    pub arg: Vec<String>,
    /// User to run the container as [default: the image's user]
    #[arg(long, value_name = "USER[:GROUP]", help_heading = HEADING)]
    pub user: Option<String>,
    /// Mount the container's root filesystem read-only
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", help_heading = HEADING)]
    pub read_only: Option<bool>,
    /// Mount a tmpfs (in-memory) directory
    #[arg(long, value_name = "TARGET[:size=SIZE]", value_parser = Tmpfs::parse, help_heading = HEADING)]
    pub tmpfs: Vec<Tmpfs>,
    /// Bind mount a file or directory from the worker
    #[arg(long, value_name = "SOURCE:TARGET[:ro]", value_parser = bind, help_heading = HEADING)]
    pub bind: Vec<Bind>,
    /// Add a Linux capability, such as NET_ADMIN
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub cap_add: Vec<String>,
    /// Drop a Linux capability, or ALL
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub cap_drop: Vec<String>,
    /// Secret containing registry credentials, in the format of Docker's config.json
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub registry_secret: Option<String>,
}

impl ContainerFlags {
    pub(crate) fn apply(&self, to: &mut Container) {
        replace(&mut to.args, &self.arg);
        replace(&mut to.tmpfs, &self.tmpfs);
        replace(&mut to.binds, &self.bind);
        to.user = self.user.clone().or(to.user.take());
        to.read_only = self.read_only.unwrap_or(to.read_only);
        to.registry_secret = self.registry_secret.clone().or(to.registry_secret.take());
        for name in self.cap_drop.iter().map(|name| capability(name)) {
            to.cap_add.retain(|added| *added != name && name != "ALL");
            to.cap_drop.insert(name);
        }
        to.cap_add
            .extend(self.cap_add.iter().map(|name| capability(name)));
    }
}

fn bind(text: &str) -> Result<Bind, String> {
    match Vec::from_iter(text.split(':'))[..] {
        [source, target] | [source, target, "ro" | "rw" | "shared"] => Ok(Bind {
            source: normal_path(source),
            target: normal_path(target),
            read_only: text.ends_with(":ro"),
            shared: text.ends_with(":shared"),
            ..Bind::default()
        }),
        _ => Err(format!(
            "\"{text}\" is not SOURCE:TARGET or SOURCE:TARGET:ro; for storage that all workers have, the option is shared"
        )),
    }
}
