//! Results by name, in a file, so that a later call continues after an earlier one.

use anyhow::Result;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};

/// A file with one JSON line for each result. The last line of a name counts.
pub(super) struct Results<T>(Mutex<(File, BTreeMap<String, T>)>);

impl<T: Clone + Serialize + DeserializeOwned> Results<T> {
    pub(super) fn open(path: &Path) -> Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        let text = std::fs::read_to_string(path)?;
        let lines = text.lines().map(serde_json::from_str::<(String, T)>);
        Ok(Results(Mutex::new((file, lines.flatten().collect()))))
    }

    pub(super) fn get(&self, name: &str) -> Option<T> {
        self.lock().1.get(name).cloned()
    }

    pub(super) fn set(&self, name: &str, result: T) -> Result<()> {
        let line = serde_json::to_string(&(name, &result))? + "\n";
        let (file, known) = &mut *self.lock();
        file.write_all(line.as_bytes())?;
        known.insert(name.to_owned(), result);
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, (File, BTreeMap<String, T>)> {
        self.0.lock().expect("nothing panics with the lock")
    }
}
