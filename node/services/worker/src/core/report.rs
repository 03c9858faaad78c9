//! Reports to managers: numbered, stored until they are acknowledged, at most one per task.
//!
//! A report contains the whole status of its task, so a newer report replaces an older one. The
//! queue is therefore never longer than the number of the worker's tasks, however long managers are
//! unavailable. A number never stands for two different reports.

use base::types::TaskId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use worker_protocol::report::{Observation, Report};

/// Reports that managers have not acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reports {
    newest: u64,
    /// Unacknowledged reports by number.
    waiting: BTreeMap<u64, Report>,
}

impl Reports {
    /// Adds a report and removes the older one of the same task.
    pub(crate) fn add(&mut self, task: TaskId, observation: Observation) -> Report {
        self.waiting.retain(|_, report| report.task != task);
        self.newest += 1;
        let report = Report {
            number: self.newest,
            task,
            observation,
        };
        // Managers acknowledge a number with all lower ones.
        assert!(
            self.waiting
                .keys()
                .next_back()
                .is_none_or(|last| *last < report.number)
        );
        self.waiting.insert(report.number, report.clone());
        report
    }

    /// Managers have received all reports up to `number`.
    pub(crate) fn acknowledged(&mut self, number: u64) {
        if number <= self.newest {
            self.waiting.retain(|waiting, _| *waiting > number);
        }
    }

    /// Unacknowledged reports, oldest first.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Report> {
        self.waiting.values()
    }

    pub(crate) fn newest(&self) -> u64 {
        self.newest
    }

    /// Whether reports that were read from disk are consistent.
    pub(crate) fn is_consistent(&self) -> bool {
        self.waiting
            .iter()
            .all(|(number, report)| *number == report.number && (1..=self.newest).contains(number))
    }
}
