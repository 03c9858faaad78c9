//! Reads the frames that nodes send to each other: consensus messages, and refused connections.
//!
//! It is below all planted bugs on the network, and changes neither bytes nor order nor time. It
//! cannot read connections that use TLS.

use crate::trace::Recorder;
use bytes::BytesMut;
use replica::message::RaftMessage;
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Net, Stream};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use transport::wire::frame;
use transport::wire::frame::{Frame, Kind};
use transport::wire::{Hello, Reject};

/// Longest frame, in bytes: practically unlimited.
const FRAME_BYTES_MAX: usize = 256 << 20;
/// The first bytes that a client of TLS sends. No first frame starts with them.
const TLS_START: [u8; 3] = [0x16, 3, 1];

/// The network of the node on the machine `name`, with a reader on each connection that it opens to
/// a peer.
pub fn with_frame_reader(net: Net, name: &str, recorder: &Recorder) -> Net {
    recorder.follow_disk(name);
    Net::new(FrameReader {
        net,
        name: name.to_owned(),
        recorder: recorder.clone(),
    })
}

/// A network whose frames are read.
struct FrameReader {
    net: Net,
    /// The node's machine.
    name: String,
    recorder: Recorder,
}

impl NetDriver for FrameReader {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (net, address) = (self.net.clone(), address.to_owned());
        Box::pin(async move { net.listen(&address).await })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (net, address) = (self.net.clone(), address.to_owned());
        let (name, recorder) = (self.name.clone(), self.recorder.clone());
        Box::pin(async move {
            let stream = net.connect(&address).await?;
            if !address.ends_with(":8101") {
                return Ok(stream);
            }
            Ok(Box::new(FrameReaderStream {
                stream,
                name,
                recorder,
                sent: BytesMut::new(),
                answer: Some(BytesMut::new()),
                hello: None,
                is_encrypted: false,
            }) as Stream)
        })
    }
}

/// A connection whose frames are read.
struct FrameReaderStream {
    stream: Stream,
    /// The caller's machine.
    name: String,
    recorder: Recorder,
    /// Sent bytes that are not a whole frame yet.
    sent: BytesMut,
    /// Bytes of the first response, until it is complete.
    answer: Option<BytesMut>,
    /// The first frame of the connection.
    hello: Option<Hello>,
    is_encrypted: bool,
}

impl FrameReaderStream {
    fn on_sent(&mut self, bytes: &[u8]) {
        if self.is_encrypted {
            return;
        }
        self.sent.extend_from_slice(bytes);
        if self.hello.is_none() && self.sent.starts_with(&TLS_START) {
            (self.is_encrypted, self.answer) = (true, None);
            return;
        }
        while let Some(frame) = take_frame(&mut self.sent) {
            match frame.kind {
                Kind::Hello => self.hello = frame.open(Kind::Hello, "a greeting").ok(),
                Kind::Raft => {
                    let message = frame.open::<RaftMessage>(Kind::Raft, "a message");
                    if let Ok(message) = message {
                        self.recorder.sent(&self.name, &message);
                    }
                }
                _ => {}
            }
        }
    }

    /// Processes received bytes. Only the first frame matters: it tells whether the caller is
    /// accepted.
    fn on_received(&mut self, bytes: &[u8]) {
        let Some(answer) = &mut self.answer else {
            return;
        };
        answer.extend_from_slice(bytes);
        let Some(frame) = take_frame(answer) else {
            return;
        };
        self.answer = None;
        if let Some(hello) = &self.hello
            && let Ok(reject) = frame.open::<Reject>(Kind::Reject, "a refusal")
        {
            self.recorder.connection_refused(&self.name, hello, &reject);
        }
    }
}

/// Takes a whole frame. Ignores invalid ones: the receiver reports them.
fn take_frame(from: &mut BytesMut) -> Option<Frame> {
    frame::decode(from, FRAME_BYTES_MAX).ok().flatten()
}

impl AsyncRead for FrameReaderStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if matches!(read, Poll::Ready(Ok(()))) && self.answer.is_some() {
            self.on_received(&buffer.filled()[before..]);
        }
        read
    }
}

impl AsyncWrite for FrameReaderStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        if let Poll::Ready(Ok(count)) = written {
            self.on_sent(&bytes[..count]);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
