//! Joins the frames of a burst into one write to the socket, so that a node's groups share their packets.
//!
//! The HTTP/2 library writes and flushes each frame of 256 bytes or more by itself. So here, a flush within a burst only promises to
//! wake the connection's task. The library flushes again in each poll. **No other protocol may use this socket**: it would flush only once.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use lovebird_core::ports::runtime::{Instant, after_turn};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// No heartbeat can overtake gathered bytes, so there are at most this many.
const GATHERED_BYTES_MAX: usize = 32 << 10;

/// After this time, any poll sends the gathered bytes. The turn may last because a task blocks its thread.
const TURN_MAX: Duration = Duration::from_millis(20);

/// Two writes within this time begin a burst.
const GAP_MAX: Duration = Duration::from_micros(50);

/// Gathering costs one more poll. So a burst ends after this many writes in a row that found no company.
const LONE_WRITES_MAX: u32 = 8;

/// A socket that gathers small writes.
pub(crate) struct Gathering<S: AsyncWrite + Unpin> {
    socket: S,
    /// The end of the last write that was not gathered.
    written: Option<Instant>,
    lone_writes: u32,
    gathered: Option<Gathered>,
}

struct Gathered {
    bytes: Vec<u8>,
    since: Instant,
    has_turn_ended: Arc<AtomicBool>,
}

impl Gathered {
    fn begin(cx: &Context<'_>) -> Self {
        let has_turn_ended = Arc::new(AtomicBool::new(false));
        let (flag, waker) = (has_turn_ended.clone(), cx.waker().clone());
        after_turn(move || {
            flag.store(true, Ordering::Release);
            waker.wake_by_ref();
        });
        Gathered { bytes: Vec::new(), since: Instant::now(), has_turn_ended }
    }

    fn is_due(&self) -> bool {
        self.has_turn_ended.load(Ordering::Acquire) || self.since.until(Instant::now()) > TURN_MAX
    }
}

impl<S: AsyncWrite + Unpin> Gathering<S> {
    pub(crate) fn new(socket: S) -> Self {
        Gathering { socket, written: None, lone_writes: LONE_WRITES_MAX, gathered: None }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(Gathered { bytes, .. }) = self.gathered.as_mut().filter(|it| !it.bytes.is_empty()) {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, bytes))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => drop(bytes.drain(..sent)),
            }
        }
        self.gathered = None;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gathering<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length: usize = slices.iter().map(|slice| slice.len()).sum();
        if self.gathered.as_ref().is_some_and(|it| it.bytes.len() + length > GATHERED_BYTES_MAX) {
            ready!(self.poll_send(cx))?;
        }
        let has_company = self.gathered.is_some()
            || self.written.take().is_some_and(|at| at.until(Instant::now()) < GAP_MAX);
        self.lone_writes = if has_company { 0 } else { self.lone_writes.saturating_add(1) };
        if self.lone_writes > LONE_WRITES_MAX || length > GATHERED_BYTES_MAX {
            let result = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
            self.written = Some(Instant::now());
            return result;
        }
        let gathered = self.gathered.get_or_insert_with(|| Gathered::begin(cx));
        slices.iter().for_each(|slice| gathered.bytes.extend_from_slice(slice));
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.gathered.as_ref().is_some_and(Gathered::is_due) {
            ready!(self.poll_send(cx))?;
        }
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

/// A reply still leaves if its connection is closed in the same turn.
impl<S: AsyncWrite + Unpin> Drop for Gathering<S> {
    fn drop(&mut self) {
        drop(self.poll_send(&mut Context::from_waker(Waker::noop())));
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Gathering<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, into)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn in_burst<S: AsyncWrite + Unpin>(socket: S) -> Gathering<S> {
        Gathering { socket, written: None, lone_writes: 0, gathered: None }
    }

    #[tokio::test]
    async fn a_lone_frame_leaves_at_once_and_a_burst_after_the_turn() {
        let mut lone = Gathering::new(Vec::new());
        lone.write_all(b"a").await.unwrap();
        assert_eq!(lone.socket, b"a");

        let mut busy = in_burst(Vec::new());
        busy.write_all(b"a").await.unwrap();
        busy.write_all(b"b").await.unwrap();
        assert_eq!(busy.socket, b"");
        // Like the HTTP/2 library, this flushes in each poll, and relies on a wake.
        std::future::poll_fn(|cx| {
            assert!(Pin::new(&mut busy).poll_flush(cx).is_ready());
            if busy.socket == b"ab" { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    #[tokio::test]
    async fn a_turn_that_never_ends_holds_no_bytes_back() {
        let mut busy = in_burst(Vec::new());
        busy.write_all(b"a").await.unwrap();
        lovebird_core::ports::runtime::rest(TURN_MAX * 2);
        busy.flush().await.unwrap();
        assert_eq!(busy.socket, b"a");
    }

    #[tokio::test]
    async fn a_dropped_socket_sends_what_it_has_gathered() {
        let mut sent = Vec::new();
        in_burst(&mut sent).write_all(b"a").await.unwrap();
        assert_eq!(sent, b"a");
    }

    #[tokio::test]
    async fn a_narrow_socket_slows_the_writer_and_gets_all_bytes_in_order() {
        let (near, mut far) = tokio::io::duplex(700);
        let frames: Vec<Vec<u8>> =
            (0..99).map(|n| vec![n as u8; [300, 9_000, 20_000, 40_000, 1][n % 5]]).collect();
        let mut writing = Box::pin(async {
            let mut socket = in_burst(near);
            for frame in &frames {
                socket.write_all(frame).await.unwrap();
                socket.flush().await.unwrap();
                assert!(socket.gathered.as_ref().is_none_or(|it| it.bytes.len() <= GATHERED_BYTES_MAX));
            }
            socket.write_all(b"end").await.unwrap();
            socket.shutdown().await.unwrap();
        });
        assert!((&mut writing).now_or_never().is_none());
        let mut read = Vec::new();
        tokio::join!(writing, far.read_to_end(&mut read)).1.unwrap();
        assert!(read.strip_suffix(b"end") == Some(&frames.concat()));
    }
}
