//! Builds the `config.json` of the OCI runtime specification for a container. Pure.
//!
//! A container has its own file system, process, host name and IPC namespaces, and usually its own
//! network namespace, which `network` adds. It has the default capabilities of container engines,
//! which also bound its setuid programs. A worker that is not root maps its own user to the
//! container's root; such a container has no other users.

use super::image::ImageConfig;
use super::permanent_error;
use crate::files::secret_files::{IN_CONTAINER, VARIABLE};
use crate::process::{PATH, task_variables, volume_variable};
use crate::task::types::ExecutorError;
use rt::process::ContainerRuntime;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::Spec;
use service::spec::{Mount, StopSignal};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use worker_protocol::assignment::Assignment;

/// A machine that runs out of memory kills tasks before Seaworthy's own processes.
const OOM_SCORE_ADJUSTMENT: i32 = 500;
/// The kernel's OOM score ignores files in a tmpfs. A task that can fill the memory with them
/// goes first, or its neighbours would be killed in its place.
const OOM_SCORE_ADJUSTMENT_UNLIMITED_TMPFS: i32 = 750;

/// The annotation with the signal for a graceful stop.
pub(super) const STOP_SIGNAL: &str = "seaworthy.stop-signal";
/// The environment variable with the marker of a process.
const MARK: &str = "SEAWORTHY_MARK";
/// The capability for raw sockets.
const NET_RAW: &str = "NET_RAW";
/// Maximum length of a host name, bytes: that of a DNS label. The kernel allows one more.
const HOST_NAME_BYTES_MAX: usize = 63;
/// The highest user or group id, as in Docker. To the kernel, `u32::MAX` means "stay root".
const ID_MAX: u32 = i32::MAX.cast_unsigned();
/// CPU quota period, microseconds.
const PERIOD_US: u64 = 100_000;
/// Minimum CPU quota that the kernel accepts, microseconds.
const QUOTA_US_MIN: u64 = 1_000;
/// Kernel files that are hidden from containers, as by Docker. `host` adds one for each CPU.
const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];
/// Kernel files that are read-only for containers.
const READ_ONLY: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// The user of a container's first process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct User {
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// All its groups.
    pub(super) groups: BTreeSet<u32>,
    pub(super) home: String,
}

impl User {
    /// Resolves `user` (`user` or `user:group`, names or numbers, may be empty) with the image's
    /// `/etc/passwd` and `/etc/group`. `added` are more groups. A number is never looked up as a
    /// name, or the image could map it to root.
    pub(super) fn find(
        user: &str,
        added: &[String],
        passwd: &str,
        group: &str,
    ) -> Result<User, ExecutorError> {
        let fields = |line: &str| line.split(':').map(str::to_owned).collect::<Vec<_>>();
        let row = |text: &str, key: &str| {
            let mut rows = text.lines().map(fields).filter(|row| row.len() > 2);
            if is_number(key) {
                let id = parse_id(key)?;
                rows.find(|row| parse_id(&row[2]) == Some(id))
            } else {
                rows.find(|row| row[0] == key)
            }
        };
        let number = |text: &str, file: &str| {
            parse_id(text).ok_or_else(|| {
                permanent_error(if is_number(text) {
                    format!("the user {user:?} has the id {text}: use one from 0 to {ID_MAX}")
                } else {
                    format!("the user {user:?} is not in the image's {file}")
                })
            })
        };
        let (name, team) = user.split_once(':').unwrap_or((user, ""));
        let name = if name.is_empty() { "0" } else { name };
        let known = row(passwd, name);
        let field = |index: usize| known.as_ref().and_then(|row| row.get(index));
        let uid = number(field(2).map_or(name, String::as_str), "/etc/passwd")?;
        let gid = match team {
            "" => field(3).map_or(Ok(0), |gid| number(gid, "/etc/passwd"))?,
            team => match row(group, team) {
                Some(row) => number(&row[2], "/etc/group")?,
                None => number(team, "/etc/group")?,
            },
        };
        let home = field(5).filter(|home| home.starts_with('/'));
        let home = home
            .map_or(if uid == 0 { "/root" } else { "/" }, String::as_str)
            .to_owned();
        let mut groups = BTreeSet::from([gid]);
        // As in Docker, `user:group` replaces the memberships.
        if let Some(name) = field(0).filter(|_| team.is_empty()) {
            let has_user = |members: &String| members.split(',').any(|member| member == name);
            let rows = group
                .lines()
                .map(fields)
                .filter(|row| row.get(3).is_some_and(has_user));
            groups.extend(rows.filter_map(|row| parse_id(&row[2])));
        }
        for name in added {
            let gid = row(group, name).map_or(parse_id(name), |row| parse_id(&row[2]));
            groups.insert(gid.ok_or_else(|| {
                permanent_error(format!(
                    "the group {name:?} is not in the image's /etc/group: use its number, from 0 to {ID_MAX}"
                ))
            })?);
        }
        Ok(User {
            uid,
            gid,
            groups,
            home,
        })
    }
}

/// Also true for a number that is no valid id.
fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

fn parse_id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id <= ID_MAX)
}

fn oom_score_adjustment(spec: &Spec) -> i32 {
    let mut tmpfs = spec.container.tmpfs.iter();
    if spec.resources.limits.memory_bytes == 0 && tmpfs.any(|tmpfs| tmpfs.size_bytes == 0) {
        OOM_SCORE_ADJUSTMENT_UNLIMITED_TMPFS
    } else {
        OOM_SCORE_ADJUSTMENT
    }
}

/// Host name of a container: `SERVICE-SLOT`, with the service name cut if it is too long.
pub(super) fn host_name(assignment: &Assignment) -> String {
    if let Some(name) = &assignment.spec.container.hostname {
        return name.clone();
    }
    let slot = format!("-{}", assignment.slot);
    let room = HOST_NAME_BYTES_MAX.saturating_sub(slot.len());
    let service = assignment.spec.name.chars().take(room);
    service.chain(slot.chars()).collect()
}

/// Gives a result of [`Bundle::process`] a terminal.
pub(super) fn add_terminal(process: &mut Value) {
    process["terminal"] = json!(true);
    let env = process["env"]
        .as_array_mut()
        .expect("every process has variables");
    if !env
        .iter()
        .filter_map(Value::as_str)
        .any(|pair| pair.starts_with("TERM="))
    {
        env.push(json!("TERM=xterm"));
    }
}

/// Everything that defines a container.
pub(super) struct Bundle<'a> {
    pub(super) assignment: &'a Assignment,
    /// The image's default settings.
    pub(super) image_config: &'a ImageConfig,
    /// User of the first process.
    pub(super) user: User,
    /// Directory of the worker's volumes.
    pub(super) volumes: &'a Path,
    /// Directory of the task's secrets.
    pub(super) secrets: &'a Path,
    /// Files of the host that are mounted, with their paths in the container.
    pub(super) shared: Vec<(PathBuf, &'static str)>,
    pub(super) runtime: &'a ContainerRuntime,
    /// For a privileged container: the capabilities that the machine has.
    pub(super) privileged: Option<BTreeSet<&'static str>>,
    /// Name of the container in the runtime.
    pub(super) id: &'a str,
    /// Marker of its processes.
    pub(super) mark: &'a str,
}

impl Bundle<'_> {
    fn spec(&self) -> &Spec {
        &self.assignment.spec
    }

    /// The complete `config.json`.
    pub(super) fn config(&self) -> Result<Value, ExecutorError> {
        let own = self.spec().stop_signal.map(StopSignal::name);
        let stop = own.or(self.image_config.stop_signal.as_deref());
        let stop = stop.unwrap_or("TERM");
        let mut process = self.process(&self.command()?, self.mark)?;
        if self.spec().container.tty {
            add_terminal(&mut process);
        }
        if let Some((rows, columns)) = self.spec().attach().and_then(|attach| attach.terminal) {
            process["consoleSize"] = json!({ "height": rows, "width": columns });
        }
        Ok(json!({
            "ociVersion": "1.0.2",
            "process": process,
            "root": { "path": super::store::ROOTFS, "readonly": self.spec().container.read_only },
            "hostname": host_name(self.assignment),
            "mounts": self.mounts()?,
            "annotations": { STOP_SIGNAL: stop },
            "linux": self.linux(),
        }))
    }

    /// The `process` section: for the container's first process, or for a health check.
    pub(super) fn process(&self, args: &[String], mark: &str) -> Result<Value, ExecutorError> {
        let User { uid, gid, .. } = self.user;
        if !self.runtime.is_root() && (uid, gid) != (0, 0) {
            return Err(permanent_error(format!(
                "the image runs as user {uid}:{gid}, which needs a worker that runs as root: run the worker as root, or build the image for user root"
            )));
        }
        let of_image = self
            .image_config
            .working_dir
            .as_deref()
            .filter(|dir| !dir.is_empty());
        let cwd = self
            .spec()
            .working_dir
            .as_deref()
            .or(of_image)
            .unwrap_or("/");
        if !cwd.starts_with('/') {
            return Err(permanent_error(format!(
                "the working directory {cwd:?} of a container must be an absolute path"
            )));
        }
        let container = &self.spec().container;
        let bounding = Vec::from_iter(self.capabilities().iter().map(|name| format!("CAP_{name}")));
        let rlimits = container.ulimits.iter().map(|(name, limit)| {
            let kind = format!("RLIMIT_{}", name.to_ascii_uppercase());
            json!({ "type": kind, "soft": limit.soft.cast_unsigned(), "hard": limit.hard.cast_unsigned() })
        });
        let groups = Vec::from_iter(self.user.groups.iter().filter(|_| self.runtime.is_root()));
        Ok(json!({
            "terminal": false,
            "user": { "uid": uid, "gid": gid, "additionalGids": groups },
            "args": args,
            "env": self.env(mark),
            "cwd": cwd,
            "capabilities": { "bounding": bounding, "effective": bounding, "permitted": bounding },
            "rlimits": super::host::with_default_rlimits(rlimits.collect()),
            "noNewPrivileges": container.no_new_privileges,
            "oomScoreAdj": oom_score_adjustment(self.spec()),
        }))
    }

    /// In the network of the machine, `NET_RAW` reads and forges the packets of all its programs.
    /// There only a service that may control the machine anyway can add it.
    fn capabilities(&self) -> BTreeSet<&str> {
        if let Some(all) = &self.privileged {
            return all.clone();
        }
        let container = &self.spec().container;
        let mut capabilities = container.capabilities();
        let is_permitted = container.host_network
            || (container.cap_add.contains(NET_RAW) && container.controls_host());
        if self.assignment.container.is_none() && !is_permitted {
            capabilities.remove(NET_RAW);
        }
        capabilities
    }

    /// The command of the service, or else that of the image.
    fn command(&self) -> Result<Vec<String>, ExecutorError> {
        let (command, args) = (&self.spec().command[..], &self.spec().container.args[..]);
        let entrypoint = self.image_config.entrypoint.as_deref().unwrap_or_default();
        let argv = match (command, args) {
            ([], []) => [
                entrypoint,
                self.image_config.cmd.as_deref().unwrap_or_default(),
            ]
            .concat(),
            ([], _) => [entrypoint, args].concat(),
            _ => [command, args].concat(),
        };
        if argv.is_empty() {
            return Err(permanent_error(
                "the image has no command: set one in the service",
            ));
        }
        Ok(argv)
    }

    /// Environment variables as `NAME=value`. Later ones win: the image's, ours, the service's, the
    /// marker.
    fn env(&self, mark: &str) -> Vec<String> {
        let mut env = BTreeMap::from([
            ("PATH".to_owned(), PATH.to_owned()),
            ("HOME".to_owned(), self.user.home.clone()),
            ("HOSTNAME".to_owned(), host_name(self.assignment)),
        ]);
        let own = self.image_config.env.iter().flatten();
        let pairs = own.filter_map(|pair| pair.split_once('='));
        env.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        env.extend(task_variables(self.assignment));
        for mount in &self.spec().volumes {
            env.insert(volume_variable(mount.declared_name()), mount.target.clone());
        }
        if !self.spec().secrets.is_empty() {
            env.insert(VARIABLE.to_owned(), IN_CONTAINER.to_owned());
        }
        env.extend(self.spec().env.clone());
        env.insert(MARK.to_owned(), mark.to_owned());
        env.into_iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect()
    }

    fn mounts(&self) -> Result<Vec<Value>, ExecutorError> {
        let mount = |kind: &str, target: &str, options: &[&str]| json!({ "destination": target, "type": kind, "source": kind, "options": options });
        let bind = |from: &Path, target: &str, options: &[&str]| json!({ "destination": target, "type": "bind", "source": from, "options": options });
        let mut pts = vec![
            "nosuid",
            "noexec",
            "newinstance",
            "ptmxmode=0666",
            "mode=0620",
        ];
        let container = &self.spec().container;
        let kernel = [
            "nosuid",
            "noexec",
            "nodev",
            if container.privileged { "rw" } else { "ro" },
        ];
        // A new sysfs cannot be mounted for a network of another user namespace.
        let sys = if self.runtime.is_root() {
            pts.push("gid=5");
            mount("sysfs", "/sys", &kernel)
        } else {
            bind(
                Path::new("/sys"),
                "/sys",
                &["rbind", "nosuid", "noexec", "nodev", "ro"],
            )
        };
        let mut mounts = vec![
            mount("proc", "/proc", &["nosuid", "noexec", "nodev"]),
            mount(
                "tmpfs",
                "/dev",
                &["nosuid", "strictatime", "mode=755", "size=65536k"],
            ),
            mount("devpts", "/dev/pts", &pts),
            mount(
                "tmpfs",
                "/dev/shm",
                &["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"],
            ),
            sys,
        ];
        if self.runtime.is_root() {
            // Java, .NET, Node and Go read their limits here.
            mounts.push(mount("cgroup", "/sys/fs/cgroup", &kernel));
            mounts.push(mount(
                "mqueue",
                "/dev/mqueue",
                &["nosuid", "noexec", "nodev"],
            ));
        }
        for (file, target) in &self.shared {
            // Start scripts add names to these files. Those of the machine must not change.
            let is_fixed = container.read_only || file == Path::new(target);
            mounts.push(bind(
                file,
                target,
                &["rbind", if is_fixed { "ro" } else { "rw" }],
            ));
        }
        if !self.spec().secrets.is_empty() {
            let options = ["rbind", "ro", "nosuid", "nodev", "noexec"];
            mounts.push(bind(self.secrets, IN_CONTAINER, &options));
        }
        for (index, mount) in self.spec().volumes.iter().enumerate() {
            let Mount {
                volume,
                target,
                read_only,
                ..
            } = mount;
            if !target.starts_with('/')
                || target == "/"
                || target.split('/').any(|part| part == "..")
            {
                return Err(permanent_error(format!(
                    "invalid volume target {target:?}: use an absolute path below / in the container"
                )));
            }
            let source = crate::files::volumes::locate(self.volumes, self.assignment, volume);
            let source = match mount.subpath {
                Some(_) => super::subpaths::source(index),
                None => source.join(crate::files::volumes::FILES),
            };
            let access = if *read_only { "ro" } else { "rw" };
            mounts.push(bind(&source, target, &["rbind", access]));
        }
        super::mounts::add(&mut mounts, self.spec(), self.secrets);
        Ok(mounts)
    }

    fn linux(&self) -> Value {
        let namespace = |kind: &str| json!({ "type": kind });
        let mut namespaces: Vec<Value> = ["pid", "ipc", "uts", "mount"].map(namespace).to_vec();
        let container = &self.spec().container;
        let mut linux = if container.privileged {
            json!({})
        } else {
            json!({ "maskedPaths": MASKED, "readonlyPaths": READ_ONLY })
        };
        if self.runtime.is_root() {
            namespaces.push(namespace("cgroup"));
            linux["resources"] = self.resources();
            linux["cgroupsPath"] = json!(format!("/seaworthy/{}", self.id));
        } else {
            namespaces.push(namespace("user"));
            let map = |host: u32| json!([{ "containerID": 0, "hostID": host, "size": 1 }]);
            linux["uidMappings"] = map(self.runtime.uid);
            linux["gidMappings"] = map(self.runtime.gid);
        }
        if !container.unconfined && !container.privileged {
            linux["seccomp"] = super::seccomp::profile(&self.capabilities());
        }
        if container.host_pid {
            namespaces.retain(|namespace| namespace["type"] != "pid");
        }
        if container.binds.iter().any(|bind| bind.follow_mounts) {
            linux["rootfsPropagation"] = json!("rslave");
        }
        linux["namespaces"] = json!(namespaces);
        linux
    }

    /// The limits. Only a privileged container may use more than the default devices.
    fn resources(&self) -> Value {
        let limits = &self.spec().resources.limits;
        let container = &self.spec().container;
        let mut resources =
            json!({ "devices": [{ "allow": container.privileged, "access": "rwm" }] });
        if let Some(limit) = container.pids_max {
            resources["pids"] = json!({ "limit": limit });
        }
        if limits.memory_bytes > 0 {
            resources["memory"] = json!({ "limit": limits.memory_bytes });
        }
        if limits.cpu_milli > 0 {
            let quota = (limits.cpu_milli.saturating_mul(PERIOD_US) / 1_000).max(QUOTA_US_MIN);
            resources["cpu"] = json!({ "quota": quota, "period": PERIOD_US });
        }
        resources
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::{ServiceId, TaskId};
    use service::Desired;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:101:102:w:/srv:/bin/sh\n";
    const GROUP: &str = "root:x:0:\nstaff:x:50:other,web\n";

    fn config(spec: Spec, image_config: &ImageConfig, uid: u32) -> Result<Value, ExecutorError> {
        let assignment = Assignment {
            task: TaskId(7),
            service: ServiceId(1),
            slot: 2,
            version: 1,
            desired: Desired::Run,
            spec: spec.into(),
            secrets: BTreeMap::new(),
            volumes: BTreeMap::new(),
            lost_volumes: BTreeSet::new(),
            replicated: Default::default(),
            ports: Vec::new(),
            container: None,
        };
        let runtime = ContainerRuntime {
            program: "/usr/bin/crun".into(),
            uid,
            gid: uid,
        };
        let user = User::find(
            image_config.user.as_deref().unwrap_or(""),
            &[],
            PASSWD,
            GROUP,
        )?;
        let bundle = Bundle {
            assignment: &assignment,
            image_config,
            user,
            volumes: Path::new("/w/volumes"),
            secrets: Path::new("/dev/shm/w/1"),
            shared: vec![("/w/tasks/7/bundle/hosts".into(), "/etc/hosts")],
            runtime: &runtime,
            privileged: None,
            id: "sw-7",
            mark: "m",
        };
        bundle.config()
    }

    fn words(text: &[&str]) -> Option<Vec<String>> {
        Some(text.iter().map(|&word| word.to_owned()).collect())
    }

    #[test]
    fn a_long_host_name_is_truncated() {
        let named =
            |name: &str| config(Spec::new(name, &["a"]), &ImageConfig::default(), 0).unwrap();
        assert_eq!(named("web")["hostname"], "web-2");
        let long = named(&"a".repeat(63));
        assert_eq!(long["hostname"], format!("{}-2", "a".repeat(61)));
    }

    #[test]
    fn a_container_in_the_network_of_the_machine_cannot_capture_packets() {
        for (added, has_it) in [
            (&[][..], false),
            (&["NET_RAW"], false),
            (&["NET_ADMIN"], false),
            (&["NET_RAW", "NET_ADMIN"], true),
        ] {
            let mut spec = Spec::new("web", &["x"]);
            spec.container.cap_add = added.iter().map(|&name| name.to_owned()).collect();
            let made = config(spec, &ImageConfig::default(), 0).unwrap();
            let capabilities = made["process"]["capabilities"].to_string();
            assert_eq!(capabilities.contains("CAP_NET_RAW"), has_it, "{added:?}");
        }
    }

    #[test]
    fn users_are_found_by_name_and_number() {
        let find = |user: &str| {
            User::find(user, &[], PASSWD, GROUP).map(|user| (user.uid, user.gid, user.home))
        };
        assert_eq!(find(""), Ok((0, 0, "/root".to_owned())));
        assert_eq!(find("web"), Ok((101, 102, "/srv".to_owned())));
        assert_eq!(find("101:staff"), Ok((101, 50, "/srv".to_owned())));
        assert_eq!(find("9000:9"), Ok((9000, 9, "/".to_owned())));
        assert!(find("nobody").unwrap_err().message.contains("/etc/passwd"));
    }

    #[test]
    fn image_cannot_map_a_number_to_root() {
        let find = |user: &str, added: &str| {
            let table = format!("{}:x:0:0\n{added}:x:0:0\n", user.replace(':', ":x:0:0\n"));
            let user = User::find(user, &[added.to_owned()], &table, &table).ok()?;
            Some((user.uid, Vec::from_iter(user.groups)))
        };
        for user in ["1000:50", "01000:+50"] {
            assert_eq!(find(user, "7"), Some((1000, vec![7, 50])));
        }
        for id in ["-1", "2147483648", "4294967295", "4294967296"] {
            assert_eq!(find(id, "7"), None);
            assert_eq!(find(&format!("1:{id}"), "7"), None);
            assert_eq!(find("1:1", id), None);
        }
        assert!(User::find("app", &[], "app:x:4294967295:1", "").is_err());
    }

    #[test]
    fn settings_of_the_service_override_those_of_the_image() {
        let image_config = ImageConfig {
            env: words(&["A=image", "B=image", "SEAWORTHY_MARK=forged"]),
            entrypoint: words(&["/entry"]),
            cmd: words(&["serve"]),
            working_dir: Some("/srv".to_owned()),
            stop_signal: Some("SIGQUIT".to_owned()),
            ..ImageConfig::default()
        };
        let mut spec = Spec::new("web", &[]);
        let own = config(spec.clone(), &image_config, 0).unwrap();
        assert_eq!(own["process"]["args"], json!(["/entry", "serve"]));
        assert_eq!(own["process"]["cwd"], "/srv");
        assert_eq!(own["annotations"][STOP_SIGNAL], "SIGQUIT");
        spec.command = vec!["mine".to_owned()];
        spec.env.insert("A".to_owned(), "service".to_owned());
        spec.working_dir = Some("/else".to_owned());
        spec.stop_signal = Some(StopSignal::Int);
        spec.resources.limits.memory_bytes = 1 << 20;
        spec.resources.limits.cpu_milli = 500;
        let given = config(spec, &image_config, 0).unwrap();
        assert_eq!(given["process"]["args"], json!(["mine"]));
        assert_eq!(given["process"]["cwd"], "/else");
        assert_eq!(given["annotations"][STOP_SIGNAL], "SIGINT");
        let env: Vec<&str> = given["process"]["env"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(Value::as_str)
            .collect();
        for pair in [
            "A=service",
            "B=image",
            "SEAWORTHY_MARK=m",
            "SEAWORTHY_SLOT=2",
            "HOME=/root",
            "HOSTNAME=web-2",
        ] {
            assert!(env.contains(&pair), "{pair} in {env:?}");
        }
        let resources = &given["linux"]["resources"];
        assert_eq!(
            (&resources["memory"]["limit"], &resources["cpu"]["quota"]),
            (&json!(1 << 20), &json!(50_000))
        );
    }

    #[test]
    fn a_task_with_an_unlimited_tmpfs_is_killed_before_its_neighbours() {
        let adjustment = |tmpfs: &str, memory_bytes| {
            let mut spec = Spec::new("web", &["serve"]);
            spec.container.tmpfs = vec![service::container::Tmpfs::parse(tmpfs).unwrap()];
            spec.resources.limits.memory_bytes = memory_bytes;
            config(spec, &ImageConfig::default(), 0).unwrap()["process"]["oomScoreAdj"].clone()
        };

        assert_eq!(adjustment("/cache", 0), 750);
        assert_eq!(adjustment("/cache", 1 << 30), 500);
        assert_eq!(adjustment("/cache:size=1m", 0), 500);
    }

    #[test]
    fn args_keep_the_entrypoint_and_a_command_replaces_it() {
        let image_config = ImageConfig {
            entrypoint: words(&["/entry"]),
            cmd: words(&["serve"]),
            ..ImageConfig::default()
        };
        let argv = |command: &[&str]| {
            let mut spec = Spec::new("web", command);
            spec.container.args = vec!["postgres".to_owned(), "-c".to_owned()];
            config(spec, &image_config, 0).unwrap()["process"]["args"].clone()
        };
        assert_eq!(argv(&[]), json!(["/entry", "postgres", "-c"]));
        assert_eq!(argv(&["mine"]), json!(["mine", "postgres", "-c"]));
    }

    #[test]
    fn only_a_container_with_secrets_has_their_directory_and_its_variable() {
        let mut spec = Spec::new("web", &["x"]);
        let variable = json!(format!("{VARIABLE}={IN_CONTAINER}"));
        for has_secrets in [false, true] {
            let secret = has_secrets.then(|| service::spec::SecretMount::new("key"));
            spec.secrets.extend(secret);
            let made = config(spec.clone(), &ImageConfig::default(), 0).unwrap();
            let env = made["process"]["env"].as_array().unwrap();
            assert_eq!(env.contains(&variable), has_secrets);
            let mut mounts = made["mounts"].as_array().unwrap().iter();
            let is_mounted = mounts.any(|mount| mount["destination"] == IN_CONTAINER);
            assert_eq!(is_mounted, has_secrets);
        }
    }

    #[test]
    fn volumes_are_mounted_at_their_targets() {
        let mut spec = Spec::new("web", &["x"]);
        let mount = |target: &str| Mount {
            volume: "d".to_owned(),
            target: target.to_owned(),
            shared: false,
            ..Default::default()
        };
        spec.volumes = vec![mount("/data")];
        let made = config(spec.clone(), &ImageConfig::default(), 0).unwrap();
        let mounts = made["mounts"].as_array().unwrap();
        let data = mounts
            .iter()
            .find(|mount| mount["destination"] == "/data")
            .unwrap();
        assert_eq!(data["source"], "/w/volumes/d/_data");
        assert!(
            made["process"]["env"]
                .as_array()
                .unwrap()
                .contains(&json!("SEAWORTHY_VOLUME_D=/data"))
        );
        for bad in ["", "data", "/", "/a/../.."] {
            spec.volumes = vec![mount(bad)];
            assert!(
                config(spec.clone(), &ImageConfig::default(), 0).is_err(),
                "{bad}"
            );
        }
    }

    #[test]
    fn without_root_a_container_has_a_single_user() {
        let mut image_config = ImageConfig::default();
        let made = config(Spec::new("web", &["x"]), &image_config, 1000).unwrap();
        assert_eq!(made["linux"]["uidMappings"][0]["hostID"], 1000);
        assert!(
            made["linux"].get("resources").is_none(),
            "the worker sets the limits itself"
        );
        image_config.user = Some("web".to_owned());
        let refusal = config(Spec::new("web", &["x"]), &image_config, 1000).unwrap_err();
        assert!(refusal.message.contains("101:102"), "{refusal:?}");
        assert!(
            config(Spec::new("web", &[]), &ImageConfig::default(), 0).is_err(),
            "no command"
        );
    }

    #[test]
    fn a_user_has_the_groups_of_the_image_and_the_added_ones() {
        let groups = |user, added: &str| {
            User::find(user, &[added.to_owned()], PASSWD, GROUP)
                .map(|user| Vec::from_iter(user.groups))
        };
        assert_eq!(groups("web", "7"), Ok(vec![7, 50, 102]));
        assert_eq!(groups("web:9", "root"), Ok(vec![0, 9]));
        assert!(groups("web", "video").is_err());
    }

    #[test]
    fn a_container_sees_its_limits_but_cannot_change_them() {
        let mut spec = Spec::new("web", &["x"]);
        spec.container.pids_max = Some(9);
        let made = config(spec, &ImageConfig::default(), 0).unwrap();
        let mut mounts = made["mounts"].as_array().unwrap().iter();
        let cgroup = mounts.find(|mount| mount["type"] == "cgroup").unwrap();
        assert_eq!(cgroup["options"][3], "ro");
        assert_eq!(made["linux"]["resources"]["pids"]["limit"], 9);
        assert_eq!(made["linux"]["resources"]["devices"][0]["allow"], false);
        assert_eq!(made["process"]["noNewPrivileges"], false);
    }
}
