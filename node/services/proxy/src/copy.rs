//! Copies one direction of a connection.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The buffer while messages are small. Most connections never need another.
const SMALL_BYTES: usize = 8 << 10;
/// The buffer for bulk data, whose cost is mostly per system call.
const LARGE_BYTES: usize = crate::tunnel::FRAME_BYTES_MAX;

/// Copies until the sender stops sending, and then tells the receiver. Counts in `moved`, and calls
/// `each` for each part.
pub(crate) async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    moved: &AtomicU64,
    each: impl Fn(),
) -> io::Result<()> {
    let mut buffer = Vec::<u8>::with_capacity(SMALL_BYTES);
    loop {
        let length = from.read_buf(&mut buffer).await?;
        if length == 0 {
            return to.shutdown().await;
        }
        each();
        to.write_all(&buffer).await?;
        moved.fetch_add(length as u64, Ordering::Relaxed);
        to.flush().await?; // TLS keeps what the socket has not taken.
        buffer.clear();
        let capacity = if length < SMALL_BYTES {
            SMALL_BYTES
        } else {
            LARGE_BYTES
        };
        if buffer.capacity() != capacity {
            buffer = Vec::with_capacity(capacity);
        }
    }
}
