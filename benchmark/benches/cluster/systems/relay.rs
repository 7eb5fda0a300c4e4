//! Puts a distance in front of a port. Unlike the kernel's `netem`, this needs no privileges. It loses nothing, and has no limit of bandwidth.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Forwards all connections to `target`, until this future is dropped.
pub(super) async fn relay(listener: TcpListener, target: String, round_trip: Duration) {
    let mut connections = JoinSet::new();
    while let Ok((socket, _)) = listener.accept().await {
        connections.spawn(connect(socket, target.clone(), round_trip / 2));
    }
}

/// An error closes both sockets, so the two ends learn of it.
async fn connect(mut near: TcpStream, target: String, delay: Duration) -> io::Result<()> {
    let mut far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (from_near, to_near) = near.split();
    let (from_far, to_far) = far.split();
    tokio::try_join!(forward(from_near, to_far, delay), forward(from_far, to_near, delay)).map(drop)
}

async fn forward(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, delay: Duration) -> io::Result<()> {
    let (sender, mut under_way) = mpsc::unbounded_channel();
    let read = async move {
        let mut buffer = vec![0; 64 << 10];
        while let length @ 1.. = from.read(&mut buffer).await? {
            sender
                .send((Instant::now() + delay, Bytes::copy_from_slice(&buffer[..length])))
                .map_err(io::Error::other)?;
        }
        Ok(())
    };
    let write = async {
        while let Some((due, bytes)) = under_way.recv().await {
            sleep_until(due).await;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}
