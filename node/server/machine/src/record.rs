//! What a machine remembers of `init` or `join`, and the settings of its nodes that follow from it.

use super::MANAGER_LABEL;
use crate::from_backup::Progress;
use crate::manager_config::{self, line};
use access::TokenRole;
use api_types::cluster::MemberInfo;
use base::config::MemberConfig;
use base::files::save_private;
use cli::Error;
use cli::args::DEV_PORT_BASE;
use cli::daemons::machine::Machine;
use host::datadir::{Dirs, IdentityFile, read_identity_file};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::{fs, io};

const FILE: &str = "machine.json";
/// Longest part of a host name that is used. An address may be appended.
const HOST_NAME_LEN_MAX: usize = 40;
const NAME_LEN_MAX: usize = 63;

/// The contents of `machine.json` in the data directory.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    #[serde(skip)]
    pub dir: PathBuf,
    pub name: String,
    /// At which other machines reach it.
    pub(super) address: IpAddr,
    /// The address of its interface, if 1:1 NAT translates `address` to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) inside_address: Option<IpAddr>,
    /// Whether the address was taken from the routes, and so may change with them.
    #[serde(default)]
    pub(super) follows_routes: bool,
    /// Whether this command has changed addresses in the settings of the nodes.
    #[serde(skip)]
    pub has_moved: bool,
    /// Whether a member with this name at another address is this machine, or its predecessor.
    #[serde(default)]
    pub(super) owns_name: bool,
    port_base: u16,
    /// The last known managers; none while the founder has always been the only one.
    pub(super) managers: Vec<MemberConfig>,
    /// Whether `init` has set it up.
    #[serde(default)]
    is_founder: bool,
    /// The cluster's last known CA.
    pub authority: String,
    /// Hash of the last join token that the worker was given.
    #[serde(default)]
    pub(super) token_hash: String,
    pub(super) worker_flags: Vec<String>,
    /// Whether this command has brought `worker_flags`.
    #[serde(skip)]
    pub has_new_flags: bool,
    pub is_manager: bool,
    pub uses_systemd: bool,
    /// Whether all steps are done.
    pub is_complete: bool,
    /// Whether the cluster has removed it. Its nodes stay stopped until it joins again.
    #[serde(default)]
    pub is_removed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) transition: Option<Transition>,
    /// Present until all parts of `init --from-backup` have succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) restore: Option<Progress>,
}

/// What the agent has begun to do with the machine's manager.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Transition {
    Starting,
    Retiring,
}

impl Record {
    pub(super) fn new(
        options: &Machine,
        host_name: &str,
        address: IpAddr,
        managers: Vec<MemberInfo>,
    ) -> Result<Self, Error> {
        if address.is_unspecified() {
            return Err(super::network::unknown_address());
        }
        let record = Record {
            dir: absolute(&options.data_dir)?,
            name: checked_name(
                options
                    .name
                    .clone()
                    .unwrap_or_else(|| short_name(host_name)),
            )?,
            address,
            inside_address: None,
            follows_routes: options.address.is_none(),
            has_moved: false,
            owns_name: false,
            port_base: options.port_base.unwrap_or(DEV_PORT_BASE),
            managers: Vec::new(),
            authority: String::new(),
            token_hash: String::new(),
            worker_flags: options.worker_flags.clone(),
            has_new_flags: true,
            is_manager: true,
            uses_systemd: options.systemd,
            is_complete: false,
            is_founder: managers.is_empty(),
            is_removed: false,
            transition: None,
            restore: None,
        };
        for role in [TokenRole::Manager, TokenRole::Worker] {
            let dir = record.node_dir(role);
            if record.has_data(role) {
                let message = format!("{} has a {role} that was set up by hand", dir.display());
                let hint = "start it as before, move the directory away, or set --data-dir";
                return Err(Error::usage(message, hint));
            }
        }
        Ok(record.with_managers(managers))
    }

    pub(super) fn with_managers(mut self, managers: Vec<MemberInfo>) -> Self {
        let listed = |member: MemberInfo| MemberConfig {
            name: member.name,
            peer: member.peer,
            http: member.http,
        };
        self.managers = managers.into_iter().map(listed).collect();
        self
    }

    /// The record in the data directory `dir`, if it has one.
    pub fn read(dir: &Path) -> Result<Option<Self>, Error> {
        let dir = absolute(dir)?;
        let path = dir.join(FILE);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| file_error(&path, error))?,
        };
        let read = serde_json::from_slice(&bytes).map_err(|error| file_error(&path, error))?;
        let mut record = Record { dir, ..read };
        // Version 0.1 lacks the field.
        record.is_founder |= record.managers.is_empty();
        Ok(Some(record))
    }

    /// The record of an earlier run, with the flags that may change.
    pub(super) fn load(options: &Machine, is_init: bool) -> Result<Option<Self>, Error> {
        let Some(mut record) = Record::read(&options.data_dir)? else {
            return Ok(None);
        };
        record.check_unchanged(options, is_init)?;
        // A node without its data needs a new token, for example after a restore.
        let has_joined_as_manager =
            record.is_manager && !record.managers.is_empty() && record.transition.is_none();
        record.is_complete &= record.has_data(TokenRole::Worker)
            && (!has_joined_as_manager || record.has_data(TokenRole::Manager));
        record.uses_systemd |= options.systemd;
        if !options.worker_flags.is_empty() && options.worker_flags != record.worker_flags {
            (record.worker_flags, record.has_new_flags) = (options.worker_flags.clone(), true);
        }
        Ok(Some(record))
    }

    fn check_unchanged(&self, options: &Machine, is_init: bool) -> Result<(), Error> {
        let (name, base) = (&self.name, self.port_base);
        let fits_command = if is_init {
            self.is_founder
        } else {
            !self.managers.is_empty()
        };
        if fits_command
            && options.name.as_ref().is_none_or(|given| given == name)
            && options.port_base.is_none_or(|given| given == base)
        {
            return Ok(());
        }
        let verb = if self.is_founder { "init" } else { "join" };
        let flags = format!("--name {name} --port-base {base}");
        Err(Error::usage(
            format!("this machine was set up with `{verb} {flags}`"),
            format!(
                "`seaworthy {verb}` restarts it; to start over, stop it and move {} away",
                self.dir.display()
            ),
        ))
    }

    /// Whether `init --from-backup` has more to do.
    pub fn is_restoring(&self) -> bool {
        self.restore.is_some()
    }

    pub(super) fn save(&self) -> Result<(), Error> {
        write(&self.dir.join(FILE), &format!("{:#}\n", json!(self)))
    }

    /// Deletes the machine's settings, the record last.
    pub(super) fn delete(&self) -> Result<(), Error> {
        for name in [
            "node.toml",
            "worker.env",
            "manager-token",
            "worker-token",
            FILE,
        ] {
            let path = self.dir.join(name);
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(file_error(&path, error));
            }
        }
        Ok(())
    }

    pub(super) fn node_dir(&self, role: TokenRole) -> PathBuf {
        self.dir.join(role.to_string())
    }

    pub(super) fn has_data(&self, role: TokenRole) -> bool {
        fs::read_dir(self.node_dir(role)).is_ok_and(|mut entries| entries.next().is_some())
    }

    /// Whether the manager has given up its log, and so needs a token to join as a new member.
    pub(super) fn has_lost_log(&self) -> bool {
        self.manager_identity()
            .is_some_and(|file| file.lost().is_some())
    }

    /// `None` if the manager has not started yet, or its identity file cannot be read.
    pub(super) fn manager_identity(&self) -> Option<IdentityFile> {
        let dirs = Dirs::new(&self.node_dir(TokenRole::Manager));
        read_identity_file(&dirs).ok().flatten()
    }

    pub fn token_file(&self, role: TokenRole) -> PathBuf {
        self.dir.join(format!("{role}-token"))
    }

    pub(super) fn http(&self) -> String {
        self.at(self.port_base + 1)
    }

    pub(super) fn peer(&self) -> String {
        self.at(self.port_base + 101)
    }

    pub(super) fn worker(&self) -> String {
        self.at(self.port_base + 201)
    }

    pub(super) fn kafka(&self) -> String {
        self.at(kafka_port(self.port_base))
    }

    pub(super) fn etcd(&self) -> String {
        self.at(etcd_port(self.port_base))
    }

    pub(super) fn at(&self, port: u16) -> String {
        SocketAddr::new(self.address, port).to_string()
    }

    pub(super) fn listen_ip(&self) -> IpAddr {
        self.inside_address.unwrap_or(self.address)
    }

    /// Where the machine listens for connections to one of its `advertised` addresses.
    pub(super) fn listener(&self, advertised: &str) -> String {
        crate::relocation::with_host(advertised, self.listen_ip())
    }

    /// The settings in `[listen]` that a manager needs behind NAT.
    pub(super) fn advertise_settings(&self) -> String {
        if self.inside_address.is_none() {
            return String::new();
        }
        let setting = |(key, address): (_, String)| line(&format!("advertise_{key}"), &address);
        self.manager_addresses().map(setting).concat()
    }

    fn manager_addresses(&self) -> [(&'static str, String); 4] {
        [
            ("http", self.http()),
            ("peer", self.peer()),
            ("kafka", self.kafka()),
            ("etcd", self.etcd()),
        ]
    }

    /// The flag that a worker needs behind NAT.
    pub(super) fn advertise_flag(&self) -> Option<String> {
        let flag = || format!("--advertise={}", self.worker());
        self.inside_address.is_some().then(flag)
    }

    pub(super) fn other_managers(&self) -> impl Iterator<Item = &MemberConfig> {
        self.managers.iter().filter(|other| other.name != self.name)
    }

    /// The known managers, that of this machine first.
    pub fn endpoints(&self) -> Vec<String> {
        let own = self.is_manager.then(|| self.http()).into_iter();
        own.chain(self.other_managers().map(|other| other.http.clone()))
            .collect()
    }

    /// The path of the manager's configuration. Operators may edit all but its members.
    pub fn manager_config(&self) -> Result<PathBuf, Error> {
        let path = self.dir.join("node.toml");
        if !path.exists() {
            write(&path, &self.manager_settings())?;
        }
        Ok(path)
    }

    fn manager_settings(&self) -> String {
        let mut text =
            "# The manager of this machine. All settings: `seaworthy config keys`\n".to_owned();
        text += &line("name", &self.name);
        text += &line(
            "data_dir",
            &self.node_dir(TokenRole::Manager).to_string_lossy(),
        );
        text += "\n[listen]\n";
        text += &self.advertise_settings();
        for (key, address) in self.manager_addresses() {
            text += &line(key, &self.listener(&address));
        }
        text += "\n[cluster]\nauth = \"required\"\n";
        manager_config::updated(&text, self)
    }

    /// The flags of `worker start`. The first is its data directory.
    pub fn worker_arguments(&self) -> Vec<String> {
        let mut words = vec![
            format!("--data-dir={}", self.node_dir(TokenRole::Worker).display()),
            format!("--name={}", self.name),
            format!("--listen={}", self.listener(&self.worker())),
            format!("--join={}", self.endpoints().join(",")),
            format!(
                "--token-file={}",
                self.token_file(TokenRole::Worker).display()
            ),
        ];
        words.extend(self.advertise_flag());
        let (key, value) = MANAGER_LABEL;
        words.extend(self.is_manager.then(|| format!("--label={key}={value}")));
        words.extend(self.worker_flags.iter().cloned());
        words
    }
}

/// The port for Kafka clients: the usual one, or one near the other ports if those were moved.
pub fn kafka_port(port_base: u16) -> u16 {
    match port_base {
        DEV_PORT_BASE => 9092,
        base => base + 301,
    }
}

/// As [`kafka_port`], for etcd clients.
pub fn etcd_port(port_base: u16) -> u16 {
    match port_base {
        DEV_PORT_BASE => 2379,
        base => base + 401,
    }
}

/// [`save_private`], with an error for the operator.
pub fn write(path: &Path, text: &str) -> Result<(), Error> {
    save_private(path, text).map_err(|error| file_error(path, error))
}

pub fn file_error(path: &Path, error: impl Into<io::Error>) -> Error {
    let error = error.into();
    let hint = match error.kind() {
        io::ErrorKind::PermissionDenied => "run the command with sudo",
        _ => "",
    };
    Error::local(format!("cannot use {}: {error}", path.display()), hint)
}

fn absolute(dir: &Path) -> Result<PathBuf, Error> {
    std::path::absolute(dir).map_err(|error| file_error(dir, error))
}

fn short_name(name: &str) -> String {
    let first = name.trim().chars().take_while(|letter| *letter != '.');
    String::from_iter(first.take(HOST_NAME_LEN_MAX))
        .to_lowercase()
        .replace('_', "-")
}

/// The name must suit a manager, a worker, and the user of an API key.
fn checked_name(name: String) -> Result<String, Error> {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let is_valid = name.chars().all(|letter| is_plain(letter) || letter == '-');
    if is_valid && name.starts_with(is_plain) && name.len() <= NAME_LEN_MAX {
        return Ok(name);
    }
    let hint = format!("set --name to at most {NAME_LEN_MAX} lowercase letters, digits and '-'");
    Err(Error::usage(
        format!("\"{name}\" is not a valid machine name"),
        hint,
    ))
}
