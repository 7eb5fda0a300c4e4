//! Carries a streamed image between a store's thread and a task of the network, in [blocks](super::blocks).
//!
//! A streamed image goes from a leader's export straight into a follower's import, without a file on either node.
//! Where a job must not wait for a task, the queue takes the whole image.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{Semaphore, mpsc};

use super::blocks::{BLOCK_BYTES, Encoder};
use super::pace::Slice;
use crate::monitoring::load::Load;
use crate::ports::runtime::{self, Instant};

const QUEUED_BLOCKS: usize = 8;

/// A waiting thread looks at its queue at this interval.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A store grows while a view is open. So an export gives up once its receiver is [`LAG_MAX`] behind this rate.
const BYTES_PER_SECOND_MIN: f64 = (16 << 20) as f64;
const LAG_MAX: Duration = Duration::from_secs(3);

/// Fails if a job should end.
pub(crate) type GoesOn<'a> = &'a dyn Fn() -> io::Result<()>;

pub(crate) fn queue<T>() -> (mpsc::Sender<T>, mpsc::Receiver<T>) {
    mpsc::channel(if runtime::jobs_run_beside_tasks() { QUEUED_BLOCKS } else { Semaphore::MAX_PERMITS })
}

pub(crate) struct Block {
    pub(crate) bytes: Bytes,
    /// It is 0 only in the last block.
    pub(crate) content_bytes: usize,
}

/// The end into which an export writes.
pub(super) struct Writer<'a> {
    queue: mpsc::Sender<Block>,
    encoder: Encoder,
    content: Vec<u8>,
    slice: Slice,
    lag: Duration,
    /// Whether the store has changed since the export began. Until then, the view costs nothing.
    is_written: &'a dyn Fn() -> bool,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        queue: mpsc::Sender<Block>,
        load: &Arc<Load>,
        is_written: &'a dyn Fn() -> bool,
    ) -> Self {
        let slice = Slice::begin(load);
        Writer {
            queue,
            encoder: Encoder::default(),
            content: Vec::new(),
            slice,
            lag: Duration::ZERO,
            is_written,
        }
    }

    /// Without this call, the receiver refuses the image.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        self.send_block()
    }

    fn send_block(&mut self) -> io::Result<()> {
        let block = Block { bytes: self.encoder.block(&self.content), content_bytes: self.content.len() };
        self.content.clear();
        self.slice.rest();
        let allowed = Duration::from_secs_f64(block.content_bytes as f64 / BYTES_PER_SECOND_MIN);
        self.lag = self.lag.saturating_sub(allowed);
        while self.queue.capacity() == 0 && !self.queue.is_closed() {
            if self.lag > LAG_MAX {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the receiver is too slow"));
            }
            let begun = Instant::now();
            runtime::rest(POLL_INTERVAL);
            if (self.is_written)() {
                self.lag += begun.until(Instant::now());
            }
        }
        self.slice.begin_again();
        self.queue.try_send(block).map_err(|_| ended())
    }
}

impl Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.queue.is_closed() {
            return Err(ended());
        }
        if self.content.len() == BLOCK_BYTES {
            self.send_block()?;
        } else if bytes.is_empty() {
            self.slice.rest();
        }
        self.content.write(&bytes[..bytes.len().min(BLOCK_BYTES - self.content.len())])
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.content.is_empty() { Ok(()) } else { self.send_block() }
    }
}

/// The end from which an import reads. The network may have cut the blocks anywhere.
pub(super) struct Reader<'a> {
    queue: mpsc::Receiver<Bytes>,
    chunk: Bytes,
    slice: Slice,
    goes_on: GoesOn<'a>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(queue: mpsc::Receiver<Bytes>, load: &Arc<Load>, goes_on: GoesOn<'a>) -> Self {
        Reader { queue, chunk: Bytes::new(), slice: Slice::begin(load), goes_on }
    }
}

impl Read for Reader<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() {
            self.slice.rest();
        }
        while self.chunk.is_empty() {
            (self.goes_on)()?;
            match self.queue.try_recv() {
                Ok(chunk) => self.chunk = chunk,
                Err(TryRecvError::Empty) => runtime::rest(POLL_INTERVAL),
                Err(TryRecvError::Disconnected) => return Err(ended()),
            }
            self.slice.begin_again();
        }
        (&mut self.chunk).reader().read(bytes)
    }
}

fn ended() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the transfer ended before the image was complete")
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::monitoring::metrics::Labels;

    #[test]
    fn an_export_gives_up_on_a_receiver_that_lags() {
        let (sender, blocks) = queue();
        let mut writer = Writer::new(sender, &Arc::new(Load::new(&Labels::default())), &|| true);
        writer.write_all(&vec![0; (QUEUED_BLOCKS + 1) * BLOCK_BYTES]).unwrap();
        writer.lag = LAG_MAX;
        assert_eq!(writer.finish().unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(blocks.len(), QUEUED_BLOCKS);
    }
}
