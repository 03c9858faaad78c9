//! A shim: runs a container runtime, and copies the container's output until that ends. For the
//! reasons and the options see [`worker::container::shim`].
#![expect(
    clippy::disallowed_types,
    reason = "a shim uses the operating system directly"
)]

use rustix::fs::{Mode, fchmod};
use rustix::io::{Errno, ioctl_fionbio};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Pid, WaitOptions, WaitStatus, getpid, set_child_subreaper, wait, waitpid};
use rustix::termios::{Winsize, tcsetwinsize};
use std::fs::{self, File};
use std::io::{self, IoSliceMut, PipeWriter, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, UNIX_EPOCH};
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{SignalKind, signal};
pub(crate) use worker::container::shim::RUN_SHIM;
use worker::container::shim::{CONSOLE_SOCKET, Options, PID_FILE};
use worker::files::log_writer::LogWriter;
use worker::files::logs::LogStream;

const READ_BYTES: usize = 64 << 10;
/// Reads after the end: enough for the largest pipe. An orphan might write for ever.
const LAST_READS_MAX: usize = 64;
/// Pause before the next write to a terminal whose input is full.
const INPUT_PAUSE: Duration = Duration::from_millis(10);
/// Ctrl-U and Ctrl-D.
const ERASE_LINE: u8 = 0x15;
const END_OF_FILE: u8 = 0x04;
/// Each Ctrl-D ends one shell.
const NESTED_SHELLS_MAX: usize = 8;

/// `arguments` are those after [`RUN_SHIM`]. Returns the exit code of the container.
pub(crate) fn run(arguments: &[String]) -> io::Result<u8> {
    let [options, program, rest @ ..] = arguments else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let mut command = Command::new(program);
    command.args(rest);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let options: Options = serde_json::from_str(options)?;
    let code = runtime.block_on(supervise(command, &options));
    if let Some(file) = &options.exit_file {
        rt::real::finish_task(file, *code.as_ref().unwrap_or(&1));
    }
    code
}

async fn supervise(mut command: Command, options: &Options) -> io::Result<u8> {
    // The runtime is in the same process group, and gets the signal too. Output may follow.
    let _survives = signal(SignalKind::terminate())?;
    // The kernel sends this if the worker dies while it has suspended the task with SIGSTOP.
    let _outlives_worker = signal(SignalKind::hangup())?;
    let (mut out, stdout) = Stream::new(LogStream::Stdout, options)?;
    let (mut err, stderr) = Stream::new(LogStream::Stderr, options)?;
    command.stdout(stdout).stderr(stderr);
    if options.stdin_open {
        command.stdin(Stdio::piped());
    }
    let mut console = None;
    if let Some(dir) = &options.terminal_dir {
        std::env::set_current_dir(dir)?;
        drop(fs::remove_file(CONSOLE_SOCKET)); // Of an earlier attempt.
        console = Some(UnixListener::bind(CONSOLE_SOCKET)?);
    }
    let pid_file = console
        .as_ref()
        .map(|_| PID_FILE.into())
        .or(options.pid_file.clone());
    if pid_file.is_some() {
        // The runtime exits after the start, and the container becomes a child of this process.
        set_child_subreaper(Some(getpid()))?;
    }
    let runtime = command.spawn()?;
    let of_runtime = || {
        let ended = waitpid(Some(Pid::from_child(&runtime)), WaitOptions::NOHANG)?;
        Ok(ended.map(|(_, status)| status))
    };
    let code = copy_until_exit(of_runtime, &mut out, &mut err).await?;
    let Some(pid_file) = pid_file.filter(|_| code == 0) else {
        return Ok(code);
    };
    if let Some(console) = console {
        let terminal = receive_terminal(&console)?;
        let input = File::from(terminal.try_clone()?);
        out.source = receiver(terminal)?;
        if let Some(pipe) = options.resize_pipe.clone() {
            let terminal = input.try_clone()?;
            std::thread::Builder::new().spawn(move || follow_sizes(&pipe, &terminal))?;
        }
        let is_attached = options.is_attached;
        std::thread::Builder::new().spawn(move || copy_input(input, is_attached))?;
    }
    let pid = fs::read_to_string(pid_file)?
        .trim()
        .parse()
        .ok()
        .and_then(Pid::from_raw)
        .ok_or(io::ErrorKind::InvalidData)?;
    copy_until_exit(|| reap_until(pid), &mut out, &mut err).await
}

/// The status of `container`, if it has ended. It need not be a child yet: its parent is a second
/// process of crun, which may end a moment after the first.
fn reap_until(container: Pid) -> io::Result<Option<WaitStatus>> {
    while let Some((pid, status)) = wait(WaitOptions::NOHANG)? {
        if pid == container {
            return Ok(Some(status));
        }
    }
    Ok(None)
}

/// Returns the exit code, once `status` has one; 128 + N for signal N.
async fn copy_until_exit(
    status: impl Fn() -> io::Result<Option<WaitStatus>>,
    out: &mut Stream,
    err: &mut Stream,
) -> io::Result<u8> {
    let (mut ended, mut buffer) = (signal(SignalKind::child())?, vec![0; READ_BYTES]);
    let status = loop {
        if let Some(status) = status()? {
            break status;
        }
        tokio::select! {
            biased; // Any order: both streams get their turn below.
            _ = ended.recv() => {}
            ready = out.source.readable(), if out.is_open => ready?,
            ready = err.source.readable(), if err.is_open => ready?,
        }
        out.copy(&mut buffer);
        err.copy(&mut buffer);
        // While one stream is always ready, nothing else would look at the other one.
        tokio::task::yield_now().await;
    };
    out.copy_rest(&mut buffer);
    err.copy_rest(&mut buffer);
    let signalled = || 128 + status.terminating_signal().unwrap_or_default();
    Ok(u8::try_from(status.exit_status().unwrap_or_else(signalled)).unwrap_or(u8::MAX))
}

/// One output stream of the container.
struct Stream {
    source: Receiver,
    is_open: bool,
    /// The shim's own stream, until a write to it fails. It comes before the log.
    own: Option<File>,
    log: Option<LogWriter>,
}

impl Stream {
    fn new(name: LogStream, options: &Options) -> io::Result<(Self, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        // Each user of the container may open `/dev/stdout`.
        fchmod(&writer, Mode::from_raw_mode(0o666))?;

        let logs = options.logs.as_ref();
        let log = logs.map(|(dir, limits)| LogWriter::new(dir.join(name.file_name()), *limits));
        let own = match name {
            _ if log.is_some() && !options.is_attached => None,
            LogStream::Stdout => Some(io::stdout().as_fd().try_clone_to_owned()?),
            LogStream::Stderr => Some(io::stderr().as_fd().try_clone_to_owned()?),
        };
        let stream = Stream {
            source: receiver(reader.into())?,
            is_open: true,
            own: own.map(File::from),
            log,
        };
        Ok((stream, writer))
    }

    fn copy(&mut self, buffer: &mut [u8]) {
        match self.source.try_read(buffer) {
            Ok(length @ 1..) => self.write(&buffer[..length]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            // A terminal ends with an error.
            Ok(0) | Err(_) => self.is_open = false,
        }
    }

    /// Asks the kernel itself: the event for the last bytes may not have arrived yet.
    fn copy_rest(&mut self, buffer: &mut [u8]) {
        for _ in 0..LAST_READS_MAX {
            match rustix::io::read(&self.source, &mut *buffer) {
                Ok(length @ 1..) => self.write(&buffer[..length]),
                Err(Errno::INTR) => {}
                Ok(0) | Err(_) => return,
            }
        }
    }

    /// With a full disk the output is lost, but the container goes on.
    fn write(&mut self, bytes: &[u8]) {
        self.own.take_if(|file| file.write_all(bytes).is_err());
        if let Some(log) = self.log.as_mut().filter(|_| self.own.is_none()) {
            let wall_us = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
            drop(log.write(bytes, wall_us));
        }
    }
}

fn receiver(source: OwnedFd) -> io::Result<Receiver> {
    ioctl_fionbio(&source, true)?;
    Receiver::from_owned_fd_unchecked(source)
}

/// Takes the terminal that the runtime has sent before its end.
fn receive_terminal(console: &UnixListener) -> io::Result<OwnedFd> {
    console.set_nonblocking(true)?;
    let (socket, _) = console.accept()?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut [0])],
        &mut control,
        RecvFlags::empty(),
    )?;
    let terminal = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    terminal.ok_or_else(|| io::Error::other("the container runtime did not send a terminal"))
}

fn follow_sizes(pipe: &Path, terminal: &File) -> io::Result<()> {
    let mut pipe = File::open(pipe)?;
    let mut record = [0; 4];
    loop {
        pipe.read_exact(&mut record)?;
        let size = Winsize {
            ws_row: u16::from_be_bytes([record[0], record[1]]),
            ws_col: u16::from_be_bytes([record[2], record[3]]),
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(terminal, size)?;
    }
}

fn copy_input(mut terminal: File, is_attached: bool) -> io::Result<()> {
    let mut buffer = [0; 4096];
    while let length @ 1.. = io::stdin().read(&mut buffer)? {
        write_input(&mut terminal, &buffer[..length])?;
    }

    // The client of a run has left. A shell must end, but a migration must go on. A half-typed
    // line is erased first, because it would be executed.
    if is_attached {
        write_input(&mut terminal, &[ERASE_LINE])?;
        for _ in 0..NESTED_SHELLS_MAX {
            write_input(&mut terminal, &[END_OF_FILE])?;
            std::thread::sleep(Duration::from_secs(1));
        }
    }
    Ok(())
}

fn write_input(terminal: &mut File, mut rest: &[u8]) -> io::Result<()> {
    while !rest.is_empty() {
        match terminal.write(rest) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                std::thread::sleep(INPUT_PAUSE)
            }
            written => rest = &rest[written?..],
        }
    }
    Ok(())
}
