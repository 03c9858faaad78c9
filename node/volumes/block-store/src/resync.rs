//! One pass of a resync: lists the extents of which the source has a later version, and copies the
//! blocks that differ.
//!
//! The source goes on applying, so each extent arrives at a version of its own. All of them contain
//! the writes that the source had when it listed them. A pass may be abandoned at any point: the
//! next one, from any source, skips the extents that are recent enough, and so does the log.

use crate::extents::{EXTENT_BLOCKS, Page};
use crate::image::{UNKNOWN, bytes_of, sums_of};
use crate::peer::{ExtentData, List, Listed, Request, Response, malformed};
use crate::volume::Volume;
use crate::{Error, Machine};
use prost::Message;
use std::collections::VecDeque;

/// Extents in one request.
const REQUEST_LEN_MAX: usize = 16;

/// Of the current pass, by the data in the extents that it copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub done_bytes: u64,
    pub total_bytes: u64,
}

/// Call [`Pass::request`] and [`Pass::accept`] in turn. Drop it after an error.
pub struct Pass {
    must_verify: bool,
    /// The extent at which the list continues; none when it is complete.
    list_from: Option<u32>,
    /// The least that the source had while it listed. A restart sets it back.
    covered: u64,
    queue: VecDeque<Listed>,
    /// What this replica has of the first extents in `queue`.
    pages: VecDeque<Page>,
    progress: Progress,
}

impl Pass {
    /// After a crash or a failed pass, blocks may differ from their checksums although the source
    /// has the same checksums: it has changed them back since. `must_verify` finds those, by
    /// reading the extents before they are updated.
    pub fn new(must_verify: bool) -> Self {
        Pass {
            must_verify,
            list_from: Some(0),
            covered: u64::MAX,
            queue: VecDeque::new(),
            pages: VecDeque::new(),
            progress: Progress::default(),
        }
    }

    /// The next request to the source; none when the pass is complete and durable.
    pub fn request(&mut self, machine: &mut Machine) -> Result<Option<Request>, Error> {
        if let Some(from) = self.list_from {
            let since = machine.covered();
            return Ok(Some(Request {
                list: Some(List { since, from }),
                ..Request::default()
            }));
        }
        let volume = machine.volume()?;
        assert!(self.pages.len() <= self.queue.len());
        if self.queue.is_empty() {
            let table = &mut volume.extents.table;
            table.copied = table.copied.max(self.covered);
            // Even without a write in between: a forced promotion would reuse these indexes.
            table.exact_from = table.exact_from.max(table.copied);
            if machine.covered() > machine.status.covered.0 {
                machine.checkpoint()?;
            }
            return Ok(None);
        }
        let mut read_blocks = 0;
        while self.pages.len() < self.queue.len().min(REQUEST_LEN_MAX)
            && read_blocks < EXTENT_BLOCKS
        {
            let mut page = volume.page(self.queue[self.pages.len()].number)?;
            page.trim();
            if self.must_verify {
                let used = page.used();
                read_blocks += used.len();
                for corrupt in volume.image.read_verified(&used).corrupt {
                    page.set(corrupt.block, UNKNOWN);
                }
            }
            self.pages.push_back(page);
        }
        Ok(Some(Request {
            update: self.pages.iter().cloned().collect(),
            ..Request::default()
        }))
    }

    pub fn accept(&mut self, machine: &mut Machine, response: Response) -> Result<(), Error> {
        let result = match self.list_from {
            Some(from) if response.next.is_some_and(|next| next <= from) => Err(malformed()),
            Some(_) => self.accept_list(machine, response),
            None if response.extents.is_empty() => Err(malformed()),
            None => self.accept_extents(machine, response),
        };
        machine.status.resync = Some(self.progress);
        machine.publish();
        result
    }

    fn accept_list(&mut self, machine: &mut Machine, response: Response) -> Result<(), Error> {
        self.covered = self.covered.min(response.covered);
        self.list_from = response.next;
        let extents = &mut machine.volume()?.extents;
        for listed in response.listed {
            if listed.version > extents.version(listed.number) {
                self.progress.total_bytes += bytes_of(listed.used_blocks.into());
                self.queue.push_back(listed);
            }
        }
        if self.list_from.is_none()
            && let Some(newest) = self.queue.iter().map(|listed| listed.version).max()
        {
            // Durable before any block changes, so that a crash leaves no image that seems exact.
            extents.table.exact_from = extents.table.exact_from.max(newest);
            machine.checkpoint()?;
        }
        Ok(())
    }

    fn accept_extents(&mut self, machine: &mut Machine, response: Response) -> Result<(), Error> {
        for data in response.extents {
            data.validate()?;
            let asked = self.queue.pop_front().zip(self.pages.pop_front());
            let asked = asked.filter(|(listed, _)| listed.number == data.page.number);
            let (listed, sent) = asked.ok_or_else(malformed)?;
            if data.page.version < listed.version {
                return Err(Error::Retry("the source has restarted".to_owned()));
            }
            machine.unsaved_bytes += data.encoded_len();
            update(machine.volume()?, sent, data)?;
            self.progress.done_bytes += bytes_of(listed.used_blocks.into());
        }
        if machine.is_checkpoint_overdue() {
            machine.checkpoint()?;
        }
        Ok(())
    }
}

impl Machine {
    /// No further pass follows for now.
    pub fn end_resync(&mut self) {
        self.status.resync = None;
        self.publish();
    }
}

/// Replaces an extent by a later version. `data` has the blocks that differ from `present`.
fn update(volume: &mut Volume, mut present: Page, data: ExtentData) -> Result<(), Error> {
    let ExtentData { mut page, blocks } = data;
    assert_eq!(present.number, page.number);
    let old = volume.page(page.number)?;
    if old.version >= page.version {
        return Ok(());
    }
    if old.version != present.version {
        let reason = "the log has changed an extent while it was copied";
        return Err(Error::Retry(reason.to_owned()));
    }
    for received in blocks.iter().flat_map(sums_of) {
        if received.sum != page.sum(received.block) {
            return Err(malformed());
        }
        present.set(received.block, received.sum);
    }
    page.complete_from(&old);
    volume.extents.make_room()?;
    volume
        .snapshots
        .abort("the replica has fallen behind: try again");
    // This needs no sync of its own: until the next checkpoint the blocks fail their checksums.
    let table = &mut volume.extents.table;
    table.exact_from = table.exact_from.max(page.version);
    (volume.clear_unused(old.used(), &page)).map_err(Error::retry("write to the image"))?;
    for change in &blocks {
        let written = volume.image.write(change.first_block, &change.data);
        written.map_err(Error::retry("write to the image"))?;
    }
    // What is corrupt at the source must not stop the resync. A repair asks the other replicas.
    let mut missing = page.used();
    missing.retain(|new| new.sum == UNKNOWN || new.sum != present.sum(new.block));
    volume.extents.report_corrupt(page.number, missing.len());
    volume.extents.put(page);
    Ok(())
}
