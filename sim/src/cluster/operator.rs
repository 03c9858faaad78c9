//! The operator: runs the production command line inside the simulation, on a separate host.

use crate::cluster::Cluster;
use crate::trace::Level;
use rand::RngExt;
use rt::TaskGroup;
use rt::journal::{Event, JournalSink};
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

/// The operator's host.
pub const HOST: &str = "operator";
/// The exit code of a write whose outcome is unknown.
const UNKNOWN: u8 = 6;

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

/// The command, and the input that `< 5KiB` at its end stands for: lines of random letters.
fn split_input<'a>(line: &'a str, env: &rt::Env) -> (&'a str, Vec<u8>) {
    let split = line.strip_suffix("KiB").and_then(|it| it.rsplit_once('<'));
    let Some((command, Ok(kib))) = split.map(|(it, kib)| (it, kib.trim().parse::<usize>())) else {
        return (line, Vec::new());
    };
    let mut rng = env.rngs.stream("input");
    let letter = |at: usize| match at % 4_096 {
        0 => b'\n',
        _ => rng.random_range(b'a'..=b'z'),
    };
    (command, (1..=kib << 10).map(letter).collect())
}

/// Whether the operator repeats a command that has ended with `code`. An election may leave the
/// outcome of any write unknown, and a slow disk is enough for one. Nothing else excuses it.
pub(crate) fn must_repeat(cluster: &Cluster, code: u8, leader_before: Option<&str>) -> bool {
    code == UNKNOWN && cluster.leader().as_deref() != leader_before
}

/// Runs `seaworthy <line>`; returns exit code and output. The endpoints are all managers. Those
/// that were removed and still run come first: the operator has not changed the list. The
/// operator exports the API key and the CA that a command prints.
pub async fn run(cluster: &Cluster, line: &str) -> (u8, String) {
    let (line, input) = split_input(line, &cluster.world.env(HOST, NoJournal));
    run_with_input(cluster, line, input).await
}

pub(crate) async fn run_with_input(cluster: &Cluster, line: &str, input: Vec<u8>) -> (u8, String) {
    let (code, output) = run_as(cluster, None, line, input).await;
    cluster.access.export(&output);
    (code, output)
}

/// The same with another API key, if there is one, and without exporting anything.
pub(crate) async fn run_as(
    cluster: &Cluster,
    api_key: Option<&str>,
    line: &str,
    input: Vec<u8>,
) -> (u8, String) {
    let mut variables = cluster.access.variables();
    variables.extend(api_key.map(|key| (crate::access::API_KEY.to_owned(), key.to_owned())));
    let env = cluster.world.env(HOST, NoJournal);
    let tasks = TaskGroup::default();
    let paper = OutputBuffer::default();
    let mut names = cluster.manager_names();
    names.sort_by_key(|name| !cluster.joined.was_removed(name));
    let endpoints: Vec<String> = names
        .iter()
        .map(|name| format!("http://{name}:8001"))
        .collect();
    let world = cli::Context::new(
        env,
        tasks.clone(),
        Box::new(paper.clone()),
        Box::new(paper.clone()),
    )
    .variables(variables)
    .input(Box::new(io::Cursor::new(input.clone())))
    .reader(Box::new(move |name| match name {
        "-" => Ok(input.clone()),
        _ => Err(io::ErrorKind::NotFound.into()),
    }));
    let mut args = vec!["seaworthy".to_owned()];
    args.extend(line.split_whitespace().map(str::to_owned));
    let end = args
        .iter()
        .position(|arg| arg == "--")
        .unwrap_or(args.len());
    args.splice(end..end, ["--endpoints".to_owned(), endpoints.join(",")]);
    let code = cli::run(args, &world).await;
    tasks.stop().await;
    let output = paper.text();
    for line in output.lines() {
        cluster
            .recorder
            .log(HOST, Level::Detail, format!("  {line}"));
    }
    (code, output)
}
