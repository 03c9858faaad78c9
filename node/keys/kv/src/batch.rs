//! The keys while entries are applied, and what bounds the work of one command.

use crate::command::Refused;
use crate::index::ReadBudget;
use crate::record::Meta;
use crate::{CHANGED_KEY_BYTES_MAX, CHANGES_MAX, RESULT_BYTES_MAX};
use base::error::Refusal;
use base::view::{Error, Overlay};

/// Budget for all reads of one entry; the same on every replica. No other entry is applied while it
/// runs. A transaction that only reads needs no entry, and has no budget.
pub const TXN_READ_BUDGET: ReadBudget = ReadBudget {
    records: 1_000_000,
    bytes: 64 << 20,
};

/// Why a command ends early.
pub enum Abort {
    /// The command is rejected. Boxed, because most commands are not.
    Refused(Box<Refused>),
    /// The store failed.
    Error(Error),
}

impl From<Error> for Abort {
    fn from(error: Error) -> Self {
        Abort::Error(error)
    }
}

/// Rejects a command with a reason and a message.
pub fn refuse(why: Refusal, message: impl Into<String>) -> Abort {
    Abort::Refused(Box::new(Refused {
        reason: why.into(),
        message: message.into(),
        current: None,
    }))
}

/// The keys of a state, with the writes of the entries so far. After an [`Error`] it may contain
/// some of a command's writes and must be dropped.
pub struct Batch<'b, 'a> {
    pub over: &'b mut Overlay<'a>,
    pub meta: Meta,
}

/// The command being executed.
pub struct CommandContext {
    /// Index of its entry.
    pub(super) index: u64,
    /// Leader's wall clock, milliseconds.
    pub(super) time_ms: u64,
    /// The revision that its changes get.
    pub(super) revision: u64,
    /// Number of changes so far.
    pub(super) events: u32,
    /// Resources that the entry has used.
    pub(super) used: Usage,
}

impl Batch<'_, '_> {
    /// Executes the command of the entry `index`, and takes a revision if it has changed a key.
    pub fn run<T>(
        &mut self,
        index: u64,
        time_ms: u64,
        command: impl FnOnce(&mut Self, &mut CommandContext) -> Result<T, Abort>,
    ) -> (Result<T, Abort>, Usage) {
        let mut context = self.step(index, time_ms);
        let result = command(self, &mut context);
        if let Err(Abort::Refused(_)) = result {
            assert_eq!(context.events, 0, "a rejected command changes nothing");
        }
        if context.events > 0 {
            self.meta.revision = context.revision;
        }
        (result, context.used)
    }

    /// The context of a new command.
    pub(super) fn step(&self, index: u64, time_ms: u64) -> CommandContext {
        CommandContext {
            index,
            time_ms,
            revision: self.meta.revision + 1,
            events: 0,
            used: Usage::NONE,
        }
    }
}

/// Resources that one entry has used; each has a limit.
#[derive(Clone, Copy)]
pub struct Usage {
    /// Keys changed, or about to be changed.
    changes: usize,
    /// Total length of these keys.
    key_bytes: usize,
    /// Bytes of records in the outcome.
    pub result_bytes: usize,
    /// Remaining read budget.
    pub read_budget: ReadBudget,
}

impl Usage {
    const NONE: Usage = Usage {
        changes: 0,
        key_bytes: 0,
        result_bytes: 0,
        read_budget: TXN_READ_BUDGET,
    };

    /// Counts the change of one more key. Fails if a limit is exceeded.
    pub(super) fn change(&mut self, key: &[u8]) -> Result<(), Abort> {
        self.changes += 1;
        self.key_bytes += key.len();
        if self.changes <= CHANGES_MAX && self.key_bytes <= CHANGED_KEY_BYTES_MAX {
            return Ok(());
        }
        let mib = CHANGED_KEY_BYTES_MAX >> 20;
        let message =
            format!("one command changes at most {CHANGES_MAX} keys, with {mib} MiB of names");
        Err(refuse(Refusal::TooLarge, message))
    }

    /// Counts the read of a record. Fails if the reads of the entry exceed their budget: all
    /// managers wait for them.
    pub(super) fn charge_read(&mut self, bytes: usize) -> Result<(), Abort> {
        self.read_budget.charge(1, bytes);
        if self.read_budget.is_exhausted() {
            return Err(super::txn::too_many_reads());
        }
        Ok(())
    }

    /// Adds `bytes` of records to the outcome, of one record or one read. Fails if the limit is
    /// exceeded; the first addition never exceeds it.
    pub(super) fn add_result(&mut self, bytes: usize) -> Result<(), Abort> {
        let is_first = self.result_bytes == 0;
        self.result_bytes += bytes;
        if self.result_bytes <= RESULT_BYTES_MAX || is_first {
            return Ok(());
        }
        let mib = RESULT_BYTES_MAX >> 20;
        Err(refuse(
            Refusal::TooLarge,
            format!("one command returns at most {mib} MiB of records"),
        ))
    }
}
