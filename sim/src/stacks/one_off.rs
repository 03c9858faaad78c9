//! One-off runs of the generated services. [`workloads::stacks`] checks their processes.

use super::operator::{Operator, service};
use crate::workers::newest;
use api_types::operations::{RemoveService, RunService};
use rand::RngExt;
use rand::seq::IndexedRandom;
use service::one_off::RunOptions;
use workloads::stacks::{RUN_VARIABLE, is_own};

impl Operator {
    /// Starts a run, and leaves it to the faults and to the next steps. Some outlast a release.
    pub(super) async fn run_once(&self, name: &str, rng: &mut impl RngExt) -> Option<()> {
        let end = *["exit-after", "exit-after", "crash-after"].choose(rng)?;
        let duration = *["0ms", "300ms", "2s", "1h"].choose(rng)?;
        let has_own_command = rng.random_bool(0.8);
        let command = [end, duration].map(str::to_owned);
        let options = RunOptions {
            command: if has_own_command {
                command.into()
            } else {
                Vec::new()
            },
            env: [(RUN_VARIABLE.to_owned(), rng.random::<u64>().to_string())].into(),
            ..RunOptions::default()
        };

        self.call(service::<RunService>(name).body(&options))
            .await?;
        self.cluster.recorder.sometimes("a one-off run was created");
        Some(())
    }

    /// The managers keep a run for ten minutes, which is longer than a simulation.
    pub(super) async fn remove_runs(&self) -> Option<()> {
        for run in newest(&self.cluster).fleet.view.services.values() {
            let spec = &run.current.spec;
            if spec.one_off.is_some() && is_own(&spec.name) && !run.removing {
                self.call(service::<RemoveService>(&spec.name)).await?;
            }
        }
        Some(())
    }
}
