//! What a worker tells the network of its containers.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run on a runtime of their own, against real files and sockets"
)]

use super::environment::TestCluster;
use crate::network::{Attachment, Network, Networking};
use base::types::TaskId;
use rt::net::BoxFuture;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker_protocol::assignment::Assignment;

/// A network for no containers, which records when it is resumed and closed.
#[derive(Default)]
struct TestNetwork(Mutex<Vec<&'static str>>);

impl Network for TestNetwork {
    fn resume(&self, _: Vec<(Arc<Assignment>, Option<u32>)>) -> BoxFuture<'_, ()> {
        Box::pin(async { self.0.lock().unwrap().push("resume") })
    }

    fn allocate(&self, _: TaskId) -> BoxFuture<'_, Result<Ipv4Addr, String>> {
        Box::pin(async { Err("no addresses".to_owned()) })
    }

    fn reserve_port(&self, _: TaskId, _: u16) -> bool {
        false
    }

    fn attach(&self, _: Arc<Assignment>, _: u32) -> BoxFuture<'_, Result<Attachment, String>> {
        Box::pin(async { Err("no namespaces".to_owned()) })
    }

    fn started(&self, _: TaskId) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn detach(&self, _: TaskId, _: u32) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn add_command(
        &self,
        _: TaskId,
        _: u32,
        _: Option<String>,
    ) -> BoxFuture<'_, Result<String, String>> {
        Box::pin(async { Err("no name server".to_owned()) })
    }

    fn remove_command(&self, _: TaskId, _: u32) {}

    fn release(&self, _: TaskId) {}

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.0.lock().unwrap().push("close") })
    }

    fn problem(&self) -> Option<String> {
        Some("the bridge is down".to_owned())
    }
}

#[tokio::test]
async fn a_worker_resumes_its_network_reports_its_problem_and_closes_it_when_it_stops() {
    for with_tasks in [false, true] {
        let (cluster, network) = (TestCluster::new(1).await, Arc::<TestNetwork>::default());
        cluster.table.lock().networking = Networking::Own(network.clone());
        let worker = cluster.start().await;
        let status = cluster.until_status(&worker, "a status", |_| true).await;
        let problems = status.problems().join("\n");
        assert!(problems.contains("the bridge is down"), "{problems}");
        assert_eq!(*network.0.lock().unwrap(), ["resume"]);
        if with_tasks {
            worker.stop_with_tasks(Duration::ZERO).await;
        } else {
            worker.stop().await;
        }
        assert_eq!(*network.0.lock().unwrap(), ["resume", "close"]);
    }
}
