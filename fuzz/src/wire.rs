//! Targets whose input comes from a peer, a log entry or a container.

use base::types::{GroupId, NodeId};
use bridge::dns;
use bytes::BytesMut;
use control::forwarded::{PeerRequest, PeerResponse};
use prost::Message;
use replica::message::RaftMessage;
use state::command::{Command, Outcome};
use std::net::Ipv4Addr;
use transport::wire;
use transport::wire::{Forward, ForwardReply, handshake};

/// Longest frame that the targets accept, bytes.
const FRAME_BYTES_MAX: usize = 4 << 10;

/// Sender and receiver of the messages.
const PEER: NodeId = NodeId(2);
const ME: NodeId = NodeId(1);

/// The input is read as frames, and as each message of peers and of the log.
pub fn peer(input: &[u8]) -> bool {
    frames(input);
    drop(Forward::decode(input));
    drop(PeerRequest::decode(input.to_vec().into()));
    drop(PeerResponse::decode(input.to_vec().into()));
    drop(ForwardReply::decode(input).map(ForwardReply::open));
    drop(replica::message::SnapshotFile::from_data(input));
    wire::request::error_from_json(&String::from_utf8_lossy(input));
    let accepted = [
        raft_message(input),
        decoded::<handshake::Hello>(input),
        decoded::<handshake::Welcome>(input),
        decoded::<handshake::Reject>(input),
        decoded::<handshake::ProbeAnswer>(input),
        decoded::<handshake::Join>(input),
        decoded::<handshake::Joined>(input),
        decoded::<handshake::JoinAnswer>(input),
        decoded::<wire::SnapshotRequest>(input),
        decoded::<wire::SnapshotChunk>(input),
        decoded::<Command>(input),
        decoded::<Outcome>(input),
    ];
    accepted.contains(&true)
}

/// A query that parses has responses, and they are no queries.
pub fn dns(input: &[u8]) -> bool {
    let Some(query) = dns::Query::parse(input) else {
        return false;
    };
    let _ = dns::name_and_stack(&query.name());
    let address = Some(Ipv4Addr::LOCALHOST);
    for response in [query.respond(address), query.respond(None), query.deny()] {
        let response = response.expect("a query has a response");
        assert!(response[..2] == input[..2] && dns::Query::parse(&response).is_none());
    }
    true
}

/// Every frame must consume bytes.
fn frames(input: &[u8]) {
    let (mut stream, mut left) = (BytesMut::from(input), input.len());
    while let Ok(Some(frame)) = wire::frame::decode(&mut stream, FRAME_BYTES_MAX) {
        assert!(stream.len() < left && frame.payload.len() <= FRAME_BYTES_MAX);
        left = stream.len();
    }
}

/// An accepted message must name its real sender and receiver, and can be encoded again.
fn raft_message(input: &[u8]) -> bool {
    let Ok(wire) = RaftMessage::decode(input) else {
        return false;
    };
    round_trip(&wire);
    let group = GroupId(wire.group);
    let Ok(message) = wire.open(PEER, ME) else {
        return false;
    };
    assert_eq!((message.from, message.to), (PEER.0, ME.0));
    let again =
        replica::message::to_wire(group, &message).expect("an accepted message can be encoded");
    let opened = again.open(PEER, ME);
    opened.expect("an encoded message is accepted");
    true
}

/// Decodes a message and checks that it survives a round trip. Returns true if it decoded.
fn decoded<M: Message + Default + PartialEq>(bytes: &[u8]) -> bool {
    let message = M::decode(bytes).ok();
    message.iter().for_each(round_trip);
    message.is_some()
}

/// Encoding and decoding must return the same message. Messages with NaN are compared as bytes.
fn round_trip<M: Message + Default + PartialEq>(message: &M) {
    let bytes = message.encode_to_vec();
    let again = M::decode(bytes.as_slice()).expect("an encoded message decodes");
    assert!(
        again == *message || again.encode_to_vec() == bytes,
        "a message survives a round trip"
    );
}

/// A PROXY protocol header. Reading it is bounded, and consumes no byte of the client.
pub fn balancer(input: &[u8]) -> bool {
    use proxy::proxy_protocol::{HEADER_BYTES_MAX, read};
    let mut rest = input;
    let is_valid = crate::RUNTIME.block_on(read(&mut rest)).is_ok();
    let header = &input[..input.len() - rest.len()];
    assert!(header.len() <= HEADER_BYTES_MAX);
    if is_valid && header.starts_with(b"PROXY") {
        assert!(header.len() <= 107 && header.ends_with(b"\r\n"));
    } else if is_valid {
        let length = u16::from_be_bytes([header[14], header[15]]);
        assert_eq!(header.len(), 16 + usize::from(length));
    }
    is_valid
}

/// Each part is a command for one volume. Only an applied one changes it, and only within its size.
pub fn blocks(input: &[u8]) -> bool {
    use block::protocol::{Operation, Request, Response};
    let mut header = block::Header::default();
    let mut is_written = false;
    for part in crate::parts(input) {
        decoded::<Response>(part);
        if let Ok(Some(Operation::Read(read))) = Request::decode(part).map(|it| it.operation)
            && header.check_read(&read).is_ok()
        {
            assert!(read.range().end <= header.size_blocks);
        }

        let Some(command) = block::Command::from_bytes(part.to_vec().into()) else {
            continue;
        };
        let before = header;
        if header.apply(&command) != block::Verdict::Applied {
            assert_eq!(header, before);
        } else if let block::Command::Write(write) = &command {
            let mut changes = write.changes.iter();
            assert!(changes.all(|change| change.range().end <= header.size_blocks));
            is_written = true;
        }
        assert!((before.size_blocks..=block::VOLUME_BLOCKS_MAX).contains(&header.size_blocks));
        assert!(header.attachment.epoch >= before.attachment.epoch);
    }
    is_written
}
