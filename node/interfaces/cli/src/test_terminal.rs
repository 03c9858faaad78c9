//! For tests: a server that responds from a closure and records its requests, and a terminal that
//! runs commands against it.

use crate::context::{Host, HostCommand, OutputStream, no_host};
use crate::exit::Exit;
use crate::{Context, run};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rt::{Env, TaskGroup};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};

/// A recorded request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RecordedRequest {
    /// Method, path and query without the time limit, then `If-Match` or `If-None-Match`.
    pub line: String,
    pub body: String,
}

/// Maps a request to status and body.
pub(crate) type Handler = Arc<dyn Fn(&RecordedRequest) -> (u16, String) + Send + Sync>;

/// A server, and the files and variables of the terminal.
pub(crate) struct TestTerminal {
    /// The real runtime, with a clock that leaves out stalls.
    pub env: Env,
    /// The server's and the commands' tasks.
    pub tasks: TaskGroup,
    /// Where the server listens.
    pub address: String,
    /// Requests received, in order.
    pub requests: Arc<Mutex<Vec<RecordedRequest>>>,
    /// Files by name; `-` is standard input.
    pub files: BTreeMap<String, String>,
    /// Environment variables.
    pub variables: BTreeMap<String, String>,
    pub registries: Option<rt::Images>,
    /// Files that commands have written, by name.
    pub written: Arc<Mutex<BTreeMap<String, String>>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CommandRun {
    /// Exit code.
    pub code: u8,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

impl TestTerminal {
    /// Starts a server that responds with `answers`.
    pub(crate) async fn new(
        answers: impl Fn(&RecordedRequest) -> (u16, String) + Send + Sync + 'static,
    ) -> Self {
        let env = manager_api::testing::env();
        let tasks = TaskGroup::default();
        let asked = Arc::new(Mutex::new(Vec::new()));
        let mut listener = env.net.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_address();
        let answers: Handler = Arc::new(answers);
        let (memory, group) = (Arc::clone(&asked), tasks.clone());
        tasks.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (answers, memory) = (Arc::clone(&answers), Arc::clone(&memory));
                group.spawn(async move {
                    let service = service_fn(move |request| {
                        answer(request, Arc::clone(&answers), Arc::clone(&memory))
                    });
                    let connection = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service);
                    drop(connection.await);
                });
            }
        });
        TestTerminal {
            env,
            tasks,
            address,
            requests: asked,
            files: BTreeMap::new(),
            variables: BTreeMap::new(),
            registries: None,
            written: Arc::default(),
        }
    }

    /// Runs the command `line` (without the program's name) against the server.
    pub(crate) async fn run(&self, line: &str) -> CommandRun {
        let (out, err) = (CapturedOutput::default(), CapturedOutput::default());
        let files = self.files.clone();
        let mut variables = self.variables.clone();
        let url = format!("http://{}", self.address);
        variables
            .entry("SEAWORTHY_ENDPOINTS".to_owned())
            .or_insert(url);
        let world = Context::new(self.env.clone(), self.tasks.clone(), out.sink(), err.sink())
            .variables(variables)
            .input(Box::new(io::Cursor::new(
                files.get("-").cloned().unwrap_or_default(),
            )))
            .with_registries(self.registries.clone())
            .with_host(self.host())
            .reader(Box::new(move |name| {
                let text = files.get(name).ok_or(io::ErrorKind::NotFound)?;
                Ok(text.clone().into_bytes())
            }));
        let words = ["seaworthy"].into_iter().chain(line.split_whitespace());
        let code = run(words.map(str::to_owned).collect(), &world).await;
        CommandRun {
            code,
            out: out.text(),
            err: err.text(),
        }
    }

    /// A host that only writes files.
    fn host(&self) -> Host {
        let written = Arc::clone(&self.written);
        Box::new(move |command| {
            let HostCommand::Write { files, .. } = command else {
                return Box::pin(async { Err(no_host()) });
            };
            let files = files.into_iter();
            let files = files.map(|(name, text)| (name, String::from_utf8(text).unwrap()));
            written.lock().unwrap().extend(files);
            Box::pin(async { Ok(Exit::Ok) })
        })
    }

    /// The first lines of the requests received so far.
    pub(crate) fn request_lines(&self) -> Vec<String> {
        let asked = self.requests.lock().unwrap();
        asked.iter().map(|request| request.line.clone()).collect()
    }
}

async fn answer(
    request: Request<Incoming>,
    answers: Handler,
    memory: Arc<Mutex<Vec<RecordedRequest>>>,
) -> Result<Response<Full<Bytes>>, !> {
    let line = line(&request);
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let asked = RecordedRequest {
        line,
        body: String::from_utf8_lossy(&body).into_owned(),
    };
    memory.lock().unwrap().push(asked.clone());
    let (status, text) = answers(&asked);
    let response = Response::builder().status(status);
    Ok(response.body(Full::new(text.into())).unwrap())
}

/// The first line of a request, as tests compare it.
fn line(request: &Request<Incoming>) -> String {
    let uri = request.uri();
    let query = uri.query().unwrap_or_default().split('&');
    let query: Vec<&str> = query
        .filter(|pair| !pair.is_empty() && !pair.starts_with("timeout_ms="))
        .collect();
    let mut line = format!("{} {}", request.method(), uri.path());
    if !query.is_empty() {
        line += &format!("?{}", query.join("&"));
    }
    for name in ["if-match", "if-none-match"] {
        if let Some(value) = request.headers().get(name) {
            line += &format!(" {name}: {}", value.to_str().unwrap());
        }
    }
    line
}

/// A captured output stream.
#[derive(Clone, Default)]
pub(crate) struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

impl CapturedOutput {
    pub(crate) fn sink(&self) -> OutputStream {
        Box::new(self.clone())
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}

impl Write for CapturedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The answer of a manager with these conditions to `/health`.
pub(crate) fn health(conditions: &[api_types::conditions::HealthCondition]) -> serde_json::Value {
    let part = serde_json::json!({"status": "healthy", "message": ""});
    serde_json::json!({
        "status": api_types::conditions::status_of(conditions), "node": "n1",
        "components": {"raft": part, "storage": part, "api": part}, "conditions": conditions,
        "disk": {"free_bytes": 1_048_576, "size_bytes": 10_485_760},
    })
}
