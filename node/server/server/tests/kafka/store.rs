//! Remote storage in memory, which a test can break.

use bytes::Bytes;
use rt::objects::{Error, ObjectStore, Pending};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Mode {
    #[default]
    Healthy,
    Unreachable,
    /// Never answers.
    Silent,
    /// Answers after 400 ms.
    Slow,
    /// Changes a bit of each upload.
    Corrupting,
}

#[derive(Default)]
pub(crate) struct Content {
    pub(crate) objects: BTreeMap<String, Vec<u8>>,
    pub(crate) mode: Mode,
}

#[derive(Default)]
pub(crate) struct MemoryStore(Mutex<Content>);

impl MemoryStore {
    pub(crate) fn edit(&self) -> MutexGuard<'_, Content> {
        self.0.lock().unwrap()
    }

    /// The names of all segments, sorted.
    pub(crate) fn segments(&self) -> Vec<String> {
        let names = self.edit().objects.keys().cloned().collect::<Vec<_>>();
        let segments = names.into_iter().filter(|name| name.ends_with(".segment"));
        segments.collect()
    }

    fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Content) -> Result<T, Error>,
    ) -> Pending<T> {
        let mut content = self.edit();
        let result = match content.mode {
            Mode::Silent => return Box::pin(std::future::pending()),
            Mode::Slow => {
                let result = call(&mut content);
                return Box::pin(async {
                    tokio::time::sleep(Duration::from_millis(400)).await;
                    result
                });
            }
            Mode::Unreachable => Err(Error::Failed("connection refused".to_owned())),
            Mode::Healthy | Mode::Corrupting => call(&mut content),
        };
        Box::pin(std::future::ready(result))
    }
}

impl ObjectStore for MemoryStore {
    fn put(&self, name: &str, bytes: Bytes) -> Pending<()> {
        self.call(|content| {
            let mut bytes = bytes.to_vec();
            if let Some(byte) = bytes.get_mut(100) {
                *byte ^= u8::from(content.mode == Mode::Corrupting);
            }
            content.objects.insert(name.to_owned(), bytes);
            Ok(())
        })
    }

    fn read(&self, name: &str, range: Range<u64>) -> Pending<Bytes> {
        self.call(|content| {
            let bytes = content.objects.get(name).ok_or(Error::NotFound)?;
            Ok(bytes[range.start as usize..range.end as usize]
                .to_vec()
                .into())
        })
    }

    fn list(&self, dir: &str) -> Pending<Vec<String>> {
        self.call(|content| {
            let (names, dir) = (content.objects.keys(), format!("{dir}/"));
            let names = names.filter_map(|name| name.strip_prefix(&dir)?.split('/').next());
            let names: BTreeSet<String> = names.map(str::to_owned).collect();
            Ok(names.into_iter().collect())
        })
    }

    fn delete(&self, name: &str) -> Pending<()> {
        self.call(|content| {
            content.objects.remove(name);
            Ok(())
        })
    }
}
