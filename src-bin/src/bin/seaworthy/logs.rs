//! Logging with `tracing` to standard error, as text or as JSON. Managers also keep the latest
//! lines in memory.

use base::config::LogFormat;
use cli::Error;
use rt::RecentLog;
use std::io::{self, IsTerminal};
use tracing::Level;
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, fmt};

/// Libraries whose info messages do not concern operators. A filter that names them overrides this.
const QUIET: &str = "fjall=warn,lsm_tree=warn";

/// The crates of the node that write log messages. In a filter, `node` stands for all of them.
const NODE_CRATES: [&str; 23] = [
    "api",
    "backup_schedule",
    "block_store",
    "bridge",
    "broker",
    "control",
    "device",
    "etcd",
    "host",
    "kafka",
    "kernel_device",
    "manager",
    "manager_api",
    "proxy",
    "registry",
    "restore",
    "rt",
    "secrets",
    "site",
    "storage",
    "telemetry",
    "tls",
    "worker",
];

/// Starts logging. Call it once per process. `recent` gets no debug messages: those of libraries
/// may contain requests.
pub(crate) fn init(
    filter: &str,
    format: LogFormat,
    recent: Option<RecentLog>,
) -> Result<(), Error> {
    let whole = format!("{QUIET},{}{filter}", for_crates(filter));
    let filter = EnvFilter::try_new(whole).map_err(|error| {
        Error::usage(
            format!("invalid log filter \"{filter}\": {error}"),
            "use a level such as info, or a filter such as info,node=debug",
        )
    })?;
    // Reporting that standard error is closed would panic. A proxy can outlive its reader.
    let stderr = fmt::layer().with_writer(io::stderr);
    let stderr = stderr.log_internal_errors(false);
    let stderr = match format {
        LogFormat::Text => stderr.with_ansi(io::stderr().is_terminal()).boxed(),
        LogFormat::Json => stderr.json().flatten_event(true).boxed(),
    };
    let memory = recent.map(|recent| {
        let writer = (move || LineWriter(recent.clone())).with_max_level(Level::INFO);
        fmt::layer().with_ansi(false).with_writer(writer)
    });
    let layers = tracing_subscriber::registry().with(stderr).with(memory);
    let begun = layers.with(filter).try_init();
    begun.map_err(|error| Error::local(format!("cannot start logging: {error}"), ""))
}

/// Gets each message in one write.
struct LineWriter(RecentLog);

impl io::Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push(&String::from_utf8_lossy(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What `filter` says about `node`, for each of its crates. It belongs before `filter`, so that a
/// filter that also names a crate overrides it.
fn for_crates(filter: &str) -> String {
    let of_node = filter
        .split(',')
        .filter_map(|part| part.strip_prefix("node"))
        .filter(|level| level.is_empty() || level.starts_with('='));
    let of_crates = of_node.flat_map(|level| NODE_CRATES.map(|name| format!("{name}{level},")));
    of_crates.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn node_in_a_filter_stands_for_its_crates() {
        let text = for_crates("info,node=debug,worker=trace");
        assert!(
            text.starts_with("api=debug,backup_schedule=debug,"),
            "{text}"
        );
        assert!(text.ends_with("worker=debug,"), "{text}");
        assert_eq!(for_crates("info,nodes=debug"), "");
        let filter = EnvFilter::try_new(format!("{text}info,worker=trace")).unwrap();
        let text = filter.to_string();
        assert!(text.contains("worker=trace") && !text.contains("worker=debug"));
    }

    #[test]
    fn all_crates_with_log_messages_are_listed() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../node");
        let mut logging = Vec::new();
        let folders = |parent: &Path| {
            let entries = std::fs::read_dir(parent).unwrap();
            entries.map(|entry| entry.unwrap().path())
        };
        let areas = Vec::from_iter(folders(&folder).filter(|area| area.is_dir()));
        for path in areas
            .iter()
            .flat_map(|area| folders(area))
            .chain(areas.clone())
        {
            let manifest = std::fs::read_to_string(path.join("Cargo.toml")).unwrap_or_default();
            if manifest.contains("\ntracing.workspace") {
                logging.push(
                    path.file_name()
                        .unwrap()
                        .to_string_lossy()
                        .replace('-', "_"),
                );
            }
        }
        logging.sort();
        assert_eq!(logging, NODE_CRATES);
    }
}
