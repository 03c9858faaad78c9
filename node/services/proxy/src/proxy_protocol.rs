//! Reads the header of the PROXY protocol, versions 1 and 2, in which a TCP proxy names its client.

use proxy_header::{Error, ParseConfig, ProxyHeader};
use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Enough for the extensions of cloud load balancers, which are skipped.
pub const HEADER_BYTES_MAX: usize = 4 << 10;
/// `PROXY UNKNOWN` with its line end.
const HEADER_BYTES_MIN: usize = 15;

/// Returns the client, or none if the sender has opened the connection for itself. Reads no byte
/// beyond the header, so the stream needs no buffer afterwards.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let (mut bytes, mut length) = (Vec::new(), HEADER_BYTES_MIN);
    while length <= HEADER_BYTES_MAX {
        let filled = bytes.len();
        bytes.resize(length, 0);
        stream.read_exact(&mut bytes[filled..]).await?;
        match ProxyHeader::parse(&bytes, ParseConfig::default()) {
            Ok((header, _)) => return Ok(header.proxied_address().map(|address| address.source)),
            Err(Error::BufferTooShort) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
        // The first 16 bytes of version 2 end with the length of the rest. Version 1 is a line.
        length += match bytes[..] {
            [b'\r', .., high, low] if length == 16 => {
                usize::from(u16::from_be_bytes([high, low])).max(1)
            }
            _ => 1,
        };
    }
    Err(io::Error::other("the PROXY header is too long"))
}
