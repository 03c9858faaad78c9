//! Storage of backups in directories and in object stores with the S3 protocol: the production
//! implementation of [`rt::storage`], with the crate `object_store`. [`open_remote`]
//! opens the same places as the remote storage of topics.
//!
//! A separate crate, so that the simulator links no other HTTP client.

mod remote;
mod unfinished;

pub use remote::open_remote;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    ClientConfigKey, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig, WriteMultipart,
};
use rt::net::BoxFuture;
use rt::storage::{Content, Error, NestedObject, Object, Storage, StorageDriver};
use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

/// Scheme of object stores.
const S3: &str = "s3://";
/// Hosts that are accessed without TLS.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];
/// Parts of an object that are sent at the same time.
const PARTS_MAX: usize = 4;
/// Larger objects are sent in parts. A pack of a volume is smaller.
const SINGLE_PUT_BYTES_MAX: usize = 12 << 20;

/// Whether a storage is opened for reading or also for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The directory must exist. Writes are not prevented.
    Read,
    /// Creates the directory if it is missing.
    Write,
}

#[derive(Clone)]
struct Opened {
    store: Arc<dyn ObjectStore>,
    /// Prefix of all names; may be empty.
    prefix: String,
    /// The directory, if the storage is one.
    dir: Option<PathBuf>,
}

/// Opens the storage at `location`: a directory, or `s3://BUCKET/PREFIX`. The usual variables
/// (`AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION`, `AWS_ENDPOINT_URL`) configure S3.
pub fn open(
    location: &str,
    variables: &BTreeMap<String, String>,
    access: Access,
) -> Result<Storage, String> {
    open_with(location, variables, access, RetryConfig::default()).map(Storage::new)
}

fn open_with(
    location: &str,
    variables: &BTreeMap<String, String>,
    access: Access,
    retry: RetryConfig,
) -> Result<Opened, String> {
    match location.strip_prefix(S3) {
        Some(place) => open_s3(place, variables, retry),
        None if location.contains("://") => Err(format!(
            "unknown kind of storage {location}: use a directory or {S3}BUCKET/PREFIX"
        )),
        None => open_dir(PathBuf::from(location), access),
    }
}

fn open_dir(dir: PathBuf, access: Access) -> Result<Opened, String> {
    if access == Access::Write {
        // Backups contain all keys of the cluster.
        let mut create = std::fs::DirBuilder::new();
        let created = create.recursive(true).mode(0o700).create(&dir);
        created.map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    }
    let store = LocalFileSystem::new_with_prefix(&dir)
        .map_err(|error| format!("cannot open the directory {}: {error}", dir.display()))?;
    Ok(Opened {
        store: Arc::new(store.with_fsync(true)),
        prefix: String::new(),
        dir: Some(dir),
    })
}

fn open_s3(
    place: &str,
    variables: &BTreeMap<String, String>,
    retry: RetryConfig,
) -> Result<Opened, String> {
    tls::install_crypto_provider();
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    if bucket.is_empty() {
        return Err(format!("{S3}{place} has no bucket: use {S3}BUCKET/PREFIX"));
    }
    // A bulk delete reports a missing permission only in the text of a successful response.
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_disable_bulk_delete(true)
        .with_retry(retry);
    let mut is_loopback = false;
    let mut has_tls = true;
    for (name, value) in variables {
        let known = name.starts_with("AWS_").then(|| name.to_ascii_lowercase());
        let Some(Ok(key)) = known.map(|name| name.parse()) else {
            continue;
        };
        let is_plain = name.starts_with("AWS_ENDPOINT") && value.starts_with("http://");
        if is_plain && !is_on_loopback(value) && !variables.contains_key("AWS_ALLOW_HTTP") {
            return Err(format!(
                "{name} has no TLS, so the cluster's data would not be encrypted: use https://, \
                 or set AWS_ALLOW_HTTP=true on a network that you trust"
            ));
        }
        has_tls &= !is_plain;
        is_loopback |= is_plain && is_on_loopback(value);
        builder = builder.with_config(key, value);
    }
    if is_loopback {
        let key = AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp);
        builder = builder.with_config(key, "true");
    }
    let store =
        build_s3(builder, has_tls).map_err(|why| format!("cannot use {S3}{place}: {why}"))?;
    Ok(Opened {
        store: Arc::new(store),
        prefix: prefix.trim_matches('/').to_owned(),
        dir: None,
    })
}

/// The HTTP client insists on CA certificates, even for an endpoint without TLS, and its error does
/// not mention them.
fn build_s3(builder: AmazonS3Builder, has_tls: bool) -> Result<AmazonS3, String> {
    let has_ca_certificates = || reqwest::Client::builder().build().is_ok();
    match builder.clone().build() {
        Ok(store) => Ok(store),
        Err(error) if has_ca_certificates() => Err(error.to_string()),
        Err(_) if has_tls => {
            Err("this machine has no CA certificates: install ca-certificates".to_owned())
        }
        Err(_) => {
            let key = AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates);
            let store = builder.with_config(key, "true").build();
            store.map_err(|error| error.to_string())
        }
    }
}

fn is_on_loopback(url: &str) -> bool {
    let Some(rest) = url.strip_prefix("http://") else {
        return false;
    };
    let host = rest.split('/').next().unwrap_or_default();
    let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
    LOOPBACK.contains(&host)
}

impl Opened {
    fn path(&self, name: &str) -> Result<Path, Error> {
        let full = match self.prefix.as_str() {
            "" => name.to_owned(),
            prefix => format!("{prefix}/{name}"),
        };
        Path::parse(full).map_err(|error| Error::Failed(error.to_string()))
    }

    async fn put(self, name: String, mut content: Content) -> Result<(), Error> {
        let describe_error = |error: object_store::Error| failed(&name, &error);
        let path = self.path(&name)?;
        let unreadable = |error| Error::Failed(format!("cannot read {name}: {error}"));

        // One request instead of three, and a crash leaves no parts that S3 would charge for.
        let mut first = Vec::new();
        let mut first_bytes = 0;
        while self.dir.is_none() && first_bytes <= SINGLE_PUT_BYTES_MAX {
            let Some(part) = content.try_next().await.map_err(unreadable)? else {
                let put = self.store.put(&path, PutPayload::from_iter(first)).await;
                return put.map(drop).map_err(describe_error);
            };
            first_bytes += part.len();
            first.push(part);
        }
        let mut content = stream::iter(first).map(Ok).chain(content);

        let upload = self
            .store
            .put_multipart(&path)
            .await
            .map_err(describe_error)?;
        if let Some(dir) = &self.dir {
            unfinished::protect(dir, &name).map_err(|error| {
                let dir = dir.display();
                Error::Failed(format!("cannot check unfinished backups in {dir}: {error}"))
            })?;
        }
        let mut writer = WriteMultipart::new(upload);
        while let Some(part) = content.next().await {
            let part = match part {
                Ok(part) => part,
                Err(error) => {
                    writer.abort().await.map_err(describe_error)?;
                    return Err(unreadable(error));
                }
            };
            writer
                .wait_for_capacity(PARTS_MAX)
                .await
                .map_err(describe_error)?;
            writer.put(part);
        }
        writer.finish().await.map(drop).map_err(describe_error)
    }

    async fn list(self) -> Result<Vec<Object>, Error> {
        let prefix = match self.prefix.as_str() {
            "" => None,
            prefix => Some(Path::parse(prefix).map_err(|error| Error::Failed(error.to_string()))?),
        };
        let found = self.store.list_with_delimiter(prefix.as_ref()).await;
        let found = found.map_err(|error| failed("the list of backups", &error))?;
        let objects = found.objects.into_iter().filter_map(|object| {
            Some(Object {
                name: object.location.filename()?.to_owned(),
                bytes: object.size,
            })
        });
        Ok(objects.collect())
    }

    async fn list_under(self, dir: String) -> Result<Vec<NestedObject>, Error> {
        let prefix = self.path(&dir)?;
        let listing = self.store.list(Some(&prefix)).try_collect::<Vec<_>>();
        let found = listing.await.map_err(|error| failed(&dir, &error))?;

        let objects = found.into_iter().filter_map(|object| {
            let rest = object.location.as_ref().strip_prefix(prefix.as_ref())?;
            Some(NestedObject {
                name: format!("{dir}{rest}"),
                bytes: object.size,
                modified_ms: object.last_modified.timestamp_millis().try_into().ok()?,
            })
        });
        Ok(objects.collect())
    }
}

fn failed(name: &str, error: &object_store::Error) -> Error {
    match error {
        object_store::Error::NotFound { .. } => Error::NotFound(name.to_owned()),
        object_store::Error::PermissionDenied { .. } => {
            Error::Denied(format!("storage: {name}: {error}"))
        }
        error if is_denied_by_file_system(error) => {
            Error::Denied(format!("storage: {name}: {error}"))
        }
        error => Error::Failed(format!("storage: {name}: {error}")),
    }
}

fn is_denied_by_file_system(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut causes = causes.filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    causes.any(|cause| cause.kind() == std::io::ErrorKind::PermissionDenied)
}

impl StorageDriver for Opened {
    fn put(&self, name: &str, content: Content) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(self.clone().put(name.to_owned(), content))
    }

    fn read(&self, name: &str, range: Range<u64>) -> BoxFuture<'static, Result<Bytes, Error>> {
        let (opened, name) = (self.clone(), name.to_owned());
        Box::pin(async move {
            let path = opened.path(&name)?;
            let read = opened.store.get_range(&path, range).await;
            read.map_err(|error| failed(&name, &error))
        })
    }

    fn list(&self) -> BoxFuture<'static, Result<Vec<Object>, Error>> {
        Box::pin(self.clone().list())
    }

    fn list_under(&self, dir: &str) -> BoxFuture<'static, Result<Vec<NestedObject>, Error>> {
        Box::pin(self.clone().list_under(dir.to_owned()))
    }

    fn delete(&self, name: &str) -> BoxFuture<'static, Result<(), Error>> {
        let (opened, name) = (self.clone(), name.to_owned());
        Box::pin(async move {
            let path = opened.path(&name)?;
            match opened.store.delete(&path).await {
                // As in S3. Two commands may apply their retention at once.
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                deleted => deleted.map_err(|error| failed(&name, &error)),
            }
        })
    }
}

#[cfg(test)]
mod tests;
