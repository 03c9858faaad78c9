//! The Kafka clients of a run, and their part of its ending.

use super::{StreamClients, StreamObserver, WRITE_MAX};
use crate::cluster::Cluster;
use crate::run::ending::{Attempt, Ending, Workload};
use crate::run::report::Report;
use futures::future::LocalBoxFuture;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

pub(crate) struct Streams {
    pub(crate) clients: StreamClients,
    pub(crate) observer: StreamObserver,
    stopped: Option<Duration>,
    checked: Option<Report>,
}

impl Streams {
    pub(crate) fn start(cluster: &Cluster, done: &Arc<AtomicBool>) -> Self {
        let managers = crate::run::client_endpoint_names(cluster);
        let mut clients = StreamClients::start(cluster, &managers, done);
        let observer = clients.observe(done);
        Streams {
            clients,
            observer,
            stopped: None,
            checked: None,
        }
    }
}

impl Workload for Streams {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        self.stopped = Some(self.clients.recorder.now());
        Box::pin(self.clients.stop())
    }

    fn serves<'a>(&'a mut self, majority: &'a [String]) -> Attempt<'a> {
        Box::pin(async {
            let written = self
                .clients
                .write_to_partitions_of(majority, WRITE_MAX)
                .await;
            written.map_err(|place| format!("no record for {place}").into())
        })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async {
            if let Some(calm) = self.stopped.take() {
                self.observer.finish(calm).await;
            }
            Ok(())
        })
    }

    fn snapshot(&mut self) -> Attempt<'_> {
        Box::pin(async {
            if self.checked.is_none() {
                self.clients
                    .check(self.checked.insert(Report::default()))
                    .await;
            }
            Ok(())
        })
    }

    fn judge(self: Box<Self>, ending: &Ending<'_>, report: &mut Report) {
        let checked = self.checked.unwrap_or_default();
        report.records = checked.records;
        report.measures.extend(checked.measures);
        self.observer
            .measure(ending.happened, (ending.start, ending.calm), report);
    }
}
