//! The directory and the network of the manager that a drill starts. It has all keys and secrets
//! of a real cluster.
#![expect(clippy::disallowed_types, reason = "the program holds a lock file")]

use backup::fetched::FetchedBackup;
use base::config::Config;
use cli::Error;
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Env, Net, Stream};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tempfile::TempDir;

/// Nothing listens there. A restored manager admits peers without certificates until it has its
/// own, so any local user could call it with all permissions.
const PEER_ADDRESS: &str = "127.0.0.1:1";
/// In the directory of the fetched backup. It is empty until the drill has locked it.
const LOCK_FILE: &str = "seaworthy-drill.lock";

/// A directory in that of the fetched backup, whose place the operator chose.
pub(crate) struct CopyDir {
    dir: TempDir,
    _lock: File,
}

impl CopyDir {
    /// Also removes the copies of drills that were killed.
    pub(crate) fn create(backup: &FetchedBackup) -> Result<Self, Error> {
        let fetched = backup.snapshot.parent().expect("a file is in a directory");
        let home = Self::create_in(fetched);
        home.map_err(|error| Error::local(format!("cannot create a directory: {error}"), ""))
    }

    fn create_in(fetched: &Path) -> io::Result<Self> {
        // Before the lock: on NFS, a process does not see its own locks.
        if let Some(above) = fetched.parent() {
            remove_abandoned(above);
        }
        let mut lock = File::create(fetched.join(LOCK_FILE))?;
        lock.lock()?;
        lock.write_all(b"locked\n")?;
        let mut builder = tempfile::Builder::new();
        let dir = builder.prefix("seaworthy-drill-").tempdir_in(fetched)?;
        Ok(CopyDir { dir, _lock: lock })
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The configuration of the copy, for the network of [`isolated`].
    pub(crate) fn config(&self) -> Config {
        let mut config = Config::single_node(self.path());
        PEER_ADDRESS.clone_into(&mut config.listen.peer);
        config.listen.kafka = Some("127.0.0.1:0".to_owned());
        config
    }

    pub(crate) fn close(self) -> io::Result<()> {
        self.dir.close()
    }
}

/// Removes this user's directories in `above` that a drill has locked, and holds no longer.
fn remove_abandoned(above: &Path) {
    let user = rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(above).into_iter().flatten().flatten() {
        let (name, dir) = (entry.file_name(), entry.path());
        let is_own = |found: fs::Metadata| found.is_dir() && found.uid() == user;
        if name.to_string_lossy().starts_with("seaworthy-backup-")
            && entry.metadata().is_ok_and(is_own)
            && let Ok(lock) = File::options().write(true).open(dir.join(LOCK_FILE))
            && lock.metadata().is_ok_and(|found| found.len() > 0)
            && lock.try_lock().is_ok()
        {
            fs::remove_dir_all(dir).ok(); // The next drill tries again.
        }
    }
}

/// With a network that accepts clients but no peers, and opens no connections.
pub(crate) fn isolated(env: &Env) -> Env {
    Env {
        net: Net::new(Isolated(env.net.clone())),
        ..env.clone()
    }
}

struct Isolated(Net);

impl NetDriver for Isolated {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (net, address) = (self.0.clone(), address.to_owned());
        Box::pin(async move {
            if address == PEER_ADDRESS {
                Ok(Box::new(NoPeers) as Box<dyn Listener>)
            } else {
                net.listen(&address).await
            }
        })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let message = format!("the copy in a drill does not connect to {address}");
        Box::pin(async { Err(io::Error::new(io::ErrorKind::PermissionDenied, message)) })
    }
}

/// A listener without a socket.
struct NoPeers;

impl Listener for NoPeers {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(std::future::pending())
    }

    fn local_address(&self) -> String {
        PEER_ADDRESS.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// N-F21.
    #[tokio::test]
    async fn only_clients_can_call_the_copy_and_it_calls_nobody() {
        let (real, dir) = (rt::real::env("test").unwrap(), tempfile::tempdir().unwrap());
        let fetched = tempfile::tempdir_in(dir.path()).unwrap();
        let listen = CopyDir::create_in(fetched.path()).unwrap().config().listen;
        let net = isolated(&real).net;
        let listener = net.listen(&listen.http).await.unwrap();
        let address = listener.local_address();
        assert!(real.net.connect(&address).await.is_ok());
        assert!(net.connect(&address).await.is_err());
        assert!(net.connect_if(&address, |_| true).await.is_err());
        let peers = net.listen(&listen.peer).await.unwrap();
        assert!(real.net.connect(&peers.local_address()).await.is_err());
    }

    #[test]
    fn a_drill_removes_only_the_copies_of_drills_that_have_ended() {
        let above = tempfile::tempdir().unwrap();
        let dirs = ["running", "killed", "no-drill", "new"].map(|name| {
            let dir = above.path().join(format!("seaworthy-backup-{name}"));
            fs::create_dir(&dir).unwrap();
            dir
        });
        let _running = CopyDir::create_in(&dirs[0]).unwrap();
        fs::write(dirs[1].join(LOCK_FILE), "locked\n").unwrap();
        let _new = CopyDir::create_in(&dirs[3]).unwrap();
        assert_eq!(dirs.map(|dir| dir.exists()), [true, false, true, true]);
    }
}
