//! `debug wal`: prints the write-ahead log in a data directory, read-only. Exit code 7 if it is
//! corrupt.

use crate::os;
use cli::args::Output;
use cli::{Error, Exit, table};
use std::path::{Path, PathBuf};
use wal::{Inspection, RecoveryStatus, inspect};

/// Prints the log in `dir`.
pub(crate) async fn run(dir: &str, output: Output) -> Result<Exit, Error> {
    let path = log_dir(Path::new(dir))?;
    let env = os::env("debug")?;
    let (io_thread, place) = (env.io_threads.open("wal"), path.clone());
    let read = io_thread.run(move || inspect(&place)).await;
    let read = read.map_err(|closed| Error::local(closed.to_string(), ""))?;
    let found = read.map_err(|error| unreadable(&path, &error))?;
    let text = match output {
        Output::Table => as_text(&path, &found),
        Output::Json => as_json(&path, &found),
    };
    os::print(&text).map_err(|_| Error::OutputClosed)?;
    match found.verdict {
        RecoveryStatus::Corrupt(_) => Ok(Exit::CheckFailed),
        RecoveryStatus::Clean | RecoveryStatus::TornTail { .. } => Ok(Exit::Ok),
    }
}

/// The directory of the log. `dir` is a node's data directory, or the log's directory itself.
fn log_dir(dir: &Path) -> Result<PathBuf, Error> {
    let hint = "use the data directory of a node (data_dir in its configuration)";
    if !dir.is_dir() {
        let message = format!("{} is not a directory", dir.display());
        return Err(Error::usage(message, hint));
    }
    let inner = dir.join("wal");
    if inner.is_dir() {
        return Ok(inner);
    }
    // The second one is that of all groups besides the control group, in `groups/log`.
    if dir
        .file_name()
        .is_some_and(|name| name == "wal" || name == "log")
    {
        return Ok(dir.to_owned());
    }
    let message = format!("there is no log in {}", dir.display());
    Err(Error::usage(message, hint))
}

fn unreadable(path: &Path, error: &wal::Error) -> Error {
    let message = format!("cannot read the log in {}: {error}", path.display());
    Error::local(message, "")
}

/// The text output: all records, then a summary. The verdict comes last, where it is easy to see.
fn as_text(path: &Path, found: &Inspection) -> String {
    let files: Vec<String> = found.files.iter().map(u64::to_string).collect();
    let anchor = match found.anchor.as_str() {
        "" => "none: this directory has never had a log",
        anchor => anchor,
    };
    let summary = table::pairs(&[
        ("Log", path.display().to_string()),
        ("Anchor", anchor.to_owned()),
        (
            "Segments",
            if files.is_empty() {
                "none".to_owned()
            } else {
                files.join(" ")
            },
        ),
        ("Records", found.items.len().to_string()),
        ("Verdict", found.verdict.to_string()),
    ]);
    if found.items.is_empty() {
        return summary;
    }
    let rows = found.items.iter().map(|item| {
        vec![
            item.segment.to_string(),
            item.offset.to_string(),
            item.batch.to_string(),
            item.record.clone(),
        ]
    });
    let records = table::table(&["segment", "offset", "batch", "record"], rows);
    format!("{records}\n{summary}")
}

fn as_json(path: &Path, found: &Inspection) -> String {
    let records: Vec<serde_json::Value> = found
        .items
        .iter()
        .map(|item| {
            serde_json::json!({
                "segment": item.segment, "offset": item.offset, "batch": item.batch, "record": item.record,
            })
        })
        .collect();
    let (damaged, torn) = match &found.verdict {
        RecoveryStatus::Clean => (false, false),
        RecoveryStatus::TornTail { .. } => (false, true),
        RecoveryStatus::Corrupt(_) => (true, false),
    };
    let whole = serde_json::json!({
        "path": path.display().to_string(),
        "anchor": found.anchor,
        "segments": found.files,
        "records": records,
        "damaged": damaged,
        "torn_tail": torn,
        "status": found.verdict.to_string(),
    });
    format!("{whole:#}\n")
}
