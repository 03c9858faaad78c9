//! The clients of a site. They never move to the other site: they write whenever theirs lets them.

use super::{NAMES, Pair, topics};
use crate::cluster::Cluster;
use crate::env::task::spawn;
use crate::procedure::load::{Load, Mix};
use crate::procedure::script::Script;
use crate::recovery::change_catalog;
use fleet::{Command, PutCondition};
use scenarios::Failure;
use std::time::Duration;
use workloads::keys::Kind;
use workloads::keys::history::Insert;

const MIX: Mix = Mix {
    clients: 1,
    kinds: &[(Kind::InsertTxn, 8), (Kind::Lease, 1)],
    timeout: Duration::from_secs(1),
};

/// A write that a site has acknowledged.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) site: usize,
    pub(super) insert: Insert,
    /// By the operator's wall clock, to compare with the times that commands print.
    pub(super) acknowledged_ms: u64,
}

/// The key clients of a site.
pub(super) fn of_site(script: &Script, site: usize, cluster: &Cluster) -> Load {
    let name = format!("client-{}", NAMES[site]);
    Load::new(script, &name, &MIX, cluster, &cluster.manager_names())
}

impl Pair {
    pub(super) fn start_clients(&self, site: usize) {
        self.loads[site].start();
        topics::start(self, site);

        let pair = self.clone();
        spawn(async move {
            loop {
                pair.pause(100..800).await;
                let choice = pair.draw(0..1 << 32) as u32;
                pair.unless_resting(change_catalog(pair.sites[site].clone(), choice))
                    .await;
            }
        });
    }

    /// Stops the clients of both sites, and waits for their last requests for keys.
    pub(super) async fn rest(&self) {
        self.pair_state().is_writing = false;
        tokio::join!(self.loads[0].stop(), self.loads[1].stop());
    }

    /// Starts them again after [`Pair::rest`].
    pub(super) fn resume(&self) {
        self.pair_state().is_writing = true;
        self.loads.iter().for_each(Load::start);
    }

    /// Runs `request` unless the clients rest. Refusals are expected.
    pub(super) async fn unless_resting(&self, request: impl Future) {
        if self.pair_state().is_writing {
            self.pair_state().in_flight += 1;
            request.await;
            self.pair_state().in_flight -= 1;
        }
    }

    /// The writes of both sites since the last incident, in the order of their acknowledgements.
    pub(super) fn writes(&self) -> Vec<Write> {
        let run_start_ms = self.wall_ms() - self.now().as_millis() as u64;
        let mut writes = Vec::new();
        for (site, load) in self.loads.iter().enumerate() {
            writes.extend(load.writes().into_iter().map(|insert| Write {
                site,
                acknowledged_ms: run_start_ms + insert.acknowledged.as_millis() as u64,
                insert,
            }));
        }
        writes.sort_by_key(|write| write.insert.acknowledged);
        writes
    }

    /// The same, at the end of an incident.
    pub(super) fn take_writes(&self) -> Vec<Write> {
        let writes = self.writes();
        for load in self.loads.iter() {
            load.take_writes();
        }
        writes
    }
}

/// Creates and removes a service about as fast as the standby can ask for it. The clients stop,
/// because any later change makes the standby compare all services again.
pub(super) async fn flap_service(pair: &Pair, site: usize) -> Result<(), Failure> {
    pair.rest().await;
    let put = Command::ServicePut {
        spec: service::Spec::new("flapping", &["run"]),
        condition: PutCondition::None,
    };
    let remove = Command::ServiceRemove {
        name: "flapping".to_owned(),
        condition: PutCondition::None,
    };
    for command in [&put, &remove].repeat(12) {
        let leader = pair.wait_for("no leader", || pair.leader(site)).await?;
        if leader.command(command, None).await.is_ok() && *command == remove {
            pair.recorder.sometimes("a service flapped");
        }
        pair.pause(60..180).await;
    }
    Ok(())
}
