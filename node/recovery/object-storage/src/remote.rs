//! The remote storage of topics. It has its own thread: signing and encrypting a segment takes
//! longer than a manager may pause.
#![expect(
    clippy::disallowed_methods,
    reason = "has its own runtime; the simulator does not link this crate"
)]

use crate::{Access, Opened};
use bytes::Bytes;
use object_store::path::Path;
use object_store::{ObjectStoreExt, RetryConfig};
use rt::objects::{Error, ObjectStore, Objects, Pending};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;

/// Uploads, and other calls, that run at the same time. A call counts until it has ended, also if
/// nobody waits for it: a file system that hangs must not fill the memory.
const UPLOADS_MAX: usize = 1;
const CALLS_MAX: usize = 16;

#[derive(Clone)]
enum Location {
    Bucket(Opened),
    /// Opened for each call: a manager must start while the file system fails or hangs.
    Dir(PathBuf),
}

impl Location {
    /// The store, and the path of `name` in it.
    async fn open(self, name: String) -> Result<(Arc<dyn object_store::ObjectStore>, Path), Error> {
        let opened = match self {
            Location::Bucket(opened) => opened,
            Location::Dir(dir) => {
                blocking(|| crate::open_dir(dir, Access::Write).map_err(io::Error::other)).await?
            }
        };
        let path = opened.path(&name).map_err(failed)?;
        Ok((opened.store, path))
    }
}

struct Remote {
    location: Location,
    /// None only while it is dropped.
    runtime: Option<Runtime>,
    handle: Handle,
    uploads: Arc<Semaphore>,
    calls: Arc<Semaphore>,
}

/// Opens the storage at `location`, as [`crate::open`] does. Sends no request, and touches no file.
pub fn open_remote(
    location: &str,
    variables: &BTreeMap<String, String>,
) -> Result<Objects, String> {
    // The broker tries again later, and reports the error meanwhile.
    let retry = RetryConfig {
        max_retries: 2,
        retry_timeout: Duration::from_secs(10),
        ..RetryConfig::default()
    };
    let location = if location.contains("://") {
        Location::Bucket(crate::open_with(location, variables, Access::Write, retry)?)
    } else {
        Location::Dir(location.into())
    };
    let mut builder = Builder::new_multi_thread();
    let builder = builder.worker_threads(1).thread_name("remote-storage");
    let runtime = builder.enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot start a thread: {error}"))?;
    Ok(Arc::new(Remote {
        location,
        handle: runtime.handle().clone(),
        runtime: Some(runtime),
        uploads: Arc::new(Semaphore::new(UPLOADS_MAX)),
        calls: Arc::new(Semaphore::new(CALLS_MAX)),
    }))
}

impl Remote {
    fn run<T: Send + 'static>(
        &self,
        slots: &Arc<Semaphore>,
        call: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Pending<T> {
        let (slots, handle) = (Arc::clone(slots), self.handle.clone());
        Box::pin(async move {
            let slot = slots.acquire_owned().await.map_err(failed)?;
            let running = handle.spawn(async move {
                let _slot = slot;
                call.await
            });
            running.await.map_err(failed)?
        })
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl ObjectStore for Remote {
    /// One request, so that S3 keeps no parts of an interrupted upload.
    fn put(&self, name: &str, content: Bytes) -> Pending<()> {
        let opening = self.location.clone().open(name.to_owned());
        self.run(&self.uploads, async move {
            let (store, path) = opening.await?;
            let put = store.put(&path, content.into()).await;
            put.map(drop).map_err(failed)
        })
    }

    fn read(&self, name: &str, range: Range<u64>) -> Pending<Bytes> {
        let opening = self.location.clone().open(name.to_owned());
        self.run(&self.calls, async move {
            let (store, path) = opening.await?;
            match store.get_range(&path, range).await {
                Err(object_store::Error::NotFound { .. }) => Err(Error::NotFound),
                read => read.map_err(failed),
            }
        })
    }

    fn list(&self, dir: &str) -> Pending<Vec<String>> {
        // `object_store` hides the files of interrupted uploads.
        if let Location::Dir(root) = &self.location {
            let dir = root.join(dir);
            return self.run(&self.calls, blocking(move || list_files(dir)));
        }
        let opening = self.location.clone().open(dir.to_owned());
        self.run(&self.calls, async move {
            let (store, path) = opening.await?;
            let found = store.list_with_delimiter(Some(&path)).await;
            let found = found.map_err(failed)?;
            let objects = found.objects.into_iter().map(|object| object.location);
            let paths = objects.chain(found.common_prefixes);
            let names = paths.filter_map(|path| path.filename().map(str::to_owned));
            Ok(names.collect())
        })
    }

    fn delete(&self, name: &str) -> Pending<()> {
        if let Location::Dir(root) = &self.location {
            let file = root.join(name);
            return self.run(&self.calls, blocking(move || delete_file(file)));
        }
        let opening = self.location.clone().open(name.to_owned());
        self.run(&self.calls, async move {
            let (store, path) = opening.await?;
            match store.delete(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                deleted => deleted.map_err(failed),
            }
        })
    }
}

async fn blocking<T: Send + 'static>(
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let done = tokio::task::spawn_blocking(job).await;
    done.map_err(failed)?.map_err(failed)
}

fn list_files(dir: PathBuf) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut names = Vec::new();
    for entry in entries {
        names.extend(entry?.file_name().into_string());
    }
    Ok(names)
}

fn delete_file(file: PathBuf) -> io::Result<()> {
    match fs::remove_file(&file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // As in S3, a directory ends with its last object. This fails while it has others.
    drop(file.parent().map(fs::remove_dir));
    Ok(())
}

fn failed(error: impl ToString) -> Error {
    Error::Failed(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_that_fails_at_the_start_is_used_when_it_works() {
        let dir = tempfile::tempdir().unwrap();
        let mount = dir.path().join("mount");
        fs::write(&mount, "").unwrap();
        let store = open_remote(mount.join("a").to_str().unwrap(), &BTreeMap::new()).unwrap();
        assert!(store.put("x", Bytes::new()).await.is_err());
        fs::remove_file(&mount).unwrap();
        store.put("x", Bytes::new()).await.unwrap();
    }

    #[tokio::test]
    async fn a_directory_shows_and_deletes_interrupted_uploads() {
        let dir = tempfile::tempdir().unwrap();
        let store = open_remote(dir.path().to_str().unwrap(), &BTreeMap::new()).unwrap();
        assert_eq!(store.list("c").await, Ok(vec![]));
        store.put("c/7/a", "12345".into()).await.unwrap();
        assert_eq!(store.read("c/7/a", 3..9).await, Ok("45".into()));
        fs::write(dir.path().join("c/7/b#1"), "1").unwrap();
        assert_eq!(store.list("c").await, Ok(vec!["7".to_owned()]));
        let names = store.list("c/7").await.unwrap();
        assert_eq!(names.len(), 2);
        for name in names.iter().chain(&names) {
            store.delete(&format!("c/7/{name}")).await.unwrap();
        }
        assert_eq!(store.read("c/7/a", 0..1).await, Err(Error::NotFound));
        assert_eq!(store.list("c").await, Ok(vec![]));
    }
}
