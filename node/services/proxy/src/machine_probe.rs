//! Both ends of the probes with which machines judge each other.
//!
//! A probe is a new TCP connection that ends at the proxy:
//!
//! ```text
//!   --> PREFACE, cluster, worker, size      all small, so they pass a path with a broken MTU
//!   <-- 0 (another machine) | 1, Greeting
//!   --> size bytes                          at least one full-size packet
//!   <-- size bytes
//! ```
//!
//! It goes to the proxy's probe port, or to a published port. There the proxy cannot wait for the
//! preface, because many servers speak first. So it recognizes probes by their source port.

use crate::links::split;
use base::types::{ClusterId, WorkerId};
use rt::Stream;
use serde::{Deserialize, Serialize};
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::ops::Range;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

/// The source ports of probes of published ports. No operating system or NAT gateway gives a port
/// below 1024 to a client, and NFS and rsh choose theirs above 511.
pub const SOURCE_PORTS: Range<u16> = 416..432;

const PREFACE: [u8; 4] = *b"\0PRB";
/// A jumbo frame.
const PAYLOAD_BYTES_MAX: u16 = 9_000;
/// An Ethernet frame, for a socket whose segment size is unknown.
const PAYLOAD_BYTES_DEFAULT: u16 = 1_500;

/// Where and as whom a proxy answers probes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeEndpoint {
    pub identity: MachineIdentity,
    pub host: String,
    pub port: u16,
    /// See [`Greeting::public_address`].
    pub public_address: Option<IpAddr>,
}

/// The machine that a probe is meant for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineIdentity {
    pub cluster: ClusterId,
    pub worker: WorkerId,
}

/// What else can be probed on a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Greeting {
    /// Its own address on the network of the floating IPs.
    pub public_address: Option<IpAddr>,
    /// Some of the published ports on which its proxy listens. None of them while clients use all
    /// of its connections: that is no fault of the machine.
    pub ports: Vec<u16>,
}

/// Whether a connection from `host:port` to a published port is a probe.
pub(crate) fn is_probe(peer: &str) -> bool {
    split(peer).is_some_and(|(_, port)| SOURCE_PORTS.contains(&port))
}

/// Exchanges the small messages. None if another machine responds.
pub async fn greet(
    stream: &mut Stream,
    identity: MachineIdentity,
    payload_bytes: u16,
) -> io::Result<Option<Greeting>> {
    let mut request = PREFACE.to_vec();
    request.extend(identity.cluster.0.to_be_bytes());
    request.extend(identity.worker.0.to_be_bytes());
    request.extend(payload_bytes.to_be_bytes());
    stream.write_all(&request).await?;

    // Nothing follows the greeting before the payload is sent, so the buffer may be dropped.
    let mut response = BufReader::with_capacity(64, stream);
    if response.read_u8().await? != 1 {
        return Ok(None);
    }
    let address = Ipv6Addr::from_bits(response.read_u128().await?);
    let mut ports = Vec::new();
    for _ in 0..response.read_u8().await? {
        ports.push(response.read_u16().await?);
    }
    Ok(Some(Greeting {
        public_address: (!address.is_unspecified()).then(|| address.to_canonical()),
        ports,
    }))
}

/// The size of a payload that fills one packet of this connection.
pub fn full_packet_bytes(stream: &Stream) -> u16 {
    let bytes = rt::net::segment_bytes(stream).unwrap_or(PAYLOAD_BYTES_DEFAULT.into());
    u16::try_from(bytes).map_or(PAYLOAD_BYTES_MAX, |bytes| bytes.min(PAYLOAD_BYTES_MAX))
}

/// Sends the payload that [`greet`] has announced, and waits for its return.
pub async fn echo(stream: &mut Stream, payload_bytes: u16) -> io::Result<()> {
    let mut payload = vec![0; payload_bytes.into()];
    stream.write_all(&payload).await?;
    stream.read_exact(&mut payload).await.map(drop)
}

/// Answers one probe.
pub(crate) async fn serve(
    mut stream: Stream,
    own: Option<MachineIdentity>,
    greeting: Greeting,
) -> io::Result<()> {
    let mut request = [0; PREFACE.len() + 18];
    stream.read_exact(&mut request).await?;
    let Some(mut fields) = request.strip_prefix(&PREFACE) else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let meant = MachineIdentity {
        cluster: ClusterId(fields.read_u64().await?),
        worker: WorkerId(fields.read_u64().await?),
    };
    let payload_bytes = fields.read_u16().await?.min(PAYLOAD_BYTES_MAX);
    if own != Some(meant) {
        return stream.write_all(&[0]).await;
    }

    stream.write_all(&encode(&greeting)).await?;
    let mut payload = vec![0; payload_bytes.into()];
    stream.read_exact(&mut payload).await?;
    stream.write_all(&payload).await?;

    // The prober closes first. In TIME_WAIT, this end could refuse the next use of its source port.
    stream.read_u8().await.map(drop)
}

fn encode(greeting: &Greeting) -> Vec<u8> {
    let address = match greeting.public_address {
        None => Ipv6Addr::UNSPECIFIED,
        Some(IpAddr::V4(address)) => address.to_ipv6_mapped(),
        Some(IpAddr::V6(address)) => address,
    };
    let count = u8::try_from(greeting.ports.len()).unwrap_or(u8::MAX);

    let mut bytes = vec![1];
    bytes.extend(address.octets());
    bytes.push(count);
    for port in &greeting.ports[..count.into()] {
        bytes.extend(port.to_be_bytes());
    }
    bytes
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "`tokio::test` builds a runtime")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_machine_that_is_meant_describes_itself() {
        let identity = |worker| MachineIdentity {
            cluster: ClusterId(7),
            worker: WorkerId(worker),
        };
        let greeting = Greeting {
            public_address: Some([192, 0, 2, 1].into()),
            ports: vec![443, 80],
        };

        for (meant, expected) in [(1, Some(greeting.clone())), (2, None)] {
            let (near, far) = tokio::io::duplex(100);
            let serving = serve(Box::new(far), Some(identity(1)), greeting.clone());
            let probing = async move {
                let mut near: Stream = Box::new(near);
                let found = greet(&mut near, identity(meant), 1_500).await.unwrap();
                assert_eq!(echo(&mut near, 1_500).await.is_ok(), found.is_some());
                found
            };
            assert_eq!(tokio::join!(probing, serving).0, expected);
        }
    }
}
