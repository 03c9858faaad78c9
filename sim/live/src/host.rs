//! The machine of a live run: a description of the hardware, and its load.

use rt::real;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

/// Describes this machine: cores, processor, memory, kernel.
pub(crate) fn machine() -> String {
    let host = real::host();
    let processor = field("/proc/cpuinfo", "model name");
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!(
        "{} cores of {}, {:.0} GiB, {} {}",
        host.cpu_milli / 1_000,
        processor.as_deref().unwrap_or("an unnamed processor"),
        host.memory_bytes as f64 / (1_u64 << 30) as f64,
        host.platform,
        kernel.trim()
    )
}

/// Returns the load average over the last minute.
pub(crate) fn load() -> Option<f64> {
    let text = std::fs::read_to_string("/proc/loadavg").ok()?;
    text.split_whitespace().next()?.parse().ok()
}

/// Measures one small synced write under `dir`, like a write to a node's log.
pub(crate) fn time_sync(dir: &Path) -> io::Result<Duration> {
    let mut file = File::create(dir.join("sync-probe"))?;
    let began = Instant::now();
    file.write_all(&[0; 4_096])?;
    file.sync_data()?;
    Ok(began.elapsed())
}

/// Returns the value of `name :` in a file of `/proc`.
fn field(path: &str, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_duration_is_measured() {
        let dir = tempfile::tempdir().expect("the disk has space");
        assert!(time_sync(dir.path()).expect("the disk has space") > Duration::ZERO);
        assert!(time_sync(&dir.path().join("missing")).is_err());
    }

    #[test]
    fn machine_description_has_cores() {
        assert!(machine().contains(" cores of "), "{}", machine());
    }
}
