//! As much of HTTP/1.1 as simulated callers and tasks need. It shares no code with the proxy.

use futures::FutureExt;
use rt::{Net, Stream};
use std::io::{self, ErrorKind};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

const BUFFER_BYTES: usize = 512;

/// What a request tells its task. It is the path, which proxies do not change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Order {
    pub(super) id: u64,
    pub(super) is_post: bool,
    pub(super) needs_upstreams: bool,
}

impl Order {
    fn path(self) -> String {
        format!("/{}/{}/{}", self.id, self.is_post, self.needs_upstreams)
    }

    fn parse(path: &str) -> Option<Order> {
        let mut parts = path.rsplit('/');
        Some(Order {
            needs_upstreams: parts.next()?.parse().ok()?,
            is_post: parts.next()?.parse().ok()?,
            id: parts.next()?.parse().ok()?,
        })
    }
}

/// How the requests to a service begin.
#[derive(Clone, Copy)]
pub(super) struct Head<'a> {
    pub(super) method: &'a str,
    pub(super) host: &'a str,
    /// The path of the route.
    pub(super) prefix: &'a str,
}

pub(super) struct Connection(BufReader<Stream>);

impl Connection {
    pub(super) fn new(stream: Stream) -> Self {
        Connection(BufReader::with_capacity(BUFFER_BYTES, stream))
    }

    pub(super) async fn open(net: &Net, address: &str) -> io::Result<Self> {
        net.connect(address).await.map(Connection::new)
    }

    /// Whether the other side has not closed it, as far as is known here.
    pub(super) fn is_open(&mut self) -> bool {
        self.0.fill_buf().now_or_never().is_none()
    }

    /// Sends a request, and returns the status of its response.
    pub(super) async fn call(&mut self, head: Head<'_>, order: Order) -> io::Result<u16> {
        let (prefix, path) = (head.prefix.trim_end_matches('/'), order.path());
        let (method, host) = (head.method, head.host);
        self.write(format!("{method} {prefix}{path} HTTP/1.1\r\nHost: {host}"))
            .await?;
        let status = self.read().await?.0.parse();
        status.map_err(|_| ErrorKind::InvalidData.into())
    }

    /// The body of the response to a GET.
    pub(super) async fn get(&mut self, host: &str, path: &str) -> io::Result<Vec<u8>> {
        self.write(format!("GET {path} HTTP/1.1\r\nHost: {host}"))
            .await?;
        Ok(self.read().await?.1)
    }

    pub(super) async fn next_request(&mut self) -> io::Result<Order> {
        Order::parse(&self.read().await?.0).ok_or(ErrorKind::InvalidData.into())
    }

    pub(super) async fn respond(&mut self, status: u16) -> io::Result<()> {
        self.write(format!("HTTP/1.1 {status} Simulated")).await
    }

    async fn write(&mut self, mut head: String) -> io::Result<()> {
        head += "\r\nContent-Length: 0\r\n\r\n";
        self.0.write_all(head.as_bytes()).await
    }

    /// Reads a message, and returns its second word (the path or the status) and its body.
    async fn read(&mut self) -> io::Result<(String, Vec<u8>)> {
        let (first, mut length) = (self.line().await?, 0);
        while let Some((name, value)) = self.line().await?.split_once(':') {
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse().map_err(io::Error::other)?;
            }
        }
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).await?;
        Ok((first.split(' ').nth(1).unwrap_or_default().to_owned(), body))
    }

    async fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        if line.ends_with('\n') {
            Ok(line)
        } else {
            Err(ErrorKind::UnexpectedEof.into())
        }
    }
}
