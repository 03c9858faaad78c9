//! The programs that route a floating IP, or point a DNS name, to the machine on which they run.
//!
//! API callers only choose among the hooks that root has installed or configured on the machine.

use crate::host::{Host, find_program};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use worker_protocol::floating_ip::FloatingIp;

const DIRECTORY: &str = "/etc/seaworthy/floating-ip.d";
const COMMON_SCRIPT: &str = include_str!("hooks/common.sh");

/// A shell script in this program. It reads its settings from `NAME.conf` in [`DIRECTORY`].
pub(crate) struct BuiltIn {
    name: &'static str,
    script: &'static str,
    /// Whether it takes a DNS name. Otherwise it takes an IP address.
    is_for_names: bool,
    programs: &'static [&'static str],
}

static BUILT_IN: [BuiltIn; 4] = [
    BuiltIn {
        name: "cloudflare",
        script: include_str!("hooks/cloudflare.sh"),
        is_for_names: true,
        programs: &["curl", "jq"],
    },
    BuiltIn {
        name: "digitalocean",
        script: include_str!("hooks/digitalocean.sh"),
        is_for_names: false,
        programs: &["curl", "jq"],
    },
    BuiltIn {
        name: "hetzner",
        script: include_str!("hooks/hetzner.sh"),
        is_for_names: false,
        programs: &["curl", "jq"],
    },
    BuiltIn {
        name: "rfc2136",
        script: include_str!("hooks/rfc2136.sh"),
        is_for_names: true,
        programs: &["nsupdate"],
    },
];

pub(crate) enum Hook {
    /// The path of the operator's program.
    Installed(String),
    BuiltIn(&'static BuiltIn),
}

impl Hook {
    /// An installed program takes precedence over the built-in hook of the same name. The error
    /// says why the hook cannot run for `ip` on this machine.
    pub(crate) async fn find(host: &Host, name: &str, ip: &FloatingIp) -> Result<Hook, String> {
        service::check::name("the hook's name", name)?;
        let (owned_name, is_name) = (name.to_owned(), ip.dns_name.is_some());
        let found = host.on_thread(move || find(&owned_name, is_name)).await;
        found.map_err(|error| format!("cannot use the hook {name}: {error}"))
    }

    pub(crate) async fn run(&self, host: &Host, arguments: &[String]) -> Result<(), String> {
        let arguments = arguments.join(" ");
        match self {
            Hook::Installed(path) => host.run(&format!("{path} {arguments}"), "").await.map(drop),
            Hook::BuiltIn(hook) => hook.call(host, "main", &arguments).await,
        }
    }

    /// Tests the settings of a built-in hook against its provider, and changes nothing. It passes
    /// while the provider is unavailable.
    pub(crate) async fn verify(&self, host: &Host, arguments: &[String]) -> Result<(), String> {
        match self {
            Hook::Installed(_) => Ok(()),
            Hook::BuiltIn(hook) => hook.call(host, "dry_run", &arguments.join(" ")).await,
        }
    }
}

impl BuiltIn {
    async fn call(&self, host: &Host, function: &str, arguments: &str) -> Result<(), String> {
        let (script, settings) = (self.script, self.settings_path());
        let call = format!("read_settings {settings}; {function} \"$@\" </dev/null");
        let input = format!("{COMMON_SCRIPT}{script}{call}");
        let output = host.run(&format!("sh -s {arguments}"), &input).await;
        output.map(drop)
    }

    fn settings_path(&self) -> String {
        format!("{DIRECTORY}/{}.conf", self.name)
    }

    fn check(&self, is_name: bool) -> io::Result<()> {
        match (self.is_for_names, is_name) {
            (true, false) => return Err(io::Error::other("it needs a DNS name, not an address")),
            (false, true) => return Err(io::Error::other("it needs an address, not a DNS name")),
            _ => {}
        }

        let settings = self.settings_path();
        if check_ownership(&settings)? & 0o077 != 0 {
            let message = format!("others can read {settings}: run `chmod 600` on it");
            return Err(io::Error::other(message));
        }

        match self.programs.iter().find(|it| find_program(it).is_none()) {
            Some(missing) => Err(io::Error::other(format!("install {missing}"))),
            None => Ok(()),
        }
    }
}

fn find(name: &str, is_name: bool) -> io::Result<Hook> {
    let path = format!("{DIRECTORY}/{name}");
    if let Some(hook) = BUILT_IN.iter().find(|hook| hook.name == name)
        && std::fs::symlink_metadata(&path).is_err()
    {
        return hook.check(is_name).map(|()| Hook::BuiltIn(hook));
    }

    if check_ownership(&path)? & 0o100 == 0 {
        return Err(io::Error::other(format!("{path} must be executable")));
    }
    Ok(Hook::Installed(path))
}

/// Checks that only root can change `file`, and returns its mode.
#[expect(clippy::disallowed_methods, reason = "on an I/O thread")]
fn check_ownership(file: &str) -> io::Result<u32> {
    let read = |path: &Path| {
        let with_path = |error| io::Error::other(format!("{}: {error}", path.display()));
        std::fs::metadata(path).map_err(with_path)
    };

    for path in Path::new(file).ancestors() {
        let metadata = read(path)?;
        if metadata.uid() != 0 || metadata.mode() & 0o022 != 0 {
            let message = format!("{} must be writable only by root", path.display());
            return Err(io::Error::other(message));
        }
    }
    Ok(read(Path::new(file))?.mode())
}
