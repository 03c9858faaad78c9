//! `worker start`: builds a worker's configuration from flags. The program runs the worker.

use crate::{Context, Error, Exit, HostCommand};
use api_types::tokens::TOKEN_PREFIX;
use clap::{Args, Subcommand};
use client::remote;
use service::spec::Amounts;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use worker_protocol::config::{
    IMAGE_BYTES_MAX, NetworkConfig, NetworkMode, SECRETS_DIR, WorkerConfig,
};
use worker_protocol::report::MachineInfo;

/// Environment variable with a join token.
pub(crate) const TOKEN_VARIABLE: &str = "SEAWORTHY_TOKEN";

#[derive(Clone, Debug, Subcommand)]
pub enum Worker {
    /// Run a worker on this machine
    #[command(after_help = "\
Examples:
  seaworthy cluster token
  seaworthy worker start --join http://10.0.0.1:8001 --token-file /etc/seaworthy/token \\
      --name w1 --data-dir /var/lib/seaworthy/w1 --listen 10.0.0.9:8200
  seaworthy worker start --join http://10.0.0.1:8001,http://10.0.0.2:8001 --token T --name w2 \\
      --data-dir /var/lib/seaworthy/w2 --listen 0.0.0.0:8200 --advertise 10.0.0.8:8200 \\
      --label zone=north --cpu 2 --memory 4GiB

The token is needed only to join; later the data directory identifies the worker.

Signals:
  TERM, INT  stop the worker, exit with code 0
  QUIT       move tasks to other workers, stop the rest, exit with code 0

Tasks keep running while the worker is stopped, and it reattaches to them when it restarts. Only
tasks with a lease stop with the worker, unless --stop-tasks is set.")]
    Start(Box<Start>),
}

#[derive(Clone, Debug, Args)]
pub struct Start {
    /// Managers to contact first; the worker discovers the others through them
    #[arg(long, value_delimiter = ',', value_name = "URL,...", required = true)]
    pub join: Vec<String>,
    /// Join token; visible to other users of this machine [env: SEAWORTHY_TOKEN]
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_file")]
    pub token: Option<String>,
    /// File containing the join token; - for standard input
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<String>,
    /// Name of the worker, unique in the cluster
    #[arg(long, value_name = "NAME")]
    pub name: String,
    /// Data directory
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Listen address of the worker's HTTP API
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: String,
    /// Address at which managers reach the worker [default: the listen address]
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Additional hostnames that clients such as Prometheus use to reach the worker
    #[arg(long, value_delimiter = ',', value_name = "NAME,...")]
    pub hosts: Vec<String>,
    /// Address that published ports listen on [default: all IPv4 and IPv6 addresses, or the host of
    /// --listen if that is a loopback address]
    #[arg(long, value_name = "ADDRESS")]
    pub publish_address: Option<String>,
    /// Port range for the tasks behind published ports; must be reachable from other workers
    #[arg(long, value_name = "FIRST-LAST", value_parser = port_range, default_value = "20000-29999")]
    pub task_ports: RangeInclusive<u16>,
    /// Ports reserved for other programs on this machine; services are never published on them
    /// here, even while they are free
    #[arg(long, value_delimiter = ',', value_name = "PORT,...")]
    pub reserved_ports: Vec<u16>,
    /// Address range for containers; requires root, ip and nft. With host, containers share the
    /// machine's network. With auto, 10.212.0.0/15 is used if possible; otherwise a root worker
    /// rejects containers, and a non-root worker falls back to host
    #[arg(long, value_name = "CIDR|host|auto", default_value = "auto")]
    pub container_network: NetworkMode,
    /// Initial label; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = label)]
    pub label: Vec<(String, String)>,
    /// CPUs available to tasks, such as 2 or 0.5 [default: all CPUs of the machine]
    #[arg(long, value_name = "COUNT", value_parser = cpu_milli)]
    pub cpu: Option<u64>,
    /// Memory available to tasks, such as 512MiB or 4GiB [default: all memory of the machine]
    #[arg(long, value_name = "BYTES", value_parser = memory_bytes)]
    pub memory: Option<u64>,
    /// Container runtime [default: crun or else runc, from PATH]
    #[arg(long, value_name = "PROGRAM")]
    pub runtime: Option<PathBuf>,
    /// Registry credentials in the format of `docker login` (config.json); reloaded for each pull
    #[arg(long, value_name = "FILE")]
    pub registry_credentials: Option<PathBuf>,
    /// Maximum size of an unpacked image, such as 40GiB [default: 16GiB]
    #[arg(long, value_name = "BYTES", value_parser = memory_bytes)]
    pub image_size_max: Option<u64>,
    /// Disk space that image pulls leave free [default: 512MiB, and what a manager needs]
    #[arg(long, value_name = "BYTES", value_parser = memory_bytes)]
    pub disk_reserve: Option<u64>,
    /// Directory for task secrets; must be in memory (tmpfs), never on disk
    #[arg(long, value_name = "DIR", default_value = SECRETS_DIR)]
    pub secrets_dir: PathBuf,
    /// Stop all tasks when the worker stops
    #[arg(long)]
    pub stop_tasks: bool,
    /// Log level or filter for standard error
    #[arg(long, default_value = "info", value_name = "FILTER")]
    pub log: String,
}

/// Everything that the program needs to run a worker.
#[derive(Clone, Debug)]
pub struct WorkerOptions {
    /// Capacities of 0 stand for those of the machine. A relative data directory is relative to the
    /// working directory.
    pub config: WorkerConfig,
    /// Whether the tasks stop with the worker.
    pub stop_tasks: bool,
    pub network: NetworkConfig,
    /// Container runtime, if given.
    pub runtime: Option<PathBuf>,
    /// File with registry credentials.
    pub registry_credentials: Option<PathBuf>,
    /// Maximum size of an unpacked image, bytes.
    pub image_bytes_max: u64,
    pub disk_reserve_bytes: Option<u64>,
    /// Directory for the secrets of tasks.
    pub secrets_dir: PathBuf,
    pub log: String,
}

pub async fn run(command: Worker, context: &Context) -> Result<Exit, Error> {
    let Worker::Start(start) = command;
    let token = token(&start, context)?;
    let run = Box::new(worker_options(*start, token)?);
    context.host(HostCommand::Worker(run)).await
}

/// The join token: from the flag, the file or the environment. None for a worker that has joined.
fn token(start: &Start, context: &Context) -> Result<Option<String>, Error> {
    let Some(file) = &start.token_file else {
        let named = start
            .token
            .as_ref()
            .or_else(|| context.variables.get(TOKEN_VARIABLE));
        return Ok(named.cloned());
    };
    read_token(file, context).map(Some)
}

/// Reads a token from a file.
pub(crate) fn read_token(file: &str, context: &Context) -> Result<String, Error> {
    let text = String::from_utf8(context.read(file)?).unwrap_or_default();
    let token = find_token(&text).map(str::to_owned);
    token.ok_or_else(|| {
        let hint = "create one with: seaworthy cluster token create --role ROLE > FILE";
        Error::usage(format!("{file} contains no token"), hint)
    })
}

/// The last token in a text. The text may be the whole output of `cluster token`, in any format.
fn find_token(text: &str) -> Option<&str> {
    let mut words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
    words.rfind(|word| word.starts_with(TOKEN_PREFIX))
}

/// Builds the configuration from the flags.
pub(super) fn worker_options(start: Start, token: Option<String>) -> Result<WorkerOptions, Error> {
    let mut join = Vec::new();
    for url in &start.join {
        join.push(remote::address(url)?);
    }
    let listen = remote::address(&start.listen)?;
    let is_open = listen.starts_with("0.0.0.0:") || listen.starts_with("[::]:");
    let advertised = match &start.advertise {
        Some(address) => remote::address(address)?,
        None if is_open => {
            let message = format!("managers cannot reach this worker at {listen}");
            let hint = "set a reachable address with --advertise HOST:PORT";
            return Err(Error::usage(message, hint));
        }
        None => String::new(),
    };
    let has_publish_address = start.publish_address.is_some();
    let publish_host = start
        .publish_address
        .unwrap_or_else(|| publish_host(&listen));
    let machine = MachineInfo {
        name: start.name,
        address: advertised,
        capacity: Amounts {
            cpu_milli: start.cpu.unwrap_or(0),
            memory_bytes: start.memory.unwrap_or(0),
        },
        labels: start.label.into_iter().collect(),
        ..MachineInfo::default()
    };
    Ok(WorkerOptions {
        config: WorkerConfig {
            machine,
            join,
            token,
            data_dir: start.data_dir,
            listen,
            hosts: start.hosts,
            publish_host,
            task_ports: start.task_ports,
            reserved_ports: start.reserved_ports,
        },
        stop_tasks: start.stop_tasks,
        network: NetworkConfig {
            mode: start.container_network,
            has_publish_address,
        },
        runtime: start.runtime,
        registry_credentials: start.registry_credentials,
        image_bytes_max: start.image_size_max.unwrap_or(IMAGE_BYTES_MAX),
        disk_reserve_bytes: start.disk_reserve,
        secrets_dir: start.secrets_dir,
        log: start.log,
    })
}

/// Where published ports answer by default: everywhere, except for a worker that only its own
/// machine reaches.
fn publish_host(listen: &str) -> String {
    let (host, _) = listen.rsplit_once(':').unwrap_or((listen, ""));
    if host.starts_with("127.") || host == "localhost" || host == "[::1]" {
        host.to_owned()
    } else {
        "0.0.0.0".to_owned()
    }
}

/// Parses `FIRST-LAST`.
fn port_range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let ports = text.split_once('-');
    let ports = ports.and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
    match ports {
        Some((first, last)) if 0 < first && first <= last => Ok(first..=last),
        _ => Err(format!(
            "invalid ports \"{text}\": use a range such as 20000-29999"
        )),
    }
}

/// Parses a label `key=value`.
fn label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!("invalid label \"{text}\": use key=value")),
    }
}

/// Parses a number of CPUs such as `2` or `0.5`, in thousandths.
fn cpu_milli(text: &str) -> Result<u64, String> {
    let wrong = || format!("invalid number of CPUs \"{text}\": use a number such as 2 or 0.5");
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    if part.len() > 3 || part.bytes().any(|byte| !byte.is_ascii_digit()) {
        return Err(wrong());
    }
    let whole: u64 = whole.parse().map_err(|_| wrong())?;
    let part: u64 = format!("{part:0<3}").parse().map_err(|_| wrong())?;
    let milli = whole
        .checked_mul(1_000)
        .and_then(|all| all.checked_add(part));
    milli.filter(|milli| *milli > 0).ok_or_else(wrong)
}

/// Parses a size such as `512MiB` or `4GiB`, in bytes.
fn memory_bytes(text: &str) -> Result<u64, String> {
    let wrong = || format!("invalid size \"{text}\": use a size such as 512MiB or 4GiB");
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit: u64 = match &text[digits.len()..] {
        "" | "B" => 1,
        "KiB" | "K" => 1 << 10,
        "MiB" | "M" => 1 << 20,
        "GiB" | "G" => 1 << 30,
        "TiB" | "T" => 1 << 40,
        _ => return Err(wrong()),
    };
    let number: u64 = digits.parse().map_err(|_| wrong())?;
    let bytes = number.checked_mul(unit);
    bytes.filter(|bytes| *bytes > 0).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, Command};
    use clap::Parser;

    fn typed(line: &str) -> Result<WorkerOptions, Error> {
        let line = format!("seaworthy worker start {line}");
        let cli = Cli::try_parse_from(line.split_whitespace());
        let cli = cli.map_err(|error| Error::usage(error.to_string(), ""))?;
        let Command::Worker(Worker::Start(start)) = cli.command else {
            panic!("not a worker");
        };
        worker_options(*start, Some("T".to_owned()))
    }

    #[test]
    fn flags_become_the_configuration() {
        let run = typed(
            "--join http://a:1/,b:2 --name w1 --data-dir d --listen 0.0.0.0:8200 --advertise c:3 \
             --label zone=north --label a= --cpu 1.5 --memory 4GiB --hosts w1.example.com,w1.lan",
        )
        .unwrap();
        let config = run.config;
        assert_eq!(config.join, ["a:1", "b:2"]);
        assert_eq!(config.machine.address, "c:3");
        assert_eq!(config.publish_host, "0.0.0.0");
        assert_eq!(config.task_ports, 20_000..=29_999);
        assert_eq!(config.hosts, ["w1.example.com", "w1.lan"]);
        let capacity = Amounts {
            cpu_milli: 1_500,
            memory_bytes: 4 << 30,
        };
        assert_eq!(config.machine.capacity, capacity);
        assert_eq!(config.machine.labels["zone"], "north");
        assert_eq!(config.machine.labels["a"], "");
    }

    #[test]
    fn the_output_of_cluster_token_is_a_token_file() {
        let printed = "swt-a1\n\ntoken 9 is valid until noon. To start a worker with it:\n  \
                       seaworthy worker start --name NAME --join http://a:1 --token swt-a1\n";
        for text in [
            printed,
            "swt-a1",
            "swt-a1\r\n",
            "{\n  \"token\": \"swt-a1\"\n}\n",
        ] {
            assert_eq!(find_token(text), Some("swt-a1"), "{text}");
        }
        assert_eq!(find_token("error: no leader\n"), None);
    }

    #[test]
    fn invalid_flags_are_refused() {
        let plain = "--join a:1 --name w1 --data-dir d --listen a:2";
        assert!(typed(plain).is_ok());
        for more in [
            "--cpu 0",
            "--cpu 1.2345",
            "--cpu x",
            "--memory 0",
            "--memory 4XB",
            "--label x",
            "--task-ports 9-8",
            "--token a --token-file b",
        ] {
            assert!(typed(&format!("{plain} {more}")).is_err(), "{more}");
        }
        let open = typed("--join a:1 --name w1 --data-dir d --listen 0.0.0.0:1");
        assert!(open.unwrap_err().to_string().contains("--advertise"));
        assert!(typed("--join a --name w1 --data-dir d --listen a:2").is_err());
    }
}
