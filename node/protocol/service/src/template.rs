//! Swarm's templates, such as `{{.Task.Slot}}`, in variables and in the host name.

use crate::Spec;
use crate::check::{NAME_LEN_MAX, not_too_many};
use base::types::{ServiceId, TaskId, WorkerId};

pub const TEMPLATES: [&str; 7] = [
    "{{.Service.ID}}",
    "{{.Service.Name}}",
    "{{.Node.ID}}",
    "{{.Node.Hostname}}",
    "{{.Task.ID}}",
    "{{.Task.Name}}",
    "{{.Task.Slot}}",
];

/// What the templates of one task stand for.
#[derive(Clone, Copy, Debug)]
pub struct Values<'a> {
    pub service: ServiceId,
    pub task: TaskId,
    pub slot: u64,
    pub worker: WorkerId,
    pub worker_name: &'a str,
}

impl Spec {
    pub fn expand_templates(&mut self, of: Values<'_>) {
        let values: [String; TEMPLATES.len()] = [
            of.service.0.to_string(),
            self.name.clone(),
            of.worker.0.to_string(),
            of.worker_name.to_owned(),
            of.task.0.to_string(),
            format!("{}.{}.{}", self.name, of.slot, of.task.0),
            of.slot.to_string(),
        ];
        for text in self.env.values_mut().chain(&mut self.container.hostname) {
            for (template, value) in TEMPLATES.iter().zip(&values) {
                *text = text.replace(template, value);
            }
        }
        if let Some(name) = &mut self.container.hostname {
            *name = name.chars().take(NAME_LEN_MAX).collect();
        }
    }

    /// Limits how much larger an assignment can be than its specification.
    pub(crate) fn check_templates(&self, faults: &mut Vec<String>) {
        if self.container.templates {
            let count = self.env.values().map(|text| text.matches("{{.").count());
            not_too_many("container.templates", count.sum(), faults);
        }
    }
}
