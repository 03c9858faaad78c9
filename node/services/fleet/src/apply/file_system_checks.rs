//! `volume fsck`: a transfer that makes no copy, and repairs a replicated volume in place.
//!
//! The check attaches the volume with a generation of its own. So it fences all earlier writers,
//! and the first task after its end or cancellation fences a check that still runs.

use super::transfers::conflict;
use crate::Fleet;
use base::records::{CommandResult, EntryContext, Refused};
use base::types::TaskId;
use scheduler::model::{Transfer, Volume};
use worker_protocol::volume::CHECK_OUTPUT_BYTES_MAX;

impl Fleet {
    pub(super) fn check_volume(
        &mut self,
        name: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let volume = self.idle_volume(name)?.clone();
        if !volume.is_replicated {
            return conflict(format!(
                "volume {name} is local, so its files are in the file system of its machine: check \
                 that there"
            ));
        }
        let Some(to) = volume.worker.filter(|_| volume.copy.is_some()) else {
            return conflict(format!("volume {name} has no files yet"));
        };
        volume.check_is_complete().or_else(conflict)?;
        if let Some(stack) = volume.stack.as_ref().filter(|it| self.is_restoring(it)) {
            return conflict(format!("stack {stack} is being restored: wait for its end"));
        }
        self.check_room(&volume, 1, at)?;
        self.check_can_attach(&volume, to)?;

        self.fence_writers(&volume, at);
        let transfer = Transfer {
            size_bytes: volume.size_bytes,
            is_replicated: true,
            is_check: true,
            ..self.new_transfer(to)
        };
        self.begin_transfer(volume, transfer, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn finish_check(
        &mut self,
        copy: TaskId,
        output: &str,
        at: EntryContext,
    ) -> CommandResult {
        let output = &output[..output.floor_char_boundary(CHECK_OUTPUT_BYTES_MAX)];
        for (volume, transfer) in self.transferred(copy) {
            self.fence_writers(&volume, at);
            let message = format!("the file system of volume {} was checked", volume.name);
            self.emit("volume.checked", transfer.to, message, at);
            self.store_volume(Volume {
                transfer: None,
                last_check: Some(output.to_owned()),
                ..volume
            });
        }
        CommandResult::Nothing
    }
}
