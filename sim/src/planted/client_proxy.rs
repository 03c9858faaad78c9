//! Bugs in the client API: a proxy between a node's HTTP listener and its network. It edits request
//! heads or parts of responses into what a node with the bug would have understood or sent.
//!
//! Edits keep the length wherever another part of the message depends on it. Request bodies pass
//! unchanged.

use crate::env::task::spawn;
use bytes::{Bytes, BytesMut};
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Net, Stream};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

/// Buffer of the proxy in each direction, in bytes.
const PIPE_BYTES: usize = 64 << 10;
/// How requests begin.
const METHODS: [&[u8]; 4] = [b"GET /", b"PUT /", b"POST /", b"DELETE /"];
/// End of a request's head.
const HEAD_END: &[u8] = b"\r\n\r\n";
/// One in this many changes is hidden from a watcher.
const HIDDEN_ONE_IN: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientApiBug {
    /// While the node considers itself the leader, linearizable reads are sent as local ones.
    LocalReads,
    /// Session and sequence number of requests are hidden.
    NoSession,
    /// Stale reads claim to be fresh.
    ZeroAge,
    /// Some changes are hidden from watchers.
    HiddenChanges,
    /// Tokens are not revoked.
    KeptTokens,
    /// Range reads at an old revision read the current one.
    CurrentRevision,
}

/// A node's network with a proxy for client connections.
pub(super) struct ClientProxy {
    inner: Net,
    bug: ClientApiBug,
    /// Whether the node considers itself the leader.
    leads: Arc<AtomicBool>,
}

impl ClientProxy {
    /// Edits client connections of `inner`; `leads` tells whether the node considers itself the
    /// leader.
    pub(super) fn new(inner: Net, bug: ClientApiBug, leads: Arc<AtomicBool>) -> Self {
        ClientProxy { inner, bug, leads }
    }
}

impl NetDriver for ClientProxy {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (inner, bug, leads) = (self.inner.clone(), self.bug, Arc::clone(&self.leads));
        let address = address.to_owned();
        Box::pin(async move {
            let listener = inner.listen(&address).await?;
            if !address.ends_with(":8001") {
                return Ok(listener);
            }
            Ok(Box::new(ProxyListener {
                listener,
                bug,
                leads,
            }) as Box<dyn Listener>)
        })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (inner, address) = (self.inner.clone(), address.to_owned());
        Box::pin(async move { inner.connect(&address).await })
    }
}

/// The listener for clients.
struct ProxyListener {
    listener: Box<dyn Listener>,
    bug: ClientApiBug,
    /// Whether the node considers itself the leader.
    leads: Arc<AtomicBool>,
}

impl Listener for ProxyListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        let editor = ConnectionEditor {
            bug: self.bug,
            leads: Arc::clone(&self.leads),
            changes: 0,
        };
        let accepted = self.listener.accept();
        Box::pin(async move {
            let (stream, from) = accepted.await?;
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            drop(spawn(async move {
                // If one end closes or fails, the proxy closes the other.
                drop(pass(far, stream, editor).await);
            }));
            Ok((Box::new(near) as Stream, from))
        })
    }

    fn local_address(&self) -> String {
        self.listener.local_address()
    }
}

/// Forwards bytes in both directions, edited, until one side ends.
async fn pass(node: DuplexStream, wire: Stream, mut editor: ConnectionEditor) -> io::Result<()> {
    let (mut from_node, mut to_node) = tokio::io::split(node);
    let (mut from_wire, mut to_wire) = tokio::io::split(wire);
    let (mut answers, mut requests) = (BytesMut::new(), BytesMut::new());
    loop {
        tokio::select! {
            biased; // Responses first: the client waits for them.
            count = from_node.read_buf(&mut answers) => {
                if count? == 0 { return Ok(()) }
                editor.edit_answer(&mut answers);
                to_wire.write_all(&answers.split()).await?;
                to_wire.flush().await?;
            }
            count = from_wire.read_buf(&mut requests) => {
                if count? == 0 { return Ok(()) }
                while let Some(bytes) = editor.take_request(&mut requests) {
                    to_node.write_all(&bytes).await?;
                }
            }
        }
    }
}

/// Edits one connection.
struct ConnectionEditor {
    bug: ClientApiBug,
    /// Whether the node considers itself the leader.
    leads: Arc<AtomicBool>,
    /// Number of changes sent to watchers so far.
    changes: u64,
}

impl ConnectionEditor {
    /// Takes bytes that can be forwarded: the complete head of a request, edited, or anything else
    /// unchanged.
    fn take_request(&mut self, from: &mut BytesMut) -> Option<Bytes> {
        let begins = |method: &&[u8]| from.iter().zip(*method).all(|(a, b)| a == b);
        if from.is_empty() {
            return None;
        }
        if !METHODS.iter().any(begins) {
            return Some(from.split().freeze());
        }
        let end = find(from, HEAD_END)? + HEAD_END.len();
        let head = from.split_to(end);
        Some(match self.bug {
            ClientApiBug::LocalReads if self.leads.load(Ordering::Relaxed) => make_local_read(head),
            ClientApiBug::NoSession => hide_session(head),
            ClientApiBug::KeptTokens => list_tokens_instead(&head),
            ClientApiBug::CurrentRevision if head.starts_with(b"GET /v1/kv?") => {
                without_number(head, b"revision=")
            }
            _ => head.freeze(),
        })
    }

    /// Edits a part of the responses in place.
    fn edit_answer(&mut self, piece: &mut BytesMut) {
        match self.bug {
            ClientApiBug::ZeroAge => zero_age(piece),
            ClientApiBug::HiddenChanges => self.hide_changes(piece),
            _ => {}
        }
    }

    /// Turns some of the changes for a watcher into comments.
    fn hide_changes(&mut self, piece: &mut BytesMut) {
        const CHANGE: &[u8] = b"event: put\ndata: ";
        let mut at = 0;
        while let Some(place) = find(&piece[at..], CHANGE).map(|place| at + place) {
            at = place + CHANGE.len();
            self.changes += 1;
            if self.changes.is_multiple_of(HIDDEN_ONE_IN) {
                piece[place] = b':';
                piece[place + b"event: put\n".len()] = b':';
            }
        }
    }
}

/// The position of `what` in `bytes`.
fn find(bytes: &[u8], what: &[u8]) -> Option<usize> {
    bytes.windows(what.len()).position(|window| window == what)
}

/// Makes a read of a key without a consistency level a local read.
fn make_local_read(head: BytesMut) -> Bytes {
    let named = find(&head, b"consistency=").is_some();
    let Some(end) = find(&head, b" HTTP/1.1\r\n").filter(|_| !named) else {
        return head.freeze();
    };
    if !head.starts_with(b"GET /v1/kv/") {
        return head.freeze();
    }
    let mut edited = BytesMut::from(&head[..end]);
    edited.extend_from_slice(if head[..end].contains(&b'?') {
        b"&"
    } else {
        b"?"
    });
    edited.extend_from_slice(b"consistency=local");
    edited.extend_from_slice(&head[end..]);
    edited.freeze()
}

/// Renames the session headers, so that the node ignores them.
fn hide_session(mut head: BytesMut) -> Bytes {
    for name in [&b"\r\nseaworthy-session:"[..], b"\r\nseaworthy-seq:"] {
        if let Some(at) = find(&head.to_ascii_lowercase(), name) {
            head[at + 2] = b'x';
        }
    }
    head.freeze()
}

/// Replaces a request to revoke a token by a request for the list of tokens.
fn list_tokens_instead(head: &[u8]) -> Bytes {
    let end = find(head, b" HTTP/1.1\r\n").filter(|_| head.starts_with(b"DELETE /v1/tokens/"));
    match end {
        Some(end) => [b"GET /v1/tokens", &head[end..]].concat().into(),
        None => Bytes::copy_from_slice(head),
    }
}

/// Removes a parameter with a number from the query. `name` ends with `=`.
fn without_number(mut head: BytesMut, name: &[u8]) -> Bytes {
    let after = |separator: &[u8]| find(&head, &[separator, name].concat());
    if let Some(at) = after(b"&").or_else(|| after(b"?")) {
        let separator = head[at];
        let mut rest = head.split_off(at).split_off(1 + name.len());
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if rest[digits] == b'&' {
            rest[digits] = separator;
        }
        head.extend_from_slice(&rest[digits..]);
    }
    head.freeze()
}

/// Sets every age to zero, in headers and in JSON. Blanks keep the length: leading zeros would not
/// be valid JSON.
fn zero_age(piece: &mut BytesMut) {
    for age in [&b"seaworthy-age-ms: "[..], b"\"age_ms\":"] {
        let mut at = 0;
        while let Some(place) = find(&piece[at..], age).map(|place| at + place) {
            at = place + age.len();
            let digits = piece[at..]
                .iter()
                .take_while(|byte| byte.is_ascii_digit())
                .count();
            piece[at..at + digits].fill(b' ');
            if digits > 0 {
                piece[at + digits - 1] = b'0';
            }
        }
    }
}
