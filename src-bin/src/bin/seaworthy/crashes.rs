//! Remembers the crashes of a node across its restarts, for its health.
//!
//! A running node keeps a note in the lock file of its data directory, and erases it when it is
//! asked to stop. So a note that is found at the start means that the previous process crashed. The
//! note lists when earlier crashes were found. Errors are ignored: nothing else depends on it.
#![expect(
    clippy::disallowed_types,
    reason = "a few bytes at the start and the end of the process, without a sync"
)]

use api_types::crash_loop::CRASH_LOOP_THRESHOLD;
use rt::Clock;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The note is overwritten in place, which also works on a full disk.
const NOTE_BYTES: usize = 80;
/// Pause between two checks whether a new node has created its lock file.
const CREATION_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Crashes {
    /// `None` if another process has the directory.
    lock_file: Option<PathBuf>,
    /// See [`rt::process::ResourceUsage::crashes_ms`].
    pub(crate) times_ms: Vec<u64>,
}

impl Crashes {
    /// Call this before the node locks its directory.
    pub(crate) fn read(data_dir: &Path, now_ms: u64) -> Self {
        let path = data_dir.join("lock");
        let file = File::open(&path).ok();
        let is_free = file.as_ref().is_none_or(|file| file.try_lock().is_ok());
        let note = file.and_then(|file| serde_json::from_reader::<_, Vec<u64>>(file).ok());
        let mut times_ms = note.map_or(Vec::new(), |earlier| [earlier, vec![now_ms]].concat());
        times_ms.drain(..times_ms.len().saturating_sub(CRASH_LOOP_THRESHOLD));
        Crashes {
            lock_file: is_free.then_some(path),
            times_ms,
        }
    }

    /// From now on, an exit counts as a crash. Returns false if the note could not be written.
    pub(crate) fn arm(&self) -> bool {
        self.write(&serde_json::json!(self.times_ms).to_string())
    }

    /// For a manager, which creates its directory in the background. Never completes.
    pub(crate) async fn arm_when_created(&self, clock: &Clock) {
        while !self.arm() {
            clock.sleep(CREATION_PAUSE).await;
        }
        std::future::pending().await
    }

    /// The node stops on purpose, which also ends a crash loop.
    pub(crate) fn clear(&self) {
        self.write("");
    }

    fn write(&self, note: &str) -> bool {
        self.lock_file.as_ref().is_none_or(|path| {
            let (file, note) = (
                File::options().write(true).open(path),
                format!("{note:NOTE_BYTES$}"),
            );
            file.and_then(|file| file.write_all_at(note.as_bytes(), 0))
                .is_ok()
        })
    }
}
