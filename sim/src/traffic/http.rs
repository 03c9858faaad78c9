//! As much of HTTP/1.1 as simulated callers and tasks need. It shares no code with the proxy.

use futures::FutureExt;
use rt::{Net, Stream};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

const BUFFER_BYTES: usize = 512;
const CHUNK_BYTES: usize = 5_000;

/// The head of a request or of a response.
#[derive(Debug, Default)]
pub(super) struct Head {
    /// The method and the path, or the version and the status.
    pub(super) words: [String; 2],
    /// With names in lower case. The values of a repeated header are joined.
    pub(super) headers: BTreeMap<String, String>,
}

impl Head {
    pub(super) fn new(first: &str, second: impl ToString) -> Self {
        Head {
            words: [first.to_owned(), second.to_string()],
            headers: BTreeMap::new(),
        }
    }

    pub(super) fn add(&mut self, name: &str, value: &str) {
        *self.headers.entry(name.to_lowercase()).or_default() += value.trim();
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }
}

/// How a body is sent.
#[derive(Clone, Copy, Default)]
pub(super) struct Framing {
    pub(super) is_chunked: bool,
    /// The sender fails in the middle of it.
    pub(super) breaks_off: bool,
    /// The sender is silent for this long in the middle of it.
    pub(super) pause: Duration,
}

/// Its errors have the kind `InvalidData` if bytes arrive that nobody has sent.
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

    /// The body of the response to a GET.
    pub(super) async fn get(&mut self, host: &str, path: &str) -> io::Result<Vec<u8>> {
        let mut request = Head::new("GET", path);
        request.add("host", host);
        self.write(&request, b"", Framing::default()).await?;
        let response = self.read_head().await?;
        self.read_body(&response).await
    }

    pub(super) async fn write(
        &mut self,
        head: &Head,
        body: &[u8],
        framing: Framing,
    ) -> io::Result<()> {
        // In a response, the third word is the reason phrase, which may be anything.
        let mut text = format!("{} {} HTTP/1.1\r\n", head.words[0], head.words[1]);
        text.extend(
            head.headers
                .iter()
                .map(|(name, value)| format!("{name}: {value}\r\n")),
        );
        let mut bytes = text.into_bytes();
        if framing.is_chunked && !body.is_empty() {
            bytes.extend(b"transfer-encoding: chunked\r\n\r\n");
            for chunk in body.chunks(CHUNK_BYTES).chain([&b""[..]]) {
                bytes
                    .extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
            }
        } else {
            bytes.extend(format!("content-length: {}\r\n\r\n", body.len()).as_bytes());
            bytes.extend(body);
        }
        if framing.breaks_off {
            self.0
                .write_all(&bytes[..bytes.len() - body.len() / 2 - 8])
                .await?;
            return Err(ErrorKind::ConnectionAborted.into());
        }
        if !framing.pause.is_zero() && !body.is_empty() {
            let rest = bytes.split_off(bytes.len() - body.len() / 2);
            self.0.write_all(&bytes).await?;
            madsim::time::sleep(framing.pause).await;
            bytes = rest;
        }
        self.0.write_all(&bytes).await
    }

    pub(super) async fn half_close(&mut self) -> io::Result<()> {
        self.0.shutdown().await
    }

    /// Waits until the other side sends no more.
    pub(super) async fn read_end(&mut self) -> io::Result<()> {
        match self.0.fill_buf().await? {
            [] => Ok(()),
            _ => Err(invalid("bytes after the last message")),
        }
    }

    pub(super) async fn read_head(&mut self) -> io::Result<Head> {
        let line = self.line().await?;
        let mut head = match Vec::from_iter(line.split(' '))[..] {
            // HTTP/2 has come by the next best route.
            ["PRI", ..] => return Err(ErrorKind::Unsupported.into()),
            [first, second, ..] if line.contains("HTTP/1.1") => Head::new(first, second),
            _ => return Err(invalid(&line)),
        };
        while let Some((name, value)) = self.line().await?.split_once(':') {
            head.add(name, value);
        }
        Ok(head)
    }

    pub(super) async fn read_body(&mut self, head: &Head) -> io::Result<Vec<u8>> {
        if head.get("transfer-encoding").is_none() {
            return self
                .read(head.get("content-length").unwrap_or("0"), 10)
                .await;
        }
        let mut body = Vec::new();
        loop {
            let length = self.line().await?;
            let chunk = self.read(length.trim(), 16).await?;
            self.line().await?;
            if chunk.is_empty() {
                return Ok(body);
            }
            body.extend(chunk);
        }
    }

    async fn read(&mut self, length: &str, radix: u32) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::from_str_radix(length, radix).map_err(|_| invalid(length))?];
        self.0.read_exact(&mut bytes).await?;
        Ok(bytes)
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

pub(super) fn invalid(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("unexpected: {what:.200}"))
}
