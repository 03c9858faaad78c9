//! Errors, crashes and mount points for the [`Step`]s of a test's data directory.
#![expect(clippy::disallowed_methods, reason = "undoes renames")]
#![allow(clippy::unwrap_used, reason = "only tests use it")]

use super::Step;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The step fails, and changes nothing.
    Error,
    /// The step fails after its change, as if its sync had failed.
    LateError,
    /// Neither this step nor a later one runs.
    Kill,
    /// A kill that also undoes the oldest rename that is not synced.
    PowerLoss,
}

#[derive(Clone, Default)]
pub struct Faults(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    mount_points: Vec<PathBuf>,
    /// The number of a step, and what happens to it.
    planned: Option<(usize, Fault)>,
    steps: usize,
    /// Source and target of renames, and their directories that are not synced yet.
    unsynced: Vec<(PathBuf, PathBuf, Vec<PathBuf>)>,
}

impl Faults {
    pub fn mount(&self, dir: PathBuf) {
        self.0.lock().unwrap().mount_points.push(dir);
    }

    /// Counts steps from now on.
    pub fn plan(&self, step: usize, fault: Fault) {
        let mut state = self.0.lock().unwrap();
        (state.planned, state.steps) = (Some((step, fault)), 0);
    }

    /// Ends the planned fault. Returns whether its step was reached.
    pub fn end(&self) -> bool {
        let mut state = self.0.lock().unwrap();
        let (step, fault) = state.planned.take().unwrap();
        let unsynced = std::mem::take(&mut state.unsynced);
        if let (Fault::PowerLoss, Some((from, to, _))) = (fault, unsynced.first()) {
            std::fs::rename(to, from).unwrap();
        }
        state.steps > step
    }

    pub(super) fn run(&self, step: Step<'_>) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        let number = state.steps;
        state.steps += 1;
        let injected = Err(io::Error::other("injected"));
        match state.planned {
            Some((at, Fault::Error)) if number == at => injected,
            Some((at, Fault::LateError)) if number == at => state.run(step).and(injected),
            Some((at, Fault::Kill | Fault::PowerLoss)) if number >= at => injected,
            _ => state.run(step),
        }
    }
}

impl State {
    fn run(&mut self, step: Step<'_>) -> io::Result<()> {
        match step {
            Step::Rename(from, _)
                if self
                    .mount_points
                    .iter()
                    .any(|mount_point| mount_point == from) =>
            {
                return Err(ErrorKind::ResourceBusy.into());
            }
            Step::Rename(from, to) => {
                let dirs = [from, to].map(|path| path.parent().unwrap().to_owned());
                self.unsynced.push((from.into(), to.into(), dirs.into()));
            }
            Step::SyncDir(dir) => self.unsynced.retain_mut(|(_, _, dirs)| {
                dirs.retain(|unsynced| unsynced != dir);
                !dirs.is_empty()
            }),
            Step::CreateDir(_) | Step::Replace(..) => {}
        }
        step.run()
    }
}
