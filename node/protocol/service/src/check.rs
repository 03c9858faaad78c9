//! Validation of specifications. Reports all errors at once, in words for the author.
//!
//! Pure. Used by the command line before it sends a specification, and by every manager before it
//! applies one. The limits also ensure that no sum of times can overflow.

use super::Spec;
use super::ports::{PORT_VARIABLE, PORT_VARIABLE_PREFIX};
use super::spec::{Amounts, Health, HealthCheck, PortMode};
use crate::constraint::Constraint;
use crate::container::is_target;
use std::collections::BTreeSet;

/// Maximum number of tasks of a service.
pub const REPLICAS_MAX: u32 = 10_000;
/// Longest name of a service, volume or worker, characters.
pub const NAME_LEN_MAX: usize = 63;
/// Leaves room for a dash and any slot.
pub const PER_REPLICA_NAME_LEN_MAX: usize = NAME_LEN_MAX - 21;
/// Names of services and volumes, for the schema; [`name`] decides.
pub const NAME_PATTERN: &str = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$";
/// Names of secrets, for the schema; [`secret_name`] decides.
pub const SECRET_NAME_PATTERN: &str = "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$";
/// Longest duration in a specification, milliseconds: 366 days.
pub const TIME_MS_MAX: u64 = 366 * 24 * 3_600_000;
/// Maximum number of entries of a list: constraints, spread labels, volumes, ports, canary steps.
pub const LIST_LEN_MAX: usize = 64;

impl Spec {
    /// Returns all errors, one sentence each.
    pub fn check(&self) -> Result<(), Vec<String>> {
        let mut faults = Vec::new();
        faults.extend(name("the service's name", &self.name).err());
        self.check_stack(&mut faults);
        self.check_builtin(&mut faults);
        self.check_program(&mut faults);
        self.check_container(&mut faults);
        self.check_schedule(&mut faults);
        self.check_amounts(&mut faults);
        self.check_times(&mut faults);
        if let Some(health) = &self.health {
            check_health(health, &mut faults);
        }
        self.check_update(&mut faults);
        self.check_placement(&mut faults);
        self.check_standby(&mut faults);
        self.check_failover(&mut faults);
        self.check_volumes(&mut faults);
        self.check_secrets(&mut faults);
        self.check_ports(&mut faults);
        self.check_routes(&mut faults);
        self.check_upstreams(&mut faults);
        self.check_policy(&mut faults);
        self.traffic.check(self.is_reachable(), &mut faults);
        self.traffic.check_tables(&self.routes, &mut faults);
        if self.labels.keys().any(String::is_empty) {
            faults.push("`labels` has an empty key: set it or remove the label".to_owned());
        }
        if !faults.is_empty() {
            return Err(faults);
        }
        Ok(())
    }

    fn check_stack(&self, faults: &mut Vec<String>) {
        let Some(stack) = &self.stack else { return };
        if let Err(fault) = name("`stack`", stack) {
            faults.push(fault);
        } else if !self.name.starts_with(&format!("{stack}-")) {
            faults.push(format!(
                "`stack` is `{stack}`: the service's name must begin with `{stack}-`"
            ));
        }
    }

    fn check_program(&self, faults: &mut Vec<String>) {
        let mut fault = |text: &str| faults.push(text.to_owned());
        match &self.image {
            None if self.command.is_empty() && self.builtin.is_none() => {
                fault("neither `image` nor `command` is set: set one of them");
            }
            Some(image) if image.is_empty() || image.contains(char::is_whitespace) => {
                let image = image.escape_debug();
                fault(&format!(
                    "`image` is `{image}`: it must be an image name without spaces, such as web:1 or registry.example/web:1"
                ));
            }
            _ => {}
        }
        if self.command.first().is_some_and(String::is_empty) {
            fault("`command` begins with an empty string: the first item must be the program");
        }
        if self.command.iter().any(|word| word.contains('\0')) {
            fault("`command` contains a zero byte: arguments cannot contain one");
        }
        for (key, value) in &self.env {
            if key.is_empty() || key.contains(['=', '\0']) || value.contains('\0') {
                let key = key.escape_debug();
                fault(&format!(
                    "`env` has an invalid variable `{key}`: names must not be empty or contain `=`, and names and values must not contain a zero byte"
                ));
                break;
            }
        }
        if self.working_dir.as_ref().is_some_and(|dir| dir.is_empty()) {
            fault("`working_dir` is empty: set it or remove it");
        }
    }

    fn check_amounts(&self, faults: &mut Vec<String>) {
        if self.replicas > REPLICAS_MAX {
            faults.push(format!(
                "`replicas` is {}: at most {REPLICAS_MAX}",
                self.replicas
            ));
        }
        let Amounts {
            cpu_milli,
            memory_bytes,
        } = self.resources.limits;
        let reserved = self.resources.reservations;
        if cpu_milli > 0 && reserved.cpu_milli > cpu_milli {
            faults.push(format!(
                "`resources.reservations.cpu_milli` is {}, more than `resources.limits.cpu_milli`, which is {cpu_milli}",
                reserved.cpu_milli
            ));
        }
        if memory_bytes > 0 && reserved.memory_bytes > memory_bytes {
            faults.push(format!(
                "`resources.reservations.memory_bytes` is {}, more than `resources.limits.memory_bytes`, which is {memory_bytes}",
                reserved.memory_bytes
            ));
        }
    }

    fn check_times(&self, faults: &mut Vec<String>) {
        let (restart, update) = (&self.restart, &self.update);
        for (what, ms) in [
            ("stop_grace_ms", self.stop_grace_ms),
            ("restart.delay_ms", restart.delay_ms),
            ("restart.delay_max_ms", restart.delay_max_ms),
            ("restart.window_ms", restart.window_ms),
            ("update.delay_ms", update.delay_ms),
            ("update.monitor_ms", update.monitor_ms),
            ("update.progress_ms", update.progress_ms),
            ("update.canary_window_ms", update.canary_window_ms),
        ] {
            not_too_long(what, ms, faults);
        }
        if restart.delay_max_ms < restart.delay_ms {
            faults.push(format!(
                "`restart.delay_max_ms` is {}, less than `restart.delay_ms`, which is {}",
                restart.delay_max_ms, restart.delay_ms
            ));
        }
    }

    fn check_update(&self, faults: &mut Vec<String>) {
        let update = &self.update;
        let cannot_progress = update.surge_max == 0 && update.unavailable_max == 0;
        // Stop-first always has at least one task unavailable.
        if cannot_progress && !self.is_always_stop_first() {
            faults.push(
                "`update.surge_max` and `update.unavailable_max` are both 0, so no rollout could start: set one of them to 1 or more"
                    .to_owned(),
            );
        }
        if update.failures_max_percent > 100 {
            let percent = update.failures_max_percent;
            faults.push(format!(
                "`update.failures_max_percent` is {percent}: at most 100"
            ));
        }
        let steps = &update.canary_percent;
        let rising = steps.windows(2).all(|pair| pair[0] < pair[1]);
        let within = steps.iter().all(|step| (1..=100).contains(step));
        if !rising || !within {
            faults.push(format!(
                "`update.canary_percent` is {steps:?}: the steps must increase and be from 1 to 100, such as [10, 50]"
            ));
        }
    }

    fn check_placement(&self, faults: &mut Vec<String>) {
        self.check_grouping(faults);
        let placement = &self.placement;
        not_too_many("constraints", placement.constraints.len(), faults);
        not_too_many("spread", placement.spread.len(), faults);
        not_too_many("with_volumes", placement.with_volumes.len(), faults);
        for volume in placement.with_volumes.iter().take(LIST_LEN_MAX) {
            faults.extend(name("the volume's name", volume).err());
        }
        for text in &placement.constraints {
            faults.extend(Constraint::parse(text).err());
        }
        let is_bad = |label: &String| label.is_empty() || label.contains(char::is_whitespace);
        if placement.spread.iter().any(is_bad) {
            faults.push(
                "`placement.spread` has a label that is empty or contains spaces: use labels of workers, such as zone"
                    .to_owned(),
            );
        }
    }

    fn check_volumes(&self, faults: &mut Vec<String>) {
        not_too_many("volumes", self.volumes.len(), faults);
        for path in self
            .backup
            .iter()
            .flat_map(|backup| &backup.paths)
            .take(LIST_LEN_MAX)
        {
            if !self
                .volumes
                .iter()
                .any(|mount| mount.target == *path && mount.worker_path.is_none())
            {
                faults.push(format!(
                    "the backup has the path {path:?}: it must be the target of a volume"
                ));
            }
        }
        let mut targets = BTreeSet::new();
        for mount in self.volumes.iter().take(LIST_LEN_MAX) {
            faults.extend(name("the volume's name", &mount.volume).err());
            faults.extend(crate::spec::check_size_limit(&mount.volume, mount.size_bytes).err());
            if mount.per_replica && mount.volume.len() > PER_REPLICA_NAME_LEN_MAX {
                faults.push(format!(
                    "volume `{}` is `per_replica`: its name may have at most {PER_REPLICA_NAME_LEN_MAX} characters",
                    mount.volume
                ));
            }
            faults.extend(self.check_mount_options(mount).err());
            let target = &mount.target;
            if !target.starts_with('/') || target.contains('\0') {
                faults.push(format!(
                    "volume `{}` has the target `{target}`: it must be an absolute path",
                    mount.volume
                ));
            } else if !targets.insert(target) {
                faults.push(format!(
                    "two volumes have the target `{target}`: use different targets"
                ));
            }
        }
    }

    fn check_secrets(&self, faults: &mut Vec<String>) {
        not_too_many("secrets", self.secrets.len(), faults);
        let mut targets = BTreeSet::new();
        for mount in &self.secrets {
            let (name, target) = (mount.secret.escape_debug(), &mount.target);
            faults.extend(secret_name(&mount.secret).err());
            let is_path = self.image.is_some() && is_target(target);
            if secret_name(target).is_err() && !is_path {
                faults.push(format!(
                    "secret `{name}` has the target `{}`: it must be a file name without `/` or, with an image, an absolute path",
                    target.escape_debug()
                ));
            } else if !targets.insert(target) {
                faults.push(format!(
                    "two secrets have the target `{target}`: use different targets"
                ));
            }
            if mount.mode & !0o777 != 0 || mount.mode & 0o400 == 0 {
                faults.push(format!(
                    "secret `{name}` has the mode {:o} (octal): the owner must be able to read it, and the maximum is 777",
                    mount.mode
                ));
            }
        }
    }

    fn check_ports(&self, faults: &mut Vec<String>) {
        not_too_many("ports", self.ports.len(), faults);
        not_too_many("expose", self.expose.len(), faults);
        if self.expose.contains(&0) {
            faults.push("`expose` has the port 0: it must be 1 to 65535".to_owned());
        }
        for (at, port) in self.ports.iter().enumerate().take(LIST_LEN_MAX) {
            if port.host == 0 {
                faults.push("`ports` has the host port 0: it must be 1 to 65535".to_owned());
            } else if self.ports[..at]
                .iter()
                .any(|earlier| earlier.repeats(*port))
            {
                faults.push(format!(
                    "`ports` has the host port {} twice: use each port only once for each protocol, and with one `mode`",
                    port.host
                ));
            }
            if port.mode == PortMode::Host && port.target() != port.host {
                faults.push(format!(
                    "`ports` maps port {} to port {} with `mode` host: without forwarding, the task listens on port {0} itself, so remove `target`, or remove `mode`",
                    port.host, port.target
                ));
            }
        }
        self.check_published(faults);
    }

    fn check_published(&self, faults: &mut Vec<String>) {
        let targets = self.port_targets();
        let chosen = |name: &&String| {
            let target = name.strip_prefix(PORT_VARIABLE_PREFIX);
            *name == PORT_VARIABLE || target.is_some_and(|target| !target.is_empty())
        };
        if self.image.is_none()
            && !targets.is_empty()
            && let Some(name) = self.env.keys().find(chosen)
        {
            faults.push(format!(
                "`env` sets {name}, but the worker sets it to the task's own port: remove it, or set the port's `mode` to host"
            ));
        }
    }
}

/// `table` is the path of the settings, for messages.
pub(crate) fn health_times(table: &str, health: &Health, faults: &mut Vec<String>) {
    for (key, ms, may_be_zero) in [
        ("interval_ms", health.interval_ms, false),
        ("timeout_ms", health.timeout_ms, false),
        ("start_period_ms", health.start_period_ms, true),
        ("start_interval_ms", health.start_interval_ms, true),
    ] {
        let what = format!("{table}.{key}");
        if ms == 0 && !may_be_zero {
            faults.push(format!("`{what}` is 0: it must be 1 to {TIME_MS_MAX}"));
        }
        not_too_long(&what, ms, faults);
    }
    if health.retries == 0 {
        faults.push(format!("`{table}.retries` is 0: it must be 1 or more"));
    }
}

fn check_health(health: &Health, faults: &mut Vec<String>) {
    health_times("health", health, faults);
    let fault = match &health.check {
        HealthCheck::Http { port: 0, .. } => {
            "`health.check.http.port` is 0: it must be 1 to 65535".to_owned()
        }
        HealthCheck::Tcp { port: 0 } => {
            "`health.check.tcp.port` is 0: it must be 1 to 65535".to_owned()
        }
        HealthCheck::Http { path, .. }
            if !path.starts_with('/') || path.contains(|c: char| c.is_ascii_control()) =>
        {
            let path = path.escape_debug();
            format!(
                "`health.check.http.path` is `{path}`: it must begin with `/` and contain no control characters"
            )
        }
        HealthCheck::Exec { command } if command.first().is_none_or(String::is_empty) => {
            "`health.check.exec.command` has no program: the first item must be the program"
                .to_owned()
        }
        _ => return,
    };
    faults.push(fault);
}

fn not_too_long(what: &str, ms: u64, faults: &mut Vec<String>) {
    if ms > TIME_MS_MAX {
        faults.push(format!("`{what}` is {ms}: at most {TIME_MS_MAX} (a year)"));
    }
}

pub(crate) fn not_too_many(what: &str, count: usize, faults: &mut Vec<String>) {
    if count > LIST_LEN_MAX {
        faults.push(format!(
            "`{what}` has {count} entries: at most {LIST_LEN_MAX}"
        ));
    }
}

/// Checks the name of a service or volume. `what` is the subject of the error message.
pub fn name(what: &str, text: &str) -> Result<(), String> {
    let known = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let edge = !text.starts_with('-') && !text.ends_with('-');
    if (1..=NAME_LEN_MAX).contains(&text.len()) && edge && text.chars().all(known) {
        return Ok(());
    }
    Err(format!(
        "{what} is `{}`: it must be 1 to {NAME_LEN_MAX} of a-z, 0-9 and -, with a letter or digit at both ends",
        text.escape_debug()
    ))
}

/// Checks the name of a secret, which is also used as a file name.
pub fn secret_name(text: &str) -> Result<(), String> {
    let known = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let begins = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    if (1..=NAME_LEN_MAX).contains(&text.len()) && begins && text.chars().all(known) {
        return Ok(());
    }
    Err(format!(
        "the secret's name is `{}`: it must be 1 to {NAME_LEN_MAX} letters, digits, `-`, `_` or `.`, the first a letter or digit",
        text.escape_debug()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Mount, Port};

    fn faults(change: impl FnOnce(&mut Spec)) -> String {
        let mut spec = Spec::new("web", &["run"]);
        change(&mut spec);
        spec.check()
            .map_or_else(|all| all.join("; "), |()| String::new())
    }

    fn mount(volume: &str, target: &str) -> Mount {
        Mount {
            volume: volume.to_owned(),
            target: target.to_owned(),
            shared: false,
            ..Default::default()
        }
    }

    fn port(host: u16, target: u16) -> Port {
        Port {
            host,
            target,
            ..Port::default()
        }
    }

    #[test]
    fn minimal_specification_is_valid() {
        assert_eq!(faults(|_| ()), "");
        assert_eq!(faults(|spec| spec.name = "a".repeat(63)), "");
        assert_eq!(faults(|spec| spec.replicas = 0), "");
        assert_eq!(faults(|spec| spec.update.canary_percent = vec![1, 100]), "");
    }

    #[test]
    fn invalid_names_are_refused() {
        for name in ["", "Web", "a.b", "-a", "a-", "ä", "a b", &"a".repeat(64)] {
            let errors = faults(|spec| spec.name = name.to_owned());
            assert!(errors.contains("1 to 63"), "{name}: {errors}");
        }
    }

    #[test]
    fn every_error_is_reported() {
        type Change = fn(&mut Spec);
        let cases: [(Change, &str); 21] = [
            (|s| s.command.clear(), "neither `image` nor `command`"),
            (
                |s| s.image = Some("a b".to_owned()),
                "`image` is `a b`: it must be",
            ),
            (|s| s.command = vec![String::new()], "empty string"),
            (
                |s| drop(s.env.insert("a=b".to_owned(), String::new())),
                "`env`",
            ),
            (|s| s.replicas = 10_001, "at most 10000"),
            (|s| s.stop_grace_ms = u64::MAX, "`stop_grace_ms`"),
            (
                |s| s.restart.delay_max_ms = 1,
                "less than `restart.delay_ms`",
            ),
            (|s| s.update.surge_max = 0, "no rollout could start"),
            (|s| s.update.failures_max_percent = 101, "at most 100"),
            (|s| s.update.canary_percent = vec![50, 50], "must increase"),
            (|s| s.update.canary_percent = vec![0, 50], "from 1 to 100"),
            (
                |s| s.placement.constraints = vec!["a".to_owned()],
                "no == or !=",
            ),
            (
                |s| s.placement.spread = vec![String::new()],
                "`placement.spread`",
            ),
            (|s| s.volumes = vec![mount("A", "/a")], "volume's name"),
            (|s| s.volumes = vec![mount("a", "a")], "absolute path"),
            (
                |s| s.volumes = vec![mount("a", "/a"), mount("a", "/b")],
                "twice",
            ),
            (
                |s| s.volumes = vec![mount("a", "/a"), mount("b", "/a")],
                "two volumes",
            ),
            (|s| s.ports = vec![port(0, 1)], "host port 0"),
            (|s| s.ports = vec![port(1, 1); 2], "host port 1 twice"),
            (
                |s| {
                    s.ports = vec![Port {
                        mode: PortMode::Host,
                        ..port(2, 1)
                    }];
                },
                "without forwarding",
            ),
            (
                |s| {
                    s.ports = vec![port(80, 0)];
                    s.env.insert("PORT".to_owned(), "1".to_owned());
                },
                "`env` sets PORT",
            ),
        ];
        for (change, expected) in cases {
            let found = faults(change);
            assert!(found.contains(expected), "{expected}: {found}");
        }
    }

    #[test]
    fn single_writer_needs_no_surge() {
        let errors = faults(|spec| {
            spec.update.surge_max = 0;
            spec.volumes = vec![mount("data", "/data")];
        });
        assert_eq!(errors, "");
    }

    #[test]
    fn all_errors_are_reported_at_once() {
        let errors = faults(|spec| {
            spec.name.clear();
            spec.command.clear();
        });
        assert!(
            errors.contains("name") && errors.contains("neither"),
            "{errors}"
        );
    }

    #[test]
    fn reserved_memory_may_reach_the_limit_but_not_exceed_it() {
        let with = |reserved, limit| {
            faults(|spec| {
                spec.resources.reservations.memory_bytes = reserved;
                spec.resources.limits.memory_bytes = limit;
            })
        };
        assert_eq!(with(1 << 30, 0), "");
        assert_eq!(with(1 << 30, 1 << 30), "");
        assert!(with(2 << 30, 1 << 30).contains("more than `resources.limits.memory_bytes`"));
    }
}
