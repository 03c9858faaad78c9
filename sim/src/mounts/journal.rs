//! The journal of a storage process, which feeds the trace and the Raft checker.

use crate::trace::{Level, Recorder, describe};
use base::sync::lock;
use base::types::NodeId;
use host::datadir::IdentityFile;
use rt::Event;
use rt::journal::JournalSink;
use std::sync::Mutex;

pub(crate) struct Journal {
    recorder: Recorder,
    host: String,
    /// The directory of the process on the disk of `host`.
    dir: &'static str,
    /// Read at the first event of a group, when the process has chosen it.
    node: Mutex<Option<NodeId>>,
}

impl Journal {
    pub(crate) fn new(recorder: &Recorder, host: &str, dir: &'static str) -> Self {
        Journal {
            recorder: recorder.clone(),
            host: host.to_owned(),
            dir,
            node: Mutex::default(),
        }
    }

    /// None if a fault has just taken the file.
    fn node(&self) -> Option<NodeId> {
        let mut node = lock(&self.node);
        if node.is_none() {
            let path = format!("{}/identity.json", self.dir);
            let bytes = simdisk::disk(&self.host).read_file(&path)?;
            let file: IdentityFile = serde_json::from_slice(&bytes).ok()?;
            self.recorder.sometimes("a volume's Raft group was checked");
            *node = Some(NodeId(file.incarnation.0));
        }
        *node
    }
}

impl JournalSink for Journal {
    fn record(&self, event: &Event) {
        use Event::{Applied, Committed, Persisted, Proposed};
        if let Some(node) = event.group().and_then(|_| self.node()) {
            self.recorder.check_volume(node, event);
        }
        match event {
            Applied { .. } | Committed { .. } | Persisted { .. } | Proposed { .. } => return,
            Event::SnapshotInstalled { .. } => {
                self.recorder.sometimes("a volume's replica was rebuilt");
            }
            _ => {}
        }
        let group = event.group().map(|group| format!("{group}: "));
        let text = format!("storage: {}{}", group.unwrap_or_default(), describe(event));
        self.recorder.log(&self.host, Level::Detail, text);
    }
}
