//! Mounts of NFS, CIFS, CephFS and GlusterFS.
//!
//! A shell mounts each one in the runtime's mount namespace, and then becomes the runtime. So a
//! container never starts without its mount, and the kernel unmounts it however the container ends.
//! The worker cannot see the mount, so none of its threads can wait for a file server.
//!
//! As with Docker, the kernel gets the options directly, and workers need no mount helper. The
//! exceptions are GlusterFS, which is a FUSE daemon, and options that only a helper knows.

use super::files::make_dir;
use super::{ContainerExecutor, on_io_thread, overlay, permanent_error, temporary_error};
use crate::files::secret_files::SecretFile;
use crate::process::remove_dir;
use crate::task::types::ExecutorError;
use rt::processes::{Command, KillTrigger};
use service::Spec;
use service::network_volume::{NetworkVolume, check_options};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::assignment::Assignment;

const SCRIPT: &str = include_str!("network_volume.sh");
/// The script's exit code after a failure.
pub(super) const FAILED: i32 = 75;
const MOUNT_TIMEOUT_SECONDS: &str = "20";
/// For a server that stops responding after the mount. It includes the copy of the image's files.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(180);
/// The daemon is killed when its container ends, so `close` must wait until it has sent the data.
const GLUSTER_OPTION: &str = "xlator-option=*-write-behind.flush-behind=off";

/// The source of a task's network volume number `index`, relative to the bundle.
pub(super) fn source(index: usize) -> PathBuf {
    format!("network/{index}/files").into()
}

pub(super) fn timed_out() -> ExecutorError {
    temporary_error("the server of a network volume does not respond")
}

impl ContainerExecutor {
    /// Makes `command` run where the network volumes of `spec` are mounted. Takes their options
    /// from the end of `secrets`.
    pub(super) fn add_network_volumes(
        &self,
        command: &mut Command,
        bundle: &Path,
        spec: &Spec,
        secrets: &mut Vec<SecretFile>,
    ) -> Result<(), ExecutorError> {
        let volumes = &spec.container.network_volumes;
        if volumes.is_empty() {
            return Ok(());
        }
        if !self.runtime.is_root() {
            return Err(permanent_error(
                "network volumes need a worker that runs as root",
            ));
        }
        let bundle =
            std::path::absolute(bundle).map_err(|error| temporary_error(error.to_string()))?;
        for (index, volume) in volumes.iter().enumerate().rev() {
            let secret = volume.secret.as_ref().and_then(|_| secrets.pop());
            let value = secret
                .as_ref()
                .map_or(&[][..], |file| file.value.as_slice());
            let mount = MountCall::new(volume, &String::from_utf8_lossy(value))
                .map_err(|why| permanent_error(format!("volume {}: {why}", volume.name)))?;
            let copies = !volume.no_copy && !volume.read_only && volume.subpath.is_none();
            let (dir, number) = (bundle.display().to_string(), index.to_string());
            let front: [&str; 13] = [
                "/bin/sh",
                "-c",
                SCRIPT,
                &dir,
                &number,
                &volume.name,
                &volume.kind,
                &mount.device,
                mount.unresolved,
                mount.helper,
                volume.subpath.as_deref().unwrap_or_default(),
                if copies { volume.target.as_str() } else { "" },
                MOUNT_TIMEOUT_SECONDS,
            ];
            command.argv.splice(..0, front.map(str::to_owned));
            command
                .env
                .insert(format!("SEAWORTHY_MOUNT_{index}"), mount.options);
        }
        command
            .argv
            .splice(..0, overlay::UNSHARE.map(str::to_owned));
        Ok(())
    }

    /// Mounts the network volumes of a future task once. Without an image, nothing is written.
    pub(super) async fn try_network_volumes(
        self,
        assignment: Arc<Assignment>,
        mut secrets: Vec<SecretFile>,
    ) -> Result<(), ExecutorError> {
        let name = format!(
            "mount-check.{}.{}.{}",
            assignment.service, assignment.slot, assignment.version
        );
        let (dir, mark) = (self.dir.join(&name), self.mark_prefix() + name.as_str());
        let mut command = Command {
            mark: mark.clone(),
            kill_with: KillTrigger::Program,
            ..self.plain(vec!["true".to_owned()])
        };
        self.add_network_volumes(&mut command, &dir, &assignment.spec, &mut secrets)?;
        let made = dir.clone();
        on_io_thread(&self.io_thread, move || make_dir(&made)).await?;
        let started = self.processes.start(command).await;
        let process =
            started.map_err(|error| temporary_error(format!("cannot run unshare: {error}")))?;
        let ended = self
            .clock
            .timeout(START_TIMEOUT, self.processes.wait(process))
            .await
            .ok();
        self.process.kill_marked(&mark).await;
        if ended.is_none() {
            self.processes.wait(process).await;
        }
        on_io_thread(&self.io_thread, move || {
            let output = std::fs::read_to_string(dir.join("runtime.log"));
            remove_dir(&dir);
            match ended {
                Some(ended) if ended.code == Some(0) => Ok(()),
                Some(_) => Err(temporary_error(
                    output
                        .as_deref()
                        .map_or("cannot create a mount namespace", str::trim),
                )),
                None => Err(timed_out()),
            }
        })
        .await
    }
}

/// What `mount` gets. Not `Debug`, because the options contain passwords.
struct MountCall<'a> {
    /// Escaped for fstab, like the options.
    device: String,
    options: String,
    /// A host name that must become the option `addr`, or empty. The kernel resolves no names.
    unresolved: &'a str,
    /// The helper that must be installed. Empty: none is used.
    helper: &'static str,
}

impl<'a> MountCall<'a> {
    fn new(volume: &'a NetworkVolume, secret: &str) -> Result<Self, String> {
        let secret = secret.trim_end_matches(['\r', '\n']);
        check_options(secret)?;
        if secret.contains(char::is_control) {
            return Err("its secret must be one line of mount options".to_owned());
        }
        let has = |name: &str| volume.option(name).is_some();
        let helper = match volume.kind.as_str() {
            "glusterfs" => "mount.glusterfs",
            "ceph" if secret.is_empty() => "mount.ceph",
            "cifs" if has("credentials") || has("cred") => "mount.cifs",
            "smb3" if has("credentials") || has("cred") => "mount.smb3",
            _ => "",
        };
        if !helper.is_empty() && !secret.is_empty() {
            return Err(format!(
                "the command line of {helper} would show the password: remove it"
            ));
        }
        let (server, mut device) = (volume.server().unwrap_or_default(), volume.device.clone());
        let (address, mut unresolved) = (format!("addr={server}"), "");
        let mut options = Vec::from_iter(volume.options.split(','));
        options.retain(|option| !option.starts_with("addr=") && !option.starts_with("ip="));
        options.push(secret);
        match volume.kind.as_str() {
            "ceph" => {}
            "glusterfs" => {
                options.insert(0, GLUSTER_OPTION);
                if device.starts_with(':') {
                    device.insert_str(0, server);
                }
            }
            _ if server.parse::<IpAddr>().is_ok() => options.push(&address),
            _ => unresolved = server,
        }
        let read_only = volume.read_only || options.contains(&"ro");
        options.push(if read_only { "ro" } else { "rw" });
        options.retain(|option| !option.is_empty());
        // `mount` would take `user` for an option of its own.
        let options = format!(",{}", options.join(",")).replace(",user=", ",username=");
        let escape = |text: &str| text.replace('\\', "\\134").replace(' ', "\\040");
        Ok(MountCall {
            device: escape(&device),
            options: escape(&options[1..]),
            unresolved,
            helper,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_gets_an_address_and_the_secret_options() {
        for (kind, device, options, secret, expected) in [
            (
                "nfs",
                ":/a",
                "addr=10.0.0.1,soft",
                "",
                ":/a|soft,addr=10.0.0.1,rw||",
            ),
            ("nfs", ":/a", "addr=nas", "", ":/a|rw|nas|"),
            (
                "cifs",
                "//nas/a b",
                "user=a",
                "pass=b\n",
                "//nas/a\\040b|username=a,pass=b,rw|nas|",
            ),
            ("ceph", ":/", "name=a", "", ":/|name=a,rw||mount.ceph"),
        ] {
            let volume = NetworkVolume {
                kind: kind.to_owned(),
                device: device.to_owned(),
                options: options.to_owned(),
                ..NetworkVolume::default()
            };
            let call = MountCall::new(&volume, secret).unwrap();
            let parts = [
                call.device.as_str(),
                call.options.as_str(),
                call.unresolved,
                call.helper,
            ];
            assert_eq!(parts.join("|"), expected);
        }
    }
}
