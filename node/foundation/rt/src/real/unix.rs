//! Unix sockets between processes of one user.

use crate::Net;
use crate::net::{BoxFuture, Listener, NetDriver, Stream};
use rustix::net::sockopt::set_socket_send_buffer_size_force;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tokio_os::net::{UnixListener, UnixStream};

/// Holds a batch of writes to a volume, so that the two processes need not take turns within it.
const SEND_BUFFER_BYTES: usize = 1 << 20;

/// A network whose addresses are absolute paths. Both ends refuse a peer of another user.
/// Containers cannot reach it either, even on the host's network: they do not see the file.
///
/// Listening replaces an existing socket, so the caller must have locked its directory.
pub fn unix_net() -> Net {
    Net::new(UnixSockets)
}

struct UnixSockets;

impl NetDriver for UnixSockets {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let address = address.to_owned();
        Box::pin(async move {
            let inner = bind(&address).map_err(|error| {
                io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"))
            })?;
            Ok(Box::new(UnixServer { inner, address }) as Box<dyn Listener>)
        })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let address = address.to_owned();
        Box::pin(async move {
            let (_dir, path) = short_path(&address)?;
            of_same_user(UnixStream::connect(path).await?)
        })
    }
}

struct UnixServer {
    inner: UnixListener,
    address: String,
}

impl Listener for UnixServer {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async move {
            let (stream, _) = self.inner.accept().await?;
            Ok((of_same_user(stream)?, self.address.clone()))
        })
    }

    fn local_address(&self) -> String {
        self.address.clone()
    }
}

fn bind(address: &str) -> io::Result<UnixListener> {
    let (_dir, path) = short_path(address)?;
    // If an old socket remains, binding reports that.
    fs::remove_file(&path).ok();
    let listener = UnixListener::bind(&path)?;
    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// A socket's path has at most 107 bytes. This one is valid while the directory is open.
fn short_path(address: &str) -> io::Result<(File, PathBuf)> {
    let path = Path::new(address);
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(ErrorKind::InvalidInput.into());
    };
    let dir = File::open(dir)?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name);
    Ok((dir, short))
}

fn of_same_user(stream: UnixStream) -> io::Result<Stream> {
    let uid = stream.peer_cred()?.uid();
    if uid != rustix::process::geteuid().as_raw() {
        let message = format!("the peer belongs to another user ({uid})");
        return Err(io::Error::new(ErrorKind::PermissionDenied, message));
    }

    // It needs CAP_NET_ADMIN. With the default size, large messages are only slower.
    set_socket_send_buffer_size_force(&stream, SEND_BUFFER_BYTES).ok();
    Ok(Box::new(stream))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_at_a_long_path_is_private_and_replaces_a_stale_one() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("d".repeat(200));
        fs::create_dir(&dir).unwrap();
        let address = format!("{}/socket", dir.display());
        let net = unix_net();
        drop(net.listen(&address).await.unwrap());
        let mut listener = net.listen(&address).await.unwrap();
        let _client = net.connect(&address).await.unwrap();
        assert!(listener.accept().await.is_ok());
        let mode = fs::metadata(&address).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
