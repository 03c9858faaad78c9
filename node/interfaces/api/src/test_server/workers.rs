//! What the test server replies to workers.

use base::types::{ClusterId, Epoch, WorkerId};

/// A well-formed response to a worker.
pub(super) fn worker_reply(call: &worker_protocol::Call) -> worker_protocol::Reply {
    match call {
        worker_protocol::Call::Register(call) => worker_protocol::Reply::Registered {
            cluster: ClusterId(7),
            worker: WorkerId(1),
            epoch: Epoch(call.worker_state.epoch.0 + 1),
            managers: vec!["n1.invalid:8000".to_owned()],
            certificate: None,
            adopted_from: Vec::new(),
        },
        worker_protocol::Call::Heartbeat(worker_protocol::HeartbeatCall {
            number, epoch, ..
        }) => worker_protocol::Reply::Heartbeat {
            number: *number,
            epoch: *epoch,
            assignments_version: 4,
            lease_ms: 0,
            heartbeat_interval_ms: None,
            managers: Vec::new(),
            probes: None,
            floating_ip_generation: 0,
        },
        worker_protocol::Call::Report(reports) => worker_protocol::Reply::Acknowledged {
            incarnation: reports.incarnation,
            number: reports.reports.last().map_or(0, |report| report.number),
        },
        worker_protocol::Call::Probe { .. } | worker_protocol::Call::ProbeWorker { .. } => {
            worker_protocol::Reply::Probed { is_reached: true }
        }
        worker_protocol::Call::LastContacts => worker_protocol::Reply::LastContacts {
            workers: vec![worker_protocol::LastContact {
                worker: WorkerId(1),
                ago_ms: 4_200,
                suspected: true,
                authority: 0,
            }],
        },
        worker_protocol::Call::LastSeen { .. } => worker_protocol::Reply::RegistrationEnded {
            reason: "no worker has contacted this node".to_owned(),
        },
    }
}
