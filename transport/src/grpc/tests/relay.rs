//! A relay between client and server. Each direction can be stopped on its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lovebird_core::ports::runtime::{self, Task};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The directions that are open. The relay does not read from a closed direction, so the bytes stay in the sender's socket.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Directions {
    pub(super) requests: bool,
    pub(super) replies: bool,
}

/// Listens on its own port and copies bytes to the server and back.
pub(super) struct Relay {
    pub(super) address: String,
    open: watch::Sender<Directions>,
    connections: Arc<AtomicUsize>,
    task: Task,
}

impl Relay {
    pub(super) async fn to(server: String) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (open, opened) = watch::channel(Directions { requests: true, replies: true });
        let connections = Arc::new(AtomicUsize::new(0));
        let count = connections.clone();
        let task = runtime::spawn(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                count.fetch_add(1, Ordering::SeqCst);
                // If the relay cannot reach the server, it closes the client's connection.
                let Ok(server) = TcpStream::connect(&server).await else { continue };
                let ((from_client, to_client), (from_server, to_server)) =
                    (client.into_split(), server.into_split());
                runtime::spawn(pass(from_client, to_server, opened.clone(), |open| open.requests));
                runtime::spawn(pass(from_server, to_client, opened.clone(), |open| open.replies));
            }
        });
        Relay { address, open, connections, task }
    }

    /// Opens or closes each direction.
    pub(super) fn set(&self, requests: bool, replies: bool) {
        self.open.send_replace(Directions { requests, replies });
    }

    /// Number of connections so far.
    pub(super) fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut open: watch::Receiver<Directions>,
    carries: fn(&Directions) -> bool,
) {
    let mut bytes = vec![0; 1 << 16];
    loop {
        let count = match from.read(&mut bytes).await {
            Ok(0) | Err(_) => return,
            Ok(count) => count,
        };
        // Waiting fails if the test has ended and dropped the relay.
        if open.wait_for(carries).await.is_err() || to.write_all(&bytes[..count]).await.is_err() {
            return;
        }
    }
}
