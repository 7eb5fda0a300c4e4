//! Learns how many streams a server allows on one connection, so that further calls can take another connection.
//!
//! The HTTP/2 library lets such calls wait in silence, and does not tell the limit. A node's own port allows plenty. But a host that
//! shares its port may not: `axum::serve` allows 200. Each server names its limit in its first frame (RFC 9113, sections 3.4 and 6.5).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Semaphore, SemaphorePermit};

/// This many calls may begin before the limit is known. The standard asks each server to allow at least 100.
const EARLY_CALLS: usize = 32;

const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS_FRAME: u8 = 4;
const SETTING_BYTES: usize = 6;
const MAX_CONCURRENT_STREAMS: [u8; 2] = [0, 3];

/// A longer first frame is not read, and counts as naming no limit. Real servers send fewer than ten settings.
const SETTINGS_BYTES_MAX: usize = 64 * SETTING_BYTES;

/// The limit of the server at one address, as its latest connection has named it.
#[derive(Debug)]
pub(crate) struct StreamLimit {
    streams: AtomicUsize,
    /// Closed once the limit is known.
    early_calls: Semaphore,
}

impl Default for StreamLimit {
    fn default() -> Self {
        StreamLimit { streams: AtomicUsize::new(usize::MAX), early_calls: Semaphore::new(EARLY_CALLS) }
    }
}

impl StreamLimit {
    /// Waits until one more call may begin. Keep the result until the server has answered that call.
    pub(crate) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        self.early_calls.acquire().await.ok()
    }

    pub(crate) fn get(&self) -> usize {
        self.streams.load(Ordering::Relaxed)
    }

    /// Learns the limit from the bytes that HTTP/2 reads from this socket.
    pub(crate) fn learn_from<S>(self: &Arc<Self>, socket: S) -> Observed<S> {
        Observed { socket, first_bytes: Some((Vec::new(), self.clone())) }
    }
}

/// The limit in the first bytes of a server. `None` if its first frame is not complete yet.
fn limit_in(first_bytes: &[u8]) -> Option<usize> {
    let (&[high, middle, low, kind, ..], rest) = first_bytes.split_first_chunk::<FRAME_HEADER_BYTES>()?;
    let length = u32::from_be_bytes([0, high, middle, low]) as usize;
    if kind != SETTINGS_FRAME || length > SETTINGS_BYTES_MAX {
        return Some(usize::MAX);
    }
    let settings = rest.get(..length)?.as_chunks::<SETTING_BYTES>().0;
    let named = settings.iter().rfind(|setting| setting.starts_with(&MAX_CONCURRENT_STREAMS));
    // A limit of 0 lasts only briefly, and further connections would not help.
    let limit =
        named.map(|&[_, _, value @ ..]| u32::from_be_bytes(value) as usize).filter(|limit| *limit > 0);
    Some(limit.unwrap_or(usize::MAX))
}

/// A client's socket, which sets a [`StreamLimit`] from the server's first frame.
pub(crate) struct Observed<S> {
    socket: S,
    /// The bytes read so far, and the limit to set. `None` once the first frame is complete.
    first_bytes: Option<(Vec<u8>, Arc<StreamLimit>)>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(cx, into))?;
        if let Some((bytes, limit)) = &mut self.first_bytes {
            bytes.extend_from_slice(&into.filled()[before..]);
            if let Some(streams) = limit_in(bytes) {
                limit.streams.store(streams, Ordering::Relaxed);
                limit.early_calls.close();
                self.first_bytes = None;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_known_with_the_last_byte_of_the_first_frame() {
        let frame = [0, 0, 12, 4, 0, 0, 0, 0, 0, 0, 4, 0, 16, 0, 0, 0, 3, 0, 0, 0, 200];
        assert!((0..frame.len()).all(|end| limit_in(&frame[..end]).is_none()));
        assert_eq!(limit_in(&frame), Some(200));
        assert_eq!(limit_in(&[&frame[..], &[0, 3, 0, 0, 0, 1]].concat()), Some(200));
    }

    #[test]
    fn a_server_that_names_no_limit_has_none() {
        assert_eq!(limit_in(&[0, 0, 0, 4, 0, 0, 0, 0, 0]), Some(usize::MAX));
        assert_eq!(limit_in(&[0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0]), Some(usize::MAX));
        assert_eq!(limit_in(b"HTTP/1.1 400 Bad Request"), Some(usize::MAX));
    }
}
