//! One-off runs of a service: see [`service::one_off`].

use crate::{Fleet, PutCondition};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::ServiceId;
use scheduler::Change;
use scheduler::model::{Service, Task};
use service::one_off::RunOptions;
use service::spec::Mode;

/// Runs of one stack that have not ended. Services without a stack count as one.
const ACTIVE_RUNS_MAX: usize = 32;
/// Runs of one stack that are kept after their end.
const ENDED_RUNS_MAX: usize = 32;

impl Fleet {
    pub(super) fn run_service(
        &mut self,
        name: &str,
        condition: PutCondition,
        options: &RunOptions,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        self.check_condition(name, condition)?;
        let service = self.present_service(name)?;
        self.check_run(service, options)?;
        self.check_not_restoring(&service.current.spec)?;

        let id = ServiceId(at.index);
        let slot = self.slot_of_run(service, options)?;
        let spec = service.current.spec.for_run(id, options);
        super::services::check_fields(&spec)?;
        self.check_new_name(&spec.name)?;
        self.check_service_size(&spec, at)?;

        self.trim_ended_runs(spec.stack.as_deref(), at);
        self.insert_service(&spec, at);
        let create = Change::Create {
            task: self.view.next_task,
            service: id,
            slot,
            version: 1,
            failures: 0,
        };
        self.change(&create, at);

        let message = format!("one-off run {} of service {name} created", spec.name);
        self.emit("service.created", id, message, at);
        self.service_done(id)
    }

    /// Stops and removes the runs of `stack`.
    pub(super) fn remove_runs(&mut self, stack: &str, at: EntryContext) {
        for id in Vec::from_iter(self.runs_of(Some(stack)).map(|run| run.id)) {
            self.end_run(id, at);
        }
    }

    pub(super) fn end_run(&mut self, id: ServiceId, at: EntryContext) {
        let service = self.view.services.get(&id);
        if let Some(run) = service.filter(|service| service.current.spec.one_off.is_some()) {
            let name = run.current.spec.name.clone();
            let removed = self.remove_service(&name, PutCondition::None, at);
            debug_assert!(removed.is_ok(), "the service exists");
        }
    }

    fn check_run(&self, service: &Service, options: &RunOptions) -> Result<(), Refused> {
        let spec = &service.current.spec;
        let name = &spec.name;
        if spec.builtin.is_some() {
            let message = format!("service {name} is built in, and has no image to run");
            return refuse(Refusal::Invalid, message);
        }

        let runs = self.runs_of(spec.stack.as_deref());
        if runs.filter(|run| !self.has_ended(run)).count() >= ACTIVE_RUNS_MAX {
            let message = format!(
                "{ACTIVE_RUNS_MAX} one-off runs are in progress, the maximum for a stack: wait, or stop some with `service rm`"
            );
            return refuse(Refusal::Conflict, message);
        }

        // A second database server on the same files would corrupt them.
        let runs_alone = spec.schedule.is_some()
            || service.is_job
            || spec.lease
            || !spec.writable_data().is_empty();
        let mut tasks = self.view.tasks.of_service(service.id);
        if options.has_same_command()
            && runs_alone
            && (tasks.any(Task::is_occupying) || self.view.is_run_by_hand(service))
        {
            let message = format!(
                "the command of service {name} is running, and must not run twice at once: wait until it has ended, or name another command"
            );
            return refuse(Refusal::Conflict, message);
        }
        Ok(())
    }

    /// The slot selects the volumes that each replica has for itself.
    fn slot_of_run(&self, service: &Service, options: &RunOptions) -> Result<u64, Refused> {
        let spec = &service.current.spec;
        let slots = match spec.mode {
            Mode::Replicated => Vec::from_iter(1..=u64::from(spec.replicas.max(1))),
            Mode::Global => Vec::from_iter(self.view.workers.keys().map(|worker| worker.0)),
        };

        match options.slot {
            None => Ok(slots.first().copied().unwrap_or(1)),
            Some(slot) if slots.contains(&slot) => Ok(slot),
            Some(slot) => {
                let name = &spec.name;
                let message = format!("service {name} has no slot {slot}: see `service ps {name}`");
                refuse(Refusal::NotFound, message)
            }
        }
    }

    fn trim_ended_runs(&mut self, stack: Option<&str>, at: EntryContext) {
        let ended = self.runs_of(stack).filter(|run| self.has_ended(run));
        let ended = Vec::from_iter(ended.map(|run| run.id));
        for id in ended.into_iter().rev().skip(ENDED_RUNS_MAX) {
            self.end_run(id, at);
        }
    }

    fn runs_of<'a>(&'a self, stack: Option<&'a str>) -> impl Iterator<Item = &'a Service> {
        self.view.services.values().filter(move |service| {
            let spec = &service.current.spec;
            spec.one_off.is_some() && spec.stack.as_deref() == stack && !service.removing
        })
    }

    fn has_ended(&self, run: &Service) -> bool {
        let mut tasks = self.view.tasks.of_service(run.id);
        tasks.all(|task| task.state.is_end())
    }
}
