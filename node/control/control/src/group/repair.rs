//! Requests of `cluster verify` and of automatic repair.

use super::reads::current_view;
use super::responder::Responder;
use super::{Control, respond_error};
use base::error::{Code, Error};
use base::state_hashes::StateHashes;
use base::types::{NodeId, Role};
use base::view::View;
use host::Host;
use kv::ReadError;
use manager_api::repair::RepairRequest;
use replica::Input;
use rt::Reply;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// What `cluster verify` needs of the control group.
pub(super) struct Verifier {
    hashes: StateHashes,
    /// One scan runs at a time.
    scans: Arc<Semaphore>,
}

impl Verifier {
    pub(super) fn new() -> Self {
        Verifier {
            hashes: StateHashes::default(),
            scans: Arc::new(Semaphore::new(1)),
        }
    }

    /// Notes the hashes of applied entries.
    pub(super) fn observe(&mut self, input: &Input<super::ControlState>) {
        if let Input::Applied(applied) = input {
            for entry in &applied.entries {
                self.hashes.record(entry.index, entry.state_hash);
            }
            self.hashes.record(applied.position.0, applied.state_hash);
        }
    }
}

impl Control {
    pub(super) fn on_repair_request(&mut self, host: &mut Host, request: RepairRequest) {
        match request {
            RepairRequest::Hashes(reply) => drop(reply.send(Ok(self.verifier.hashes.list()))),
            RepairRequest::Scan(reply) => self.scan_store(host, reply),
            RepairRequest::Change {
                term,
                change,
                deadline,
                reply,
            } => {
                if (self.raft().role(), self.raft().term()) != (Role::Leader, term) {
                    let error = Error::new(Code::NotLeader, "the leader has changed");
                    return respond_error(reply, error);
                }
                let responder = Responder::Change(NodeId(0), reply);
                self.propose_member_change(host, change, responder, deadline);
            }
        }
    }

    /// Scans a view of the store on the thread of snapshots, so that no read or write waits.
    fn scan_store(&self, host: &Host, reply: Reply<Option<String>>) {
        let Ok(permit) = Arc::clone(&self.verifier.scans).try_acquire_owned() else {
            let error = Error::new(Code::Conflict, "this manager is already scanning its store");
            return respond_error(reply, error.hint("wait for the other `cluster verify`"));
        };
        let (machine, reporter) = (self.group.applier.machine(), self.corruption_reporter(host));
        let job = host.snapshot_thread.run(move || {
            let found = current_view(&machine).and_then(|view| {
                let checked = check_records(&view).map_err(ReadError::from);
                reporter.check(&checked);
                match checked {
                    Ok(()) => Ok(None),
                    Err(ReadError::State(error)) if error.is_corruption() => {
                        Ok(Some(error.to_string()))
                    }
                    Err(error) => Err(Error::from(error)),
                }
            });
            drop(permit);
            drop(reply.send(found));
        });
        host.shared.tasks.spawn(async move {
            job.await.ok();
        });
    }
}

/// The state hash is updated with each entry. This computes it from what is stored.
fn check_records(view: &dyn View) -> Result<(), base::view::Error> {
    let expected = base::view::applied(view)?.map_or(0, |applied| applied.state_hash);
    if base::view::full_hash(view)? != expected {
        return Err(base::view::Error::corrupt(
            "the records do not match the state hash",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::member::Member;
    use base::types::{ClusterId, Index, Term};
    use state::command::Limits;

    /// N-F11.
    #[test]
    fn a_record_that_the_state_hash_does_not_cover_is_corruption() {
        let genesis = |id| {
            state::genesis(&state::Genesis {
                cluster_id: ClusterId(7),
                members: vec![Member {
                    id,
                    ..Member::default()
                }],
                limits: Limits::default(),
                position: (Index(1), Term(1)),
            })
        };
        let mut memory = base::view::Memory::default();
        memory.write(&genesis(1));
        assert!(check_records(&memory).is_ok());
        // The record of the first member stays behind.
        memory.write(&genesis(2));
        assert!(check_records(&memory).unwrap_err().is_corruption());
    }
}
