//! A helper: copies files of a container, or connects to one of its ports. For the reasons and the
//! options see [`worker::container::helper`].
#![expect(
    clippy::disallowed_types,
    reason = "a helper uses the operating system directly"
)]

use crate::copy::{self, Owner, Root};
use rustix::fs::{self, Mode, OFlags, ResolveFlags};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;
pub(crate) use worker::container::helper::RUN_HELPER;
use worker::container::helper::{Options, Request};

const BUFFER_BYTES: usize = 64 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The magic numbers of procfs, sysfs, cgroup, cgroup2, debugfs, tracefs and securityfs. With the
/// capabilities of this process, their files would tell more than the container may know.
const KERNEL_FILE_SYSTEMS: [i128; 7] = [
    0x9fa0,
    0x6265_6572,
    0x0027_e0eb,
    0x6367_7270,
    0x6462_6720,
    0x7472_6163,
    0x7363_6673,
];

/// The root directory of a container.
struct Container(OwnedFd);

impl Root for Container {
    fn open_dir(&self, path: &Path) -> rustix::io::Result<OwnedFd> {
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        fs::openat2(&self.0, path, copy::DIRECTORY, Mode::empty(), resolve)
    }

    fn has_files(&self, dir: BorrowedFd<'_>) -> io::Result<bool> {
        Ok(!KERNEL_FILE_SYSTEMS.contains(&fs::fstatfs(dir)?.f_type.into()))
    }
}

pub(crate) fn run(options: &str) -> io::Result<()> {
    let options: Options = serde_json::from_str(options)?;
    let process = open_process(&options)?;
    let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);

    let request = match options.request {
        Request::Connect(request) => {
            enter_network(&process)?;
            return relay(connect(request.port, options.address)?, input, output);
        }
        Request::Copy(request) => request,
    };
    let root = Container(fs::openat(
        &process,
        "root",
        copy::DIRECTORY,
        Mode::empty(),
    )?);
    if !request.upload {
        let output = BufWriter::with_capacity(BUFFER_BYTES, output);
        return copy::pack(&root, &request.path, output);
    }

    let owner = match options.owner {
        None => Owner::ThisProcess,
        Some(_) if request.keep_owners => Owner::AsInArchive,
        Some((uid, gid)) => Owner::User(uid, gid),
    };
    let input = BufReader::with_capacity(BUFFER_BYTES, input);
    copy::unpack(&root, &request.path, None, owner, input)
}

/// Opens the directory of the container's first process in `/proc`. The descriptor stays with that
/// process, even if its id is used again.
fn open_process(options: &Options) -> io::Result<OwnedFd> {
    let check = || {
        let path = format!("/proc/{}", options.pid);
        let process = fs::open(path, copy::DIRECTORY, Mode::empty()).ok()?;
        let status = fs::openat(&process, "status", OFlags::CLOEXEC, Mode::empty()).ok()?;
        let mut text = Vec::new();
        File::from(status).read_to_end(&mut text).ok()?;

        let text = String::from_utf8_lossy(&text);
        let parent = text.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        let variables = std::fs::read(format!("/proc/{}/environ", parent.trim())).ok()?;
        let mark = format!("SEAWORTHY_MARK={}", options.parent_mark);
        let mut variables = variables.split(|byte| *byte == 0);
        variables.any(|it| it == mark.as_bytes()).then_some(process)
    };
    check().ok_or_else(|| io::Error::other("the task has ended"))
}

fn enter_network(process: &OwnedFd) -> io::Result<()> {
    let namespace = fs::openat(process, "ns/net", OFlags::CLOEXEC, Mode::empty())?;
    if fs::fstat(&namespace)?.st_ino != fs::stat("/proc/self/ns/net")?.st_ino {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
    }
    Ok(())
}

/// A server may listen on only one of the container's addresses.
fn connect(port: u16, own: Option<Ipv4Addr>) -> io::Result<TcpStream> {
    let attempt =
        |ip: IpAddr| TcpStream::connect_timeout(&SocketAddr::new(ip, port), CONNECT_TIMEOUT);
    attempt(Ipv4Addr::LOCALHOST.into()).or_else(|error| {
        let mut others = own
            .map(IpAddr::from)
            .into_iter()
            .chain([Ipv6Addr::LOCALHOST.into()]);
        let connected = others.find_map(|ip| attempt(ip).ok());
        connected.ok_or_else(|| io::Error::other(format!("cannot connect to port {port}: {error}")))
    })
}

/// Copies in both directions, until the server closes the connection.
fn relay(server: TcpStream, input: File, output: File) -> io::Result<()> {
    server.set_nodelay(true)?;
    let sender = server.try_clone()?;
    std::thread::Builder::new().spawn(move || {
        // After an error, the other direction ends too.
        drop(pump(input, &sender));
        drop(sender.shutdown(Shutdown::Write));
    })?;
    pump(&server, output)
}

/// Not `io::copy`: its `splice` would lock a pipe while it waits, and so block the worker.
fn pump(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let length @ 1.. = from.read(&mut buffer)? {
        to.write_all(&buffer[..length])?;
    }
    Ok(())
}
