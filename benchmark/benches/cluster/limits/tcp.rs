//! Measures the round trip to another process.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use lovebird_benchmark::Latencies;

use super::echo::Echo;
use super::period::Period;
use super::raw_grpc::START_MAX;
use crate::system::Outcome;

/// About the size of a command of 100 bytes with its headers.
const MESSAGE_BYTES: usize = 128;

/// Measures round trips of 128 bytes over one loopback connection, one at a time.
pub(crate) fn round_trips(echo: &Echo, time: Duration) -> Outcome<Latencies> {
    let mut stream = connect(echo.tcp)?;
    stream.set_nodelay(true)?;
    let mut bytes = [7; MESSAGE_BYTES];
    let mut latencies = Latencies::new();
    let period = Period::of(time);
    loop {
        let begun = Instant::now();
        stream.write_all(&bytes)?;
        stream.read_exact(&mut bytes)?;
        let now = Instant::now();
        if period.counts(now) {
            latencies.record(now - begun);
        } else if period.is_over(now) {
            return Ok(latencies);
        }
    }
}

/// Connects to the echo process. Retries, because the process may not accept connections yet.
fn connect(port: u16) -> Outcome<TcpStream> {
    let begun = Instant::now();
    loop {
        match TcpStream::connect(("127.0.0.1", port)) {
            Ok(stream) => return Ok(stream),
            Err(error) if begun.elapsed() > START_MAX => return Err(error.into()),
            Err(_) => thread::sleep(Duration::from_millis(20)),
        }
    }
}
