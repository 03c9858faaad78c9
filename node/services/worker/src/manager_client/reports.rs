//! Sends the reports that managers do not acknowledge by number.

use super::{Channel, Failure, ManagerClient, Registered};
use api_types::Call;
use api_types::operations::SendReports;
use api_types::params::CLUSTER;
use cluster_types::storage::StorageReport;
use worker_protocol::Reply;
use worker_protocol::floating_ip::AddressReport;
use worker_protocol::preparation::PreparationReport;
use worker_protocol::report::{Report, WorkerReports};

impl ManagerClient {
    pub(super) async fn send_unsaved(
        &self,
        calls: &mut Channel,
        registered: &Registered,
        unsaved: Vec<Report>,
    ) -> Result<(), Failure> {
        let mut body = registered.empty_reports();
        body.unsaved = unsaved;
        self.send_body(calls, registered, &body).await?;
        self.outbox.unsaved_received(&body.unsaved);
        Ok(())
    }

    pub(super) async fn send_preparations(
        &self,
        calls: &mut Channel,
        registered: &Registered,
        preparations: Vec<PreparationReport>,
    ) -> Result<(), Failure> {
        let mut body = registered.empty_reports();
        body.preparations = preparations;
        self.send_body(calls, registered, &body).await?;
        self.outbox.preparations_acknowledged(&body.preparations);
        Ok(())
    }

    pub(super) async fn send_shutdown(
        &self,
        calls: &mut Channel,
        registered: &Registered,
    ) -> Result<(), Failure> {
        let mut body = registered.empty_reports();
        body.is_shutting_down = true;
        let tasks_left = match self.send_body(calls, registered, &body).await? {
            Reply::Handover { tasks_left } => tasks_left,
            _ => 0, // Below feature level 0.2, no task moves.
        };
        self.outbox.tasks_left.send_replace(tasks_left);
        Ok(())
    }

    pub(super) async fn send_addresses(
        &self,
        calls: &mut Channel,
        registered: &Registered,
        addresses: Vec<AddressReport>,
    ) -> Result<(), Failure> {
        let mut body = registered.empty_reports();
        body.addresses = addresses;
        self.send_body(calls, registered, &body).await.map(drop)
    }

    pub(super) async fn send_storage(
        &self,
        calls: &mut Channel,
        registered: &Registered,
        mut report: Box<StorageReport>,
    ) -> Result<(), Failure> {
        // The process listens on the host of its worker, so others reach it at the same address.
        if let Ok(bound) = report.address.parse::<std::net::SocketAddr>()
            && let Some((host, _)) = self.machine.address.rsplit_once(':')
        {
            report.address = format!("{host}:{}", bound.port());
        }

        let number = report.number;
        let mut body = registered.empty_reports();
        body.storage = Some(report);
        self.send_body(calls, registered, &body).await?;
        self.outbox.storage_acknowledged(number);
        Ok(())
    }

    async fn send_body(
        &self,
        calls: &mut Channel,
        registered: &Registered,
        body: &WorkerReports,
    ) -> Result<Reply, Failure> {
        let call = Call::<SendReports>::new().with(&CLUSTER, registered.cluster);
        self.call(calls, call.body(body), self.request_timeout())
            .await
    }
}
