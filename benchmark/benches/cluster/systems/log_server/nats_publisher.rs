//! Publishes to a stream of NATS over a plain socket. All messages are encoded beforehand, so the client takes almost no CPU time from
//! the servers. NATS describes its two kinds of batches in ADR-50, "JetStream Batch Publishing".

use std::fmt;
use std::ops::Range;

use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::values::{VALUE_BYTES, value};
use crate::system::Outcome;
use crate::systems::nodes::CALL_MAX;

/// The highest number of messages that NATS allows in an atomic batch.
const ATOMIC_BATCH: u64 = 1_000;

/// A fast batch asks for this many acknowledgements in each window. The server may send more.
const ACKS_PER_WINDOW: u64 = 4;

/// How messages are grouped and acknowledged.
#[derive(Clone, Copy)]
pub(super) enum Protocol {
    /// Each message is acknowledged.
    Single,
    /// Headers join messages into batches. The last message of each batch is acknowledged.
    Atomic,
    /// The reply subjects join all messages into one batch. The server reports its progress at intervals.
    Fast,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Protocol::Single => "single messages",
            Protocol::Atomic => "atomic batches",
            Protocol::Fast => "fast batches",
        })
    }
}

/// What the server sends to a reply subject.
#[derive(Deserialize)]
struct Answer<'a> {
    /// Only the reports within a fast batch have a type.
    #[serde(rename = "type")]
    kind: Option<&'a str>,
    /// In such a report, this is a position in the batch.
    seq: Option<u64>,
    /// The size of a batch that has ended.
    count: Option<u64>,
    error: Option<serde::de::IgnoredAny>,
}

/// A connection, and the messages that it will send.
pub(super) struct Publisher {
    socket: BufReader<TcpStream>,
    protocol: Protocol,
    /// The highest number of messages in flight.
    window: u64,
    wire: String,
    /// The first `n` messages end at `ends[n]` in `wire`.
    ends: Vec<usize>,
    /// The last line from the server.
    line: String,
}

impl Publisher {
    /// Encodes the records with these numbers, and connects. No other publisher may have the same numbers, because they name the batches.
    pub(super) async fn prepare(
        address: &str,
        subject: &str,
        protocol: Protocol,
        window: u64,
        numbers: Range<u64>,
    ) -> Outcome<Publisher> {
        let mut wire = String::new();
        let mut ends = vec![0];
        for number in numbers.clone() {
            wire.extend([&head(subject, protocol, window, &numbers, number), &value(number), "\r\n"]);
            ends.push(wire.len());
        }
        let mut socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let settings = r#"{"verbose":false,"headers":true,"echo":false}"#;
        socket.write_all(format!("CONNECT {settings}\r\nSUB {}.> 1\r\n", inbox(&numbers)).as_bytes()).await?;
        Ok(Publisher { socket: BufReader::new(socket), protocol, window, wire, ends, line: String::new() })
    }

    /// Returns when all messages are acknowledged.
    pub(super) async fn publish(self) -> Outcome<()> {
        tokio::time::timeout(CALL_MAX, self.send_all())
            .await
            .map_err(|_| "NATS has not acknowledged all messages")?
    }

    async fn send_all(mut self) -> Outcome<()> {
        let all = self.ends.len() as u64 - 1;
        let mut sent = 0;
        let mut acknowledged = 0;
        while acknowledged < all {
            // All buffered answers are read first, so that one write refills the window for all of them.
            if self.socket.buffer().is_empty() || sent == acknowledged {
                let end = all.min(acknowledged + self.window);
                let bytes = self.ends[sent as usize]..self.ends[end as usize];
                self.socket.write_all(self.wire[bytes].as_bytes()).await?;
                sent = end;
            }
            acknowledged = self.receive(acknowledged).await?;
        }
        Ok(())
    }

    /// Handles the next thing that the server sends. Returns the number of messages that are acknowledged after it.
    async fn receive(&mut self, acknowledged: u64) -> Outcome<u64> {
        self.read_line().await?;
        match self.line.split_whitespace().next() {
            Some("MSG") => self.read_line().await?,
            Some("INFO") => return Ok(acknowledged),
            Some("PING") => {
                self.socket.write_all(b"PONG\r\n").await?;
                return Ok(acknowledged);
            }
            _ => return Err(format!("NATS has sent {:?}", self.line).into()),
        }
        match (self.protocol, serde_json::from_str(&self.line)?) {
            (Protocol::Single, Answer { error: None, .. }) => Ok(acknowledged + 1),
            (Protocol::Atomic, Answer { error: None, count: Some(count), .. }) => Ok(acknowledged + count),
            (Protocol::Fast, Answer { error: None, count: Some(count), .. }) => Ok(count),
            (Protocol::Fast, Answer { kind: Some("ack"), seq: Some(position), .. }) => {
                // The end of the batch has an answer of its own, which the publisher must await.
                Ok(position.min(self.ends.len() as u64 - 2).max(acknowledged))
            }
            _ => Err(format!("NATS has refused a message: {}", self.line.trim_end()).into()),
        }
    }

    async fn read_line(&mut self) -> Outcome<()> {
        self.line.clear();
        match self.socket.read_line(&mut self.line).await? {
            0 => Err("NATS has closed the connection".into()),
            _ => Ok(()),
        }
    }
}

/// The beginning of a publisher's reply subjects. NATS takes its second word as the name of a fast batch.
fn inbox(numbers: &Range<u64>) -> String {
    format!("_INBOX.{}", numbers.start)
}

/// All that precedes the value of the record `number`, which is one of the publisher's `numbers`.
fn head(subject: &str, protocol: Protocol, window: u64, numbers: &Range<u64>, number: u64) -> String {
    let inbox = inbox(numbers);
    let (before, is_last) = (number - numbers.start, number + 1 == numbers.end);
    match protocol {
        Protocol::Single => format!("PUB {subject} {inbox}.a {VALUE_BYTES}\r\n"),
        Protocol::Atomic => {
            let (batch, position) = (number - before % ATOMIC_BATCH, before % ATOMIC_BATCH + 1);
            let (reply, commit) = match is_last || position == ATOMIC_BATCH {
                true => (format!(" {inbox}.a"), "Nats-Batch-Commit:1\r\n"),
                false => (String::new(), ""),
            };
            let headers = format!(
                "NATS/1.0\r\nNats-Batch-Id:{batch}\r\nNats-Batch-Sequence:{position}\r\n{commit}\r\n"
            );
            format!("HPUB {subject}{reply} {} {}\r\n{headers}", headers.len(), headers.len() + VALUE_BYTES)
        }
        Protocol::Fast => {
            let (start, append, commit) = (0, 1, 2);
            let operation = match before {
                _ if is_last => commit,
                0 => start,
                _ => append,
            };
            let (interval, position) = (window / ACKS_PER_WINDOW, before + 1);
            // With `fail`, a lost message ends the batch.
            format!("PUB {subject} {inbox}.{interval}.fail.{position}.{operation}.$FI {VALUE_BYTES}\r\n")
        }
    }
}
