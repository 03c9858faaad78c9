//! Handles probes, joins and forwarded requests of peers.
//!
//! Each connection has at most `Knobs::forward_len_max` forwarded requests in progress. Beyond that
//! nothing more is read, so the queue of the sender fills up and reports an overload. Responses are
//! sent as soon as they are ready, in any order.

use super::accept::Error;
use super::dial::Connection;
use super::{Inbound, Shared};
use crate::wire::request::{LEFT_MS_MAX, error_to_json};
use crate::wire::{Forward, ForwardReply, Join, JoinAnswer, Joined, Kind};
use base::error::{Code, Error as ClientError};
use base::types::{GroupId, NodeId};
use futures::stream::{FuturesUnordered, StreamExt};
use rt::{Clock, Instant};
use std::future::Future;
use std::time::Duration;
use tokio::sync::oneshot;

/// Handles a probe.
pub(super) async fn probe(shared: &Shared, link: &mut Connection) -> Result<(), Error> {
    let (reply, answer) = oneshot::channel();
    let asked = async {
        deliver(shared, Inbound::Probe { reply }).await?;
        Ok::<_, Error>(answer.await.ok())
    };
    let limit = shared.knobs.connect_timeout;
    match shared.env.clock.timeout(limit, asked).await {
        Ok(Ok(Some(answer))) => Ok(link.send(shared, Kind::ProbeAnswer, &answer).await?),
        Ok(Err(error)) => Err(error),
        // No response yet: the caller will retry.
        Ok(Ok(None)) | Err(_) => Ok(()),
    }
}

/// Handles a join.
pub(super) async fn join(
    shared: &Shared,
    connection: &mut Connection,
    join: Join,
) -> Result<(), Error> {
    let (reply, answer) = oneshot::channel();
    let clock = &shared.env.clock;
    let deadline = clock.now().plus(shared.knobs.request_timeout);
    let asked = join.clone();
    let given = deliver(shared, Inbound::Join { join, reply });
    let given = clock.timeout(shared.knobs.request_timeout, given).await;
    let answer = match given {
        Ok(given) => {
            given?;
            wait(clock, answer, deadline).await
        }
        Err(_) => Err(ClientError::new(Code::Overloaded, "the node is overloaded")),
    };
    let answer = match answer {
        Ok(joined) => certify(shared, asked, joined).await,
        Err(error) => Err(error),
    };
    let answer = match answer {
        Ok(joined) => JoinAnswer {
            joined: Some(joined),
            error: String::new(),
        },
        Err(error) => JoinAnswer {
            joined: None,
            error: error_to_json(&error),
        },
    };
    Ok(connection.send(shared, Kind::JoinAnswer, &answer).await?)
}

/// Adds the certificate of a new member to the answer, unless the leader has done so.
async fn certify(shared: &Shared, join: Join, joined: Joined) -> Result<Joined, ClientError> {
    if join.signing_request.is_empty() || !joined.certificate.is_empty() {
        return Ok(joined);
    }
    let issuing = shared.security.issuer.issue(join, NodeId(joined.id));
    let certificate = issuing.await?;
    Ok(Joined {
        certificate,
        ..joined
    })
}

pub(super) async fn deliver(shared: &Shared, what: Inbound) -> Result<(), Error> {
    let given = shared.inbound.send(what).await;
    given.map_err(|_| Error::Stopping)
}

/// Waits for the response of the replica. If there is none by `deadline`, the outcome is unknown.
async fn wait<T>(
    clock: &Clock,
    answer: oneshot::Receiver<Result<T, ClientError>>,
    deadline: Instant,
) -> Result<T, ClientError> {
    let left = deadline.since(clock.now());
    match clock.timeout(left, answer).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) => Err(
            ClientError::new(Code::ShuttingDown, "the node dropped the request")
                .with_unknown_outcome(),
        ),
        Err(_) => Err(ClientError::new(
            Code::Timeout,
            "the node did not complete the request in time",
        )
        .with_unknown_outcome()),
    }
}

/// Handles forwarded requests until the connection ends.
pub(super) async fn requests(
    shared: &Shared,
    connection: &mut Connection,
    from: NodeId,
) -> Result<(), Error> {
    let mut in_flight = FuturesUnordered::new();
    let max = shared.knobs.forward_len_max;
    let every = shared.knobs.peer_idle_timeout / 4;
    let mut last_sent = shared.env.clock.now();
    loop {
        assert_eq!(
            connection.writer.buffered_len(),
            0,
            "all responses were flushed"
        );
        tokio::select! {
            biased; // Responses first: they make room for new requests.
            Some(reply) = in_flight.next() => {
                connection.writer.push(Kind::ForwardReply, &limit_size(shared, reply))?;
                while let Some(Some(more)) = futures::FutureExt::now_or_never(in_flight.next()) {
                    connection.writer.push(Kind::ForwardReply, &limit_size(shared, more))?;
                }
                connection.writer.flush(|| shared.idle()).await?;
                last_sent = shared.env.clock.now();
            }
            frame = connection.reader.next(), if in_flight.len() < max => {
                let Some(frame) = frame? else { return Ok(()) };
                if in_flight.is_empty() {
                    last_sent = shared.env.clock.now();
                }
                let forward: Forward = frame.open(Kind::Forward, "a request")?;
                in_flight.push(request(shared, from, forward).await?);
            }
            () = shared.env.clock.sleep_until(last_sent.plus(every)), if !in_flight.is_empty() => {
                // Shows the caller that this node is alive, however long the response takes.
                connection.send(shared, Kind::Ack, &()).await?;
                last_sent = shared.env.clock.now();
            }
        }
    }
}

/// The reply, or an error if the reply is larger than a frame may be.
fn limit_size(shared: &Shared, reply: ForwardReply) -> ForwardReply {
    let size = prost::Message::encoded_len(&reply);
    if size + 2 <= shared.knobs.frame_bytes_max {
        return reply;
    }
    let message = format!("the response is too large to forward: {size} bytes");
    ForwardReply::new(
        reply.id,
        Err(ClientError::new(Code::TooLarge, message).with_unknown_outcome()),
    )
}

/// Passes a request to the replica. The future resolves to the response.
async fn request(
    shared: &Shared,
    from: NodeId,
    forward: Forward,
) -> Result<impl Future<Output = ForwardReply> + use<>, Error> {
    let id = forward.id;
    let left = Duration::from_millis(forward.left_ms.min(LEFT_MS_MAX));
    let clock = shared.env.clock.clone();
    let deadline = clock.now().plus(left);
    let (reply, answer) = oneshot::channel();
    let request = Inbound::Forward {
        from,
        group: GroupId(forward.group),
        request: forward.request,
        deadline,
        reply,
    };
    deliver(shared, request).await?;
    Ok(async move { ForwardReply::new(id, wait(&clock, answer, deadline).await) })
}
