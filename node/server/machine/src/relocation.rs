//! A machine whose address has changed, while it was off or while it runs.
//!
//! Only files of this machine change here, so no quorum is needed. The nodes do the rest: the
//! manager announces its address to its peers, the leader records it, and certificates, brokers and
//! the worker's registration follow.

use crate::network::{self, CONNECT_TIMEOUT};
use crate::record::{self, Record, file_error};
use crate::{Setup, agent};
use cli::Error;
use cli::daemons::machine::Machine;
use rt::Env;
use rt::net::BoxFuture;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::{fs, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const HEALTH_BYTES_MAX: u64 = 256 << 10;

impl Setup<'_> {
    /// For nodes that start without `init` or `join`. Sets [`Record::has_moved`] if their settings
    /// have changed.
    pub fn follow_address<'a>(
        &'a self,
        record: &'a mut Record,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.relocate(record, None))
    }

    /// `options` are those of `init` or `join`, which have locked the data directory.
    pub(super) async fn relocate(
        &self,
        record: &mut Record,
        options: Option<&Machine>,
    ) -> Result<(), Error> {
        let (old, before) = (record.address, record.clone());
        let given = options.and_then(|options| options.address);
        let moved = options
            .map(|options| options.moved.as_slice())
            .unwrap_or_default();
        // Only for the change itself: a unit that retries must not keep the operator's command out.
        let lock = || match options {
            Some(_) => Ok(None),
            None => agent::lock(&*self.host, &before).map(Some),
        };
        let is_lost = network::has_lost_address(&self.env, record).await;
        if is_lost && worker_responds(&self.env, record).await {
            // Otherwise the copy would take over during the next reboot of the original.
            if record.follows_routes {
                let _lock = lock()?;
                record.follows_routes = false;
                record.save()?;
            }
            return Err(Error::usage(
                format!(
                    "{} still runs at {old}: this machine has a copy of its disk",
                    record.name
                ),
                format!(
                    "to add this machine, move {} away, and join",
                    record.dir.display()
                ),
            ));
        }
        move_managers(record, moved)?;
        record.address = match given.or(address_of(&record.name, moved)) {
            Some(address) => address,
            // The provider keeps the public address of a machine behind NAT.
            None if is_lost && before.inside_address.is_none() => {
                self.routed_address(record).await?
            }
            None => old,
        };
        let new = record.address;
        if new.is_unspecified() {
            return Err(network::unknown_address());
        }
        if new != old || is_lost {
            network::detect_nat(&self.env, &*self.host, record).await?;
            record.follows_routes &= given.is_none();
            record.owns_name |= !record.is_complete && !record.is_removed;
            let (from, to) = if new == old {
                (before.listen_ip(), record.listen_ip())
            } else {
                (old, new)
            };
            self.host
                .say(&format!("{} moves from {from} to {to}.", record.name));
        } else if record.managers == before.managers {
            return Ok(());
        }
        let _lock = lock()?;
        record.has_moved = true;
        let (old_listen, new_listen) = (before.listen_ip(), record.listen_ip());
        for flag in &mut record.worker_flags {
            *flag = replace_ip(flag, old_listen, new_listen);
        }
        // The last manager lists itself as a member, and then advertises that entry.
        let mut moved = moved.to_vec();
        moved.insert(0, (record.name.clone(), new));
        move_managers(record, &moved)?;
        // The record is saved last, so that the next start repeats an interrupted change.
        edit(&record.dir.join("node.toml"), |text| {
            let text = without_settings(text, &before.advertise_settings());
            let text = moved_config(&text, (old_listen, new_listen), old != new, &moved);
            with_listen_settings(&text, &record.advertise_settings())
        })?;
        edit(&record.dir.join("worker.env"), |text| {
            let text = replace_ip(text, old_listen, new_listen);
            let text = with_advertise_flag(&text, &before, record);
            with_endpoints(&text, &record.endpoints())
        })?;
        self.host.update_context(record, false).await;
        record.save()
    }

    /// The address that the routes suggest. A private network may only be late, and the machine
    /// must not move to a public one meanwhile: so the operator's choice is never replaced, a
    /// private address only by a private one, and another manager must be reachable if there is
    /// one.
    async fn routed_address(&self, record: &Record) -> Result<IpAddr, Error> {
        let message = format!("this machine no longer has the address {}", record.address);
        let mut hint =
            "run `seaworthy init` or `seaworthy join` again with --address IP".to_owned();
        if !record.follows_routes {
            return Err(Error::local(message, hint));
        }
        let others = Vec::from_iter(record.other_managers().map(|other| other.http.clone()));
        let mut target = others.is_empty().then(|| record.http());
        for other in others {
            if target.is_none() && network::is_reachable(&self.env, &other).await {
                target = Some(other);
            }
        }
        if target.is_none() {
            hint += "; no manager responds, so if they have new addresses too, use \
                     --moved NAME=IP,... on every machine";
        }
        let routed = target.and_then(|target| self.host.address_towards(&target));
        let is_private = network::is_private(record.address);
        let routed = routed.filter(|routed| !is_private || network::is_private(*routed));
        routed.ok_or_else(|| Error::local(message, hint))
    }
}

fn address_of(name: &str, moved: &[(String, IpAddr)]) -> Option<IpAddr> {
    let found = moved.iter().find(|(machine, _)| machine == name);
    found.map(|(_, address)| *address)
}

/// The same list serves on all machines, so it may also name other workers.
fn move_managers(record: &mut Record, moved: &[(String, IpAddr)]) -> Result<(), Error> {
    let mut is_used = moved.is_empty() || address_of(&record.name, moved).is_some();
    for manager in &mut record.managers {
        if let Some(ip) = address_of(&manager.name, moved) {
            manager.peer = with_host(&manager.peer, ip);
            manager.http = with_host(&manager.http, ip);
            is_used = true;
        }
    }
    if is_used {
        return Ok(());
    }
    let mut names = vec![record.name.as_str()];
    names.extend(record.other_managers().map(|other| other.name.as_str()));
    let message = "--moved lists neither this machine nor any of its managers";
    Err(Error::usage(message, format!("use {}", names.join(", "))))
}

/// Whether a worker with this machine's name runs at the recorded address.
pub(super) async fn worker_responds(env: &Env, record: &Record) -> bool {
    let address = record.worker();
    let request = format!("GET /health HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    let exchange = async {
        let mut stream = env.net.connect(&address).await.ok()?;
        stream.write_all(request.as_bytes()).await.ok()?;
        let (mut limited, mut response) = (stream.take(HEALTH_BYTES_MAX), String::new());
        limited.read_to_string(&mut response).await.ok()?;
        serde_json::from_str::<Value>(response.split_once("\r\n\r\n")?.1).ok()
    };
    let health = env.clock.timeout(CONNECT_TIMEOUT, exchange).await;
    matches!(health, Ok(Some(health)) if health["worker"] == record.name.as_str())
}

/// Changes a file of settings if it exists. With systemd it is a link to a file that the manager's
/// user reads.
pub(crate) fn edit(path: &Path, change: impl FnOnce(&str) -> String) -> Result<(), Error> {
    let failed = |error: io::Error| file_error(path, error);
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => change(&read.map_err(failed)?),
    };
    if !path.is_symlink() {
        return record::write(path, &text);
    }
    let target = fs::canonicalize(path).map_err(failed)?;
    let permissions = fs::metadata(&target).map_err(failed)?.permissions();
    // The manager must be able to read the file at any moment.
    let staged = target.with_added_extension("staged");
    record::write(&staged, &text)?;
    fs::set_permissions(&staged, permissions).map_err(failed)?;
    fs::rename(&staged, &target).map_err(failed)?;
    target
        .parent()
        .map_or(Ok(()), base::files::sync_dir)
        .map_err(failed)
}

/// Edits `node.toml` line by line, which keeps the operator's settings and comments. `old` and
/// `new` are listen addresses. `must_announce`: the advertised address has changed.
fn moved_config(
    text: &str,
    (old, new): (IpAddr, IpAddr),
    must_announce: bool,
    moved: &[(String, IpAddr)],
) -> String {
    let (mut result, mut section, mut member) = (String::new(), "", None);
    for line in text.lines() {
        let key = line.split(['=', '#']).next().unwrap_or_default().trim();
        let value = line.split('"').nth(1);
        if key.starts_with('[') {
            (section, member) = (key, None);
        } else if key == "name" {
            member = value.and_then(|name| address_of(name, moved));
        }
        result += &match (section, key, value.zip(member)) {
            ("[listen]", "announce_peer", _) if must_announce => continue,
            ("[listen]", "[listen]", _) if must_announce => format!("{line}\nannounce_peer = true"),
            ("[listen]", ..) => replace_ip(line, old, new),
            ("[[cluster.members]]", "peer" | "http", Some((address, ip))) => {
                line.replace(address, &with_host(address, ip))
            }
            _ => line.to_owned(),
        };
        result.push('\n');
    }
    result
}

/// Removes the lines of `settings` from `text`.
fn without_settings(text: &str, settings: &str) -> String {
    let is_kept = |line: &&str| !settings.lines().any(|setting| setting == line.trim());
    text.split_inclusive('\n').filter(is_kept).collect()
}

/// Adds the lines of `settings` to the section `[listen]`, except for keys that it has.
fn with_listen_settings(text: &str, settings: &str) -> String {
    use crate::manager_config::key;

    let is_missing = |setting: &&str| !text.lines().any(|line| key(line) == key(setting));
    let missing = String::from_iter(settings.split_inclusive('\n').filter(is_missing));

    let mut result = String::new();
    for line in text.split_inclusive('\n') {
        result += line;
        if key(line) == "[listen]" {
            result += &missing;
        }
    }
    result
}

/// Replaces, adds or removes `--advertise` in the worker's flags.
fn with_advertise_flag(flags: &str, before: &Record, after: &Record) -> String {
    let quoted = |record: &Record| record.advertise_flag().map(|flag| format!(" '{flag}'"));
    let mut flags = flags.to_owned();
    for known in [before, after].into_iter().filter_map(quoted) {
        flags = flags.replace(&known, "");
    }

    let new = quoted(after).unwrap_or_default();
    flags.replacen(" '--join=", &format!("{new} '--join="), 1)
}

/// Replaces the value of `--join` in the worker's flags.
fn with_endpoints(flags: &str, endpoints: &[String]) -> String {
    let Some((before, rest)) = flags.split_once("--join=") else {
        return flags.to_owned();
    };
    let after = rest.trim_start_matches(|letter: char| !" '\"\n".contains(letter));
    format!("{before}--join={}{after}", endpoints.join(","))
}

/// `host:port` with another host.
pub(super) fn with_host(address: &str, ip: IpAddr) -> String {
    let port = address
        .rsplit(':')
        .next()
        .and_then(|port| port.parse().ok());
    port.map_or_else(
        || address.to_owned(),
        |port| SocketAddr::new(ip, port).to_string(),
    )
}

/// Replaces an IP address, with or without a port, but not a longer one that contains it.
fn replace_ip(text: &str, old: IpAddr, new: IpAddr) -> String {
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !".:[]".contains(letter);
    let mut result = String::new();
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        result += &match word.parse::<SocketAddr>() {
            Ok(address) if address.ip() == old => with_host(word, new),
            _ if word.parse::<IpAddr>() == Ok(old) => new.to_string(),
            _ => word.to_owned(),
        };
        result += &part[word.len()..];
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn machines_can_swap_addresses_and_repeat_that() {
        let config = |extra: &str, own: &str, other: &str| {
            format!(
                "name = \"m1\"\n[listen] # mine\n{extra}peer = \"{own}:8101\"\n\
                 [[cluster.members]]\nname = \"m2\"\npeer = \"{other}:9101\"\n\
                 [[cluster.members]]\nname = \"m3\"\npeer = \"10.0.0.3:8101\"\n"
            )
        };
        let (one, two) = ("10.0.0.1", "10.0.0.2");
        let moved = [("m2".to_owned(), ip(one))];
        let after = config("announce_peer = true\n", two, one);
        for before in [config("", one, two), after.clone()] {
            assert_eq!(
                moved_config(&before, (ip(one), ip(two)), true, &moved),
                after
            );
        }
    }

    #[test]
    fn a_machine_can_move_behind_nat_and_back() {
        let plain = "[listen] # mine\npeer = \"10.0.0.1:8101\"\n";
        let settings = "advertise_peer = \"198.51.100.1:8101\"\n";
        let translated = with_listen_settings(plain, settings);

        assert_eq!(
            translated,
            plain.replace("mine\n", &format!("mine\n{settings}"))
        );
        assert_eq!(with_listen_settings(&translated, settings), translated);
        assert_eq!(without_settings(&translated, settings), plain);
    }

    #[test]
    fn only_whole_addresses_are_replaced_in_flags() {
        let flags = "'--listen=10.0.0.1:1' '--join=a:1,b:2' --hosts 10.0.0.1,10.0.0.11,110.0.0.1";
        let moved = replace_ip(flags, ip("10.0.0.1"), ip("fd00::2"));
        assert_eq!(
            with_endpoints(&moved, &["c:3".to_owned()]),
            "'--listen=[fd00::2]:1' '--join=c:3' --hosts fd00::2,10.0.0.11,110.0.0.1"
        );
    }
}
