//! Runs health checks, and says why one has failed.

use super::ProcessExecutor;
use rt::processes::Command;
use rustix::fs::{OFlags, fcntl_setfl};
use service::spec::HealthCheck;
use std::io::{self, PipeReader, Read};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use worker_protocol::assignment::Assignment;

/// Bytes of an HTTP response that a health check reads: up to the status code.
const ANSWER_BYTES: usize = 12;
/// Bytes that are kept from the end of a check's output.
const OUTPUT_BYTES_MAX: usize = 200;
/// Time between two reads of that output, and the most that each one takes.
const READ_INTERVAL: Duration = Duration::from_millis(20);
const READ_BYTES_MAX: u64 = 1 << 20;

impl ProcessExecutor {
    pub(super) async fn check_health(self, assignment: Arc<Assignment>) -> Result<(), String> {
        let Some(health) = &assignment.spec.health else {
            return Ok(());
        };
        let span = Duration::from_millis(health.timeout_ms);
        let (port, path) = match &health.check {
            HealthCheck::Exec { command } => {
                return self.check_with(&assignment, command, span).await;
            }
            HealthCheck::Tcp { port } => (*port, None),
            HealthCheck::Http { port, path } => (*port, Some(path)),
        };
        let address = assignment.local_address(port);
        let asking = async {
            match path {
                Some(path) => self.get(&address, path).await,
                None => self.net.connect(&address).await.map(drop),
            }
        };
        match self.clock.timeout(span, asking).await {
            Ok(result) => result.map_err(|error| format!("port {port}: {error}")),
            Err(_) => Err(format!("port {port}: timeout after {span:?}")),
        }
    }

    /// Runs a program of a task as its health check.
    async fn check_with(
        &self,
        assignment: &Assignment,
        argv: &[String],
        span: Duration,
    ) -> Result<(), String> {
        let mut run = self.command(assignment, 0).map_err(|error| error.message)?;
        run.argv = self.argv(assignment, argv);
        // A separate marker, not that of an attempt: checks share their limits neither with each
        // other nor with their task.
        let number = self.next_check();
        run.mark = format!("{}check.{}.{number}", self.mark_prefix(), assignment.task);
        run.kill_with = self.check_kill_with(assignment);
        self.run_check(run, None, span).await
    }

    /// Runs the command of a health check. After the timeout it is killed and awaited, so that
    /// checks do not accumulate. `inside` marks the processes that it starts in a container.
    pub(crate) async fn run_check(
        &self,
        mut run: Command,
        inside: Option<&str>,
        span: Duration,
    ) -> Result<(), String> {
        let failed = |error: io::Error| format!("cannot start it: {error}");
        // A pipe needs no space on the disk, however much the check writes.
        let (pipe, writer) = io::pipe().map_err(failed)?;
        fcntl_setfl(&pipe, OFlags::NONBLOCK).map_err(|error| failed(error.into()))?;
        let path = PathBuf::from(format!("/proc/self/fd/{}", writer.as_raw_fd()));
        (run.stdout, run.stderr) = (Some(path.clone()), Some(path));
        let process = self.processes.start(run).await.map_err(failed)?;
        let (mut output, mut ending) = (Vec::new(), self.processes.wait(process));
        let reading = async {
            loop {
                let ended = self.clock.timeout(READ_INTERVAL, &mut ending).await;
                read_end(&pipe, &mut output);
                if let Ok(ended) = ended {
                    return ended;
                }
            }
        };
        let ended = self.clock.timeout(span, reading).await;
        let how = match ended.map(|ended| ended.code) {
            Ok(Some(0)) => return Ok(()),
            Ok(Some(code)) => format!("exit code {code}"),
            Ok(None) => "killed by a signal".to_owned(),
            Err(_) => {
                if let Some(mark) = inside {
                    self.kill_marked(mark).await;
                }
                self.kill(process);
                ending.await;
                format!("timeout after {span:?}")
            }
        };
        // The text gets to terminals, so it must have no control characters.
        let output = String::from_utf8_lossy(&output).replace(char::is_control, " ");
        Err(match Vec::from_iter(output.split_whitespace()).join(" ") {
            line if line.is_empty() => how,
            line => format!("{how}: {line}"),
        })
    }

    /// Succeeds if `GET` returns a status below 400.
    async fn get(&self, address: &str, path: &str) -> io::Result<()> {
        if !path.starts_with('/') || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(io::Error::other("the path is invalid"));
        }
        let mut stream = self.net.connect(address).await?;
        // Many programs accept only known host names, and the address of a container is none.
        let (_, port) = address.rsplit_once(':').unwrap_or_default();
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = [0; ANSWER_BYTES];
        stream.read_exact(&mut answer).await?;
        match status(&answer) {
            Some(100..400) => Ok(()),
            Some(status) => Err(io::Error::other(format!("status {status} for {path}"))),
            None => Err(io::Error::other("the response is not HTTP")),
        }
    }
}

/// Adds what is in `pipe` now to `output`, and keeps only the end.
fn read_end(pipe: &PipeReader, output: &mut Vec<u8>) {
    // An empty pipe is an error, after which `output` has all that was read.
    drop(pipe.take(READ_BYTES_MAX).read_to_end(output));
    output.drain(..output.len().saturating_sub(OUTPUT_BYTES_MAX));
}

/// The status code at the beginning of an HTTP response.
fn status(answer: &[u8]) -> Option<u16> {
    let text = std::str::from_utf8(answer).ok()?;
    let rest = text.strip_prefix("HTTP/1.")?;
    rest.get(2..5)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_http_status_is_parsed() {
        assert_eq!(status(b"HTTP/1.1 204"), Some(204));
        assert_eq!(status(b"HTTP/1.0 404"), Some(404));
        assert_eq!(status(b"SSH-2.0-Open"), None);
        assert_eq!(status(b"HTTP/1.1 2\xff4"), None);
    }
}
