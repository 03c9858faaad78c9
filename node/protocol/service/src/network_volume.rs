//! Volumes on a file server. Any worker can mount them, so they are not in [`Spec::volumes`], and
//! neither the scheduler nor backups know them.

use crate::Spec;
use crate::check::{self, LIST_LEN_MAX, NAME_PATTERN, SECRET_NAME_PATTERN, not_too_many};
use crate::container::is_target;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The supported file systems, as `mount -t` names them.
pub const TYPES: [&str; 6] = ["nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs"];
const TEXT_BYTES_MAX: usize = 1024;
/// With these options, `mount` would mount something else, or succeed without mounting.
const FORBIDDEN_OPTIONS: [&str; 7] = ["bg", "bind", "loop", "move", "nofail", "rbind", "remount"];

/// A network file system in a container. Needs the permission `host-commands`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkVolume {
    /// Identifies it in messages.
    #[schemars(pattern(NAME_PATTERN))]
    pub name: String,
    /// `nfs`, `nfs4`, `cifs`, `smb3`, `ceph` or `glusterfs`.
    #[serde(rename = "type")]
    pub kind: String,
    /// `HOST:/PATH`, `//HOST/SHARE`, or `:/PATH` with the option `addr=HOST`.
    pub device: String,
    /// Mount options, separated by commas. Passwords belong in `secret`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub options: String,
    /// A secret with more options, such as `password=...`. The task cannot read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(pattern(SECRET_NAME_PATTERN))]
    pub secret: Option<String>,
    #[schemars(pattern("^/"))]
    pub target: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// Whether a task may write while its replacement does. Otherwise a writer needs `lease`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// The directory in the file system that is mounted. It must exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subpath: Option<String>,
    /// Whether an empty volume does not get the files that the image has at the target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_copy: bool,
}

impl NetworkVolume {
    /// The value of the option `name=VALUE`.
    pub fn option(&self, name: &str) -> Option<&str> {
        let mut options = self.options.rsplit(',');
        options.find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
    }

    pub fn is_cifs(&self) -> bool {
        matches!(self.kind.as_str(), "cifs" | "smb3")
    }

    /// The server's name or address: the option `addr`, or else the host in the device.
    pub fn server(&self) -> Option<&str> {
        let host = if self.is_cifs() {
            let mut parts = self.device.split(['/', '\\']);
            parts.find(|part| !part.is_empty())
        } else {
            let parts = self
                .device
                .split_once(":/")
                .or(self.device.rsplit_once(':'));
            parts.map(|(host, _)| host)
        };
        let server = self.option("addr").or(self.option("ip")).or(host)?;
        Some(server.trim_matches(['[', ']'])).filter(|server| !server.is_empty())
    }

    /// Checks what is mounted. Errors do not repeat the options, which may contain a password.
    pub fn check_source(&self) -> Result<(), String> {
        let is_text = |text: &str| text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control);
        if !TYPES.contains(&self.kind.as_str()) {
            let (kind, known) = (&self.kind, TYPES.join(", "));
            return Err(format!("the type is {kind:?}: use one of {known}"));
        }
        if !is_text(&self.device) || !is_text(&self.options) {
            return Err(format!(
                "the device and the options must each be one line of at most {TEXT_BYTES_MAX} bytes"
            ));
        }
        if self.options.split(',').any(is_secret_option) {
            return Err("`options` contains a password: move that option into `secret`".to_owned());
        }
        check_options(&self.options)?;
        let (is_valid, form) = match self.kind.as_str() {
            "ceph" => (self.device.contains('/'), "MONITOR:/PATH"),
            _ if self.is_cifs() => (
                self.device.starts_with(['/', '\\'])
                    && self.server().is_some_and(|host| !host.contains('@')),
                "//HOST/SHARE",
            ),
            _ => (
                self.device.contains(':') && self.server().is_some(),
                "HOST:/PATH, or :/PATH with the option addr=HOST",
            ),
        };
        if !is_valid || self.device.starts_with(['-', '#']) {
            return Err(format!("the device must have the form {form}"));
        }
        Ok(())
    }
}

/// Whether a mount option contains a password or a key.
pub fn is_secret_option(option: &str) -> bool {
    let (name, value) = option.split_once('=').unwrap_or((option, ""));
    match name.trim().to_ascii_lowercase().as_str() {
        "pass" | "pass2" | "password" | "password2" | "secret" => !value.is_empty(),
        "user" | "username" => value.contains('%'),
        _ => false,
    }
}

/// Refuses options that `mount` would not pass to the file system as they are.
pub fn check_options(options: &str) -> Result<(), String> {
    if options.contains('"') || options.contains(",,") {
        return Err("mount options cannot contain `\"` or `,,`: for such a password, use `credentials=FILE` with a file on the workers".to_owned());
    }
    match options
        .split(',')
        .find(|option| FORBIDDEN_OPTIONS.contains(option))
    {
        Some(option) => Err(format!("the option {option} is not allowed: remove it")),
        None => Ok(()),
    }
}

impl Spec {
    /// The secrets with the mount options of its network volumes, in their order.
    pub fn mount_secrets(&self) -> impl Iterator<Item = &String> {
        let volumes = self.container.network_volumes.iter();
        volumes.filter_map(|volume| volume.secret.as_ref())
    }

    pub fn writes_network_volume(&self) -> bool {
        self.container
            .network_volumes
            .iter()
            .any(|volume| !volume.read_only)
    }

    /// Whether it is a single writer on a file server. The server does not fence a partitioned
    /// worker, so only a lease keeps its task from writing beside the replacement.
    pub fn needs_lease(&self) -> bool {
        let mut volumes = self.container.network_volumes.iter();
        volumes.any(|volume| !volume.read_only && !volume.shared)
    }

    pub(crate) fn check_network_volumes(&self, faults: &mut Vec<String>) {
        let volumes = &self.container.network_volumes;
        not_too_many("container.network_volumes", volumes.len(), faults);
        for volume in volumes.iter().take(LIST_LEN_MAX) {
            let name = &volume.name;
            faults.extend(check::name("the volume's name", name).err());
            if let Err(why) = volume.check_source() {
                faults.push(format!("network volume `{name}`: {why}"));
            }
            if let Some(secret) = &volume.secret {
                faults.extend(check::secret_name(secret).err());
            }
            if volume
                .subpath
                .as_ref()
                .is_some_and(|path| !is_target(&format!("/{path}")))
            {
                faults.push(format!(
                    "network volume `{name}`: `subpath` must be a relative path without `.` or `..`"
                ));
            }
        }
        let backs_up_all = self
            .backup
            .as_ref()
            .is_some_and(|backup| backup.paths.is_empty());
        if backs_up_all && self.writes_network_volume() {
            faults.push("backups cannot include a network volume: back it up on its server, and list other volumes in `paths` of `x-backup`, or remove that".to_owned());
        }
        if self.needs_lease() && !self.lease {
            faults.push("the single writer of a network volume needs `lease`: set it, or mark the volume as `shared`".to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(kind: &str, device: &str, options: &str) -> NetworkVolume {
        NetworkVolume {
            name: "data".to_owned(),
            kind: kind.to_owned(),
            device: device.to_owned(),
            options: options.to_owned(),
            target: "/data".to_owned(),
            ..NetworkVolume::default()
        }
    }

    #[test]
    fn the_server_is_in_the_options_or_in_the_device() {
        for (kind, device, options, server) in [
            ("nfs", ":/a", "clientaddr=b,addr=nas,rw", "nas"),
            ("nfs4", "[fd00::1]:/a", "", "fd00::1"),
            ("cifs", "//nas/a", "guest", "nas"),
            ("glusterfs", "nas:a", "", "nas"),
        ] {
            let volume = volume(kind, device, options);
            assert_eq!(volume.check_source(), Ok(()), "{device}");
            assert_eq!(volume.server(), Some(server));
        }
        assert!(volume("nfs", ":/a", "addr=").check_source().is_err());
    }

    #[test]
    fn a_password_is_refused_and_not_repeated() {
        for options in ["password=hunter2", "user=a%hunter2"] {
            let error = volume("cifs", "//nas/a", options)
                .check_source()
                .unwrap_err();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn a_single_writer_needs_a_lease_and_cannot_ask_for_a_backup() {
        let mut spec = Spec::new("db", &[]);
        spec.image = Some("db".to_owned());
        spec.container.network_volumes = vec![volume("nfs", "nas:/a", "")];
        assert!(spec.check().is_err());
        spec.lease = true;
        assert_eq!(spec.check(), Ok(()));
        spec.backup = Some(Box::default());
        assert!(spec.check().is_err());
    }
}
