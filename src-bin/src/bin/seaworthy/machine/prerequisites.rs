//! What this operating system lacks to run containers.

use cli::daemons::worker::WorkerOptions;
use rt::Env;
use rustix::fs::{Access, access};
use std::path::Path;
use worker::network::NetworkMode;

/// Returns each finding with its remedy. Changes nothing.
pub(super) async fn missing(env: &Env, options: &WorkerOptions) -> Vec<String> {
    let mut findings = Vec::new();
    let mut is_crun = false;
    match crate::worker::container_runtime(options.runtime.as_deref()) {
        Ok(Some(runtime)) => is_crun = runtime.program.ends_with("crun"),
        Ok(None) => findings.push("there is no container runtime: install crun or runc".to_owned()),
        Err(error) => findings.push(error.to_string()),
    }
    if options.network.mode != NetworkMode::Host
        && let Err(remedy) = bridge::check_prerequisites(env, &options.config).await
    {
        findings.push(format!(
            "containers cannot have their own network: {remedy}"
        ));
    }
    // Without root, the runtime creates no cgroups.
    if rustix::process::geteuid().is_root() {
        findings.extend(check_cgroups(Path::new("/sys/fs/cgroup"), is_crun).map(str::to_owned));
    }
    let (config, network) = (&options.config, &options.network);
    if findings.is_empty() && !base::config::is_loopback_address(&config.listen) {
        findings.extend(bridge::check_network(env, config, network).await.err());
    }
    findings
}

fn check_cgroups(mount: &Path, is_crun: bool) -> Option<&'static str> {
    let is_writable = |file: &str| access(mount.join(file), Access::WRITE_OK).is_ok();
    if !is_writable("cgroup.subtree_control") && !is_writable("memory/cgroup.procs") {
        return Some(
            "/sys/fs/cgroup has no writable cgroups: run `mount -t cgroup2 none /sys/fs/cgroup`; \
             a container or VPS must allow nested containers",
        );
    }
    let hybrid = std::fs::read_to_string(mount.join("unified/cgroup.controllers"));
    (is_crun && hybrid.is_ok_and(|controllers| !controllers.trim().is_empty())).then_some(
        "crun does not support cgroup v1 and v2 together: replace it with runc, or boot with \
         systemd.unified_cgroup_hierarchy=1",
    )
}
