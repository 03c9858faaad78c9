//! Gets an image into the cache without a task, for a standby site.

use super::files::{disk_error, make_private};
use super::image::Source;
use super::mounts::check_no_link;
use super::on_io_thread;
use super::store::Store;
use crate::task::types::ExecutorError;
use secrets::Plaintext;

#[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
pub(super) async fn pull(
    mut store: Store,
    image: String,
    credentials: Option<(String, Plaintext)>,
) -> Result<(), ExecutorError> {
    if let Some((name, value)) = credentials {
        store.use_credentials(name, &value)?;
    }
    let source = Source::parse(&image)?;
    if let Source::RootFs(path) | Source::Layout(path, _) = &source {
        let (action, path) = (format!("read {image}"), path.clone());
        let check = move || {
            check_no_link(&action, &path)?;
            std::fs::metadata(&path).map_err(|error| disk_error("read", &path, &error))
        };
        on_io_thread(&store.io_thread, check).await?;
    }
    if matches!(source, Source::RootFs(_)) {
        return Ok(());
    }
    let dir = store.dir.clone();
    on_io_thread(&store.io_thread, move || make_private(&dir)).await?;
    store.unpacked(&image, &source).await.map(drop)
}
