//! Stacks that try to harm the others, by accident or with their API key.
//!
//! They are no faults, so they excuse nothing: the checkers of all other workloads apply as usual.
//!
//! Reading order: this file, the owner of a stack; `greedy`; `hostile`.

mod greedy;
mod hostile;

use crate::cluster::{Cluster, operator};
use crate::run::ending::{Workload, eventually};
use scenarios::{Failure, failure};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The exit code of a command whose object does not exist.
const NOT_FOUND: u8 = 3;

/// Starts those that the plan has. They send requests until `done`.
pub(crate) async fn start(
    cluster: &Cluster,
    done: &Arc<AtomicBool>,
) -> Result<Vec<Box<dyn Workload>>, Failure> {
    let mut workloads: Vec<Box<dyn Workload>> = Vec::new();
    if cluster.plan.generated.greedy {
        workloads.push(Box::new(greedy::Greedy::start(cluster, done).await?));
    }
    if cluster.plan.generated.hostile {
        workloads.push(Box::new(hostile::Hostile::start(cluster, done).await?));
    }
    Ok(workloads)
}

/// Somebody whose API key is for one stack.
struct Owner {
    cluster: Cluster,
    stack: &'static str,
    api_key: String,
}

impl Owner {
    async fn new(cluster: &Cluster, stack: &'static str) -> Result<Self, Failure> {
        let line = format!("api-key create {stack} --grant operate:stack/{stack}");
        let api_key = eventually(async || {
            let (_, output) = operator::run_as(cluster, None, &line, Vec::new()).await;
            let rest = output.split_once("SEAWORTHY_API_KEY=");
            let key = rest.and_then(|(_, rest)| rest.lines().next());
            key.map(str::to_owned)
                .ok_or_else(|| failure!("cannot create the API key of {stack}: {output}"))
        });
        Ok(Owner {
            cluster: cluster.clone(),
            stack,
            api_key: api_key.await?,
        })
    }

    /// Runs `seaworthy <line>`. Returns the exit code and the output.
    async fn run(&self, line: &str, input: &str) -> (u8, String) {
        operator::run_as(&self.cluster, Some(&self.api_key), line, input.into()).await
    }

    /// Fails unless the command succeeds, or finds nothing to do.
    async fn require(&self, line: &str, input: &str) -> Result<(), Failure> {
        match self.run(line, input).await {
            (0 | NOT_FOUND, _) => Ok(()),
            (_, output) => Err(failure!(
                StackIsolation,
                "owner_is_helpless: {} cannot run `{line}`: {output}",
                self.stack
            )),
        }
    }
}
