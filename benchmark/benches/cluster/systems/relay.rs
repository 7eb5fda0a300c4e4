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

use crate::process::free_ports;
use crate::system::Outcome;

/// The relays in front of the ports of one system. Dropping this value ends them.
#[derive(Debug, Default)]
pub(super) struct Relays(JoinSet<()>);

impl Relays {
    /// Returns the address on which a program must listen to be reached at `address`, after `round_trip` if there is one.
    pub(super) async fn behind(&mut self, address: &str, round_trip: Option<Duration>) -> Outcome<String> {
        let Some(round_trip) = round_trip else { return Ok(address.to_owned()) };
        let [port] = free_ports()?;
        let behind = format!("127.0.0.1:{port}");
        self.0.spawn(relay(TcpListener::bind(address).await?, behind.clone(), round_trip));
        Ok(behind)
    }
}

/// The median time in which a byte returns through a relay. The relay's timers make that longer than `round_trip`.
pub(crate) async fn measured_round_trip(round_trip: Duration) -> Outcome<Duration> {
    let ([port], mut relays) = (free_ports()?, Relays::default());
    let address = format!("127.0.0.1:{port}");
    let listener = TcpListener::bind(relays.behind(&address, Some(round_trip)).await?).await?;
    let mut near = TcpStream::connect(address).await?;
    let (mut far, _) = listener.accept().await?;
    let mut all = Vec::new();
    for _ in 0..15 {
        let begun = Instant::now();
        near.write_u8(0).await?;
        let byte = far.read_u8().await?;
        far.write_u8(byte).await?;
        near.read_u8().await?;
        all.push(begun.elapsed());
    }
    all.sort();
    Ok(all[all.len() / 2])
}

/// Forwards all connections to `target`, until this future is dropped.
async fn relay(listener: TcpListener, target: String, round_trip: Duration) {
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
