//! Small writes that arrive together become one command: one request to the leader, one entry, one
//! response. Each keeps its own revision, session and outcome.

use super::Control;
use super::responder::Responder;
use crate::forwarded::PeerRequest;
use host::Host;
use kv::command::{Put, Target, Txn, TxnStep};
use rt::{Instant, Reply};
use state::command::{Bundle, Command, Op, Outcome};

/// Maximum number of commands in a bundle.
const COMMANDS_MAX: usize = 128;
/// Their total size, as a fraction of an append message, and the size of the values that they may
/// read, as a fraction of a frame: one in so many.
const SHARE: usize = 4;

/// The commands that are not proposed yet.
#[derive(Default)]
pub(super) struct OpenBundle {
    commands: Vec<Command>,
    /// With their deadlines.
    replies: Vec<(Reply<Outcome>, Instant)>,
    bytes: usize,
    /// See [`values_read`].
    values: usize,
}

impl Control {
    /// Takes a command of `bytes` from a client of this node. Commands keep their order.
    pub(super) fn propose(
        &mut self,
        host: &mut Host,
        (command, bytes): (Command, usize),
        reply: Reply<Outcome>,
        deadline: Instant,
    ) {
        let (open, knobs) = (&self.requests.bundle, &host.shared.knobs);
        let values = values_read(&command);
        let fits = values.is_some_and(|values| {
            let read_bytes = (open.values + values) * host.shared.config.limits.value_bytes_max;
            open.commands.len() < COMMANDS_MAX
                && open.bytes + bytes <= knobs.append_bytes_max as usize / SHARE
                && read_bytes <= knobs.frame_bytes_max / SHARE
        });
        if !fits {
            self.close_bundle(host);
        }
        let open = &mut self.requests.bundle;
        open.commands.push(command);
        open.replies.push((reply, deadline));
        open.bytes += bytes;
        match values {
            Some(values) => open.values += values,
            None => self.close_bundle(host),
        }
    }

    /// Proposes the commands that have arrived, or forwards them.
    pub(crate) fn close_bundle(&mut self, host: &mut Host) {
        let deadlines = self.requests.bundle.replies.iter();
        let Some(deadline) = deadlines.map(|(_, deadline)| *deadline).max() else {
            return;
        };
        let mut open = std::mem::take(&mut self.requests.bundle);
        let len = open.commands.len();
        assert_eq!(len, open.replies.len(), "each command has a requester");
        assert!(len <= COMMANDS_MAX, "a full bundle was closed");
        let may_share = |command: &Command| values_read(command).is_some();
        assert!(
            len == 1 || open.commands.iter().all(may_share),
            "a command that needs its own entry is alone"
        );
        let (command, responder) = match <[Command; 1]>::try_from(open.commands) {
            Ok([only]) => (only, Responder::Command(open.replies.remove(0).0)),
            Err(commands) => {
                let command = Command {
                    op: Some(Op::Bundle(Bundle { commands })),
                    ..Command::default()
                };
                (command, Responder::Bundle(open.replies))
            }
        };
        self.handle_or_forward(host, PeerRequest::Propose(command), responder, deadline);
    }
}

/// The most stored values that a command reads; none if it needs an entry of its own. Only puts
/// share one, so a leader with a full disk refuses no deletion because of its neighbours.
fn values_read(command: &Command) -> Option<usize> {
    match &command.op {
        Some(Op::Put(put)) => Some(values_of_put(put)),
        Some(Op::Txn(txn)) if txn.has_put() => {
            let has_range = txn.ranges().any(|(.., end)| !end.is_empty());
            (!has_range).then(|| values_of_txn(txn))
        }
        _ => None,
    }
}

fn values_of_put(put: &Put) -> usize {
    (put.prev || put.keep_value).into()
}

fn values_of_txn(txn: &Txn) -> usize {
    let compares = txn.compare.iter();
    let compared = compares.filter(|compare| compare.target() == Target::Value);
    let steps = txn.success.iter().chain(&txn.failure);
    let of_steps = steps.flat_map(|op| &op.step).map(|step| match step {
        TxnStep::Put(put) => values_of_put(put),
        TxnStep::Delete(delete) => delete.prev.into(),
        TxnStep::Get(_) => 1,
        TxnStep::Txn(txn) => values_of_txn(txn),
    });
    compared.count() + of_steps.sum::<usize>()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tests build their runtime")]
mod tests {
    use super::*;
    use crate::event_loop::tests::ManualNode;
    use kv::command::Delete;
    use manager_api::Request;
    use state::command::Done;
    use std::time::Duration;
    use tokio::sync::oneshot;

    fn put(change: impl FnOnce(&mut Put)) -> Op {
        let mut put = Put {
            key: "a".into(),
            ..Put::default()
        };
        change(&mut put);
        Op::Put(put)
    }

    /// The outcomes of commands that arrive together, and how many of them each entry has.
    async fn run(node: &mut ManualNode, ops: Vec<Op>) -> (Vec<Outcome>, Vec<usize>) {
        let (mut responses, mut outcomes) = (Vec::new(), Vec::<Outcome>::new());
        for op in ops {
            let ((control, host), (reply, response)) = (node.parts(), oneshot::channel());
            let request = Request::Propose {
                command: Command {
                    op: Some(op),
                    ..Command::default()
                },
                deadline: host.now().plus(Duration::from_secs(60)),
                reply,
            };
            control.on_request(host, request);
            responses.push(response);
        }
        for response in responses {
            outcomes.push(node.answer(response).await.unwrap().unwrap());
        }
        let entries = outcomes.chunk_by(|one, next| one.index == next.index);
        let lengths = entries.map(<[_]>::len).collect();
        (outcomes, lengths)
    }

    #[tokio::test]
    async fn commands_share_an_entry_but_keep_their_order_and_their_outcomes() {
        let mut node = ManualNode::start().await;
        let delete = Op::Delete(Delete {
            key: "a".into(),
            ..Delete::default()
        });
        let (good, bad) = (|| put(|_| ()), put(|put| put.lease = 77));
        let (outcomes, entries) = run(&mut node, vec![good(), bad, good(), delete, good()]).await;
        assert_eq!(entries, [3, 1, 1]);
        let revisions = outcomes.iter().map(|outcome| outcome.revision);
        assert_eq!(Vec::from_iter(revisions), [1, 1, 2, 3, 4]);
        assert!(matches!(outcomes[1].done, Some(Done::Refused(_))));
    }

    #[tokio::test]
    async fn a_bundle_is_bounded_by_commands_by_bytes_and_by_what_it_may_read() {
        let mut node = ManualNode::start().await;
        let many = vec![put(|_| ()); COMMANDS_MAX + 1];
        assert_eq!(run(&mut node, many).await.1, [COMMANDS_MAX, 1]);
        let large = vec![put(|put| put.value = vec![0; 100 << 10].into()); 3];
        assert_eq!(run(&mut node, large).await.1, [2, 1]);
        let reading = vec![put(|put| put.prev = true); 17];
        assert!(run(&mut node, reading).await.1.len() > 1);
    }
}
