//! The operator: runs the production command line inside the simulation, on a separate host.

use crate::cluster::Cluster;
use crate::trace::Level;
use rt::TaskGroup;
use rt::journal::{Event, JournalSink};
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

/// The operator's host.
pub const HOST: &str = "operator";

/// A journal that drops everything: commands have none.
pub struct NoJournal;

impl JournalSink for NoJournal {
    fn record(&self, _: &Event) {}
}

/// Collects what a command prints.
#[derive(Clone, Default)]
pub(crate) struct OutputBuffer(Arc<Mutex<Vec<u8>>>);

impl OutputBuffer {
    pub(crate) fn text(&self) -> String {
        let bytes = self.0.lock().map(|bytes| bytes.clone());
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }
}

impl Write for OutputBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut paper = self
            .0
            .lock()
            .map_err(|_| io::Error::other("a writer panicked"))?;
        paper.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `seaworthy <line>`; returns exit code and output. The endpoints are all managers. Those
/// that were removed and still run come first: the operator has not changed the list. The
/// operator exports the API key and the authority that a command prints.
pub async fn run(cluster: &Cluster, line: &str) -> (u8, String) {
    let env = cluster.world.env(HOST, NoJournal);
    let tasks = TaskGroup::default();
    let paper = OutputBuffer::default();
    let mut names = cluster.manager_names();
    names.sort_by_key(|name| !cluster.joined.was_removed(name));
    let endpoints: Vec<String> = names
        .iter()
        .map(|name| format!("http://{name}:8080"))
        .collect();
    let world = cli::Context::new(
        env,
        tasks.clone(),
        Box::new(paper.clone()),
        Box::new(paper.clone()),
    )
    .variables(cluster.access.variables());
    let mut args = vec!["seaworthy".to_owned()];
    args.extend(line.split_whitespace().map(str::to_owned));
    args.push("--endpoints".to_owned());
    args.push(endpoints.join(","));
    let code = cli::run(args, &world).await;
    tasks.stop().await;
    let output = paper.text();
    cluster.access.export(&output);
    for line in output.lines() {
        cluster
            .recorder
            .log(HOST, Level::Detail, format!("  {line}"));
    }
    (code, output)
}
