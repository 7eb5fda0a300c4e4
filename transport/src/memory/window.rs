//! The windows of a connection, as HTTP/2 has them: unread replies use up the credit of their stream and of their connection.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::lanes::{Ticket, Windows};

/// The window of a connection.
#[derive(Debug)]
pub(super) struct Window {
    free: Arc<Semaphore>,
    stream_bytes: u32,
}

/// The credit of one call.
pub(super) struct Credit {
    ticket: Ticket<Window>,
    free: Arc<Semaphore>,
}

/// The credit that one message uses until its receiver has read it.
pub(super) type Used = [OwnedSemaphorePermit; 2];

impl Window {
    pub(super) fn new(windows: Windows, divisor: u32) -> Self {
        let divisor = divisor.clamp(1, windows.stream);
        let free = Arc::new(Semaphore::new((windows.connection / divisor) as usize));
        Window { free, stream_bytes: windows.stream / divisor }
    }
}

impl Credit {
    pub(super) fn new(ticket: Ticket<Window>) -> Self {
        Credit { free: Arc::new(Semaphore::new(ticket.connection.stream_bytes as usize)), ticket }
    }

    /// Waits until there is room for a message. A larger one than the stream's window takes all of it.
    pub(super) async fn take(&self, bytes: usize) -> Used {
        let window = &self.ticket.connection;
        let bytes = bytes.clamp(1, window.stream_bytes as usize) as u32;
        let take = async |free: &Arc<Semaphore>| {
            free.clone().acquire_many_owned(bytes).await.expect("nobody closes a window")
        };
        [take(&self.free).await, take(&window.free).await]
    }
}
