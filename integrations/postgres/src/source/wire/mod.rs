//! Sends and receives PostgreSQL's messages on one socket.

pub(super) mod login;
mod trim;

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use lovebird_feeds::sources::SourceError;
use postgres_protocol::message::backend::Header;
use postgres_protocol::message::frontend;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_postgres::error::SqlState;

pub(super) use trim::{Body, Need, Selection, Trimmer, ValueSize};

const READ_BYTES: usize = 64 << 10;

/// A longer message may get a [`Trimmer`], once so much of its body has arrived that the caller can choose one.
const WHOLE_BYTES_MAX: usize = 1 << 20;
const HEAD_BYTES: usize = 64;

/// A tag, and a length that counts itself.
const HEADER_BYTES: usize = 5;

const ERROR: u8 = b'E';
const NOTICE: u8 = b'N';
const PARAMETER: u8 = b'S';
pub(super) const ROW: u8 = b'D';
pub(super) const READY: u8 = b'Z';

/// Gets the tag of a long message, the beginning of its body, and the body's length. `None` keeps the whole message.
pub(super) trait Trim: Fn(u8, &[u8], usize) -> Option<Trimmer> {}

impl<F: Fn(u8, &[u8], usize) -> Option<Trimmer>> Trim for F {}

trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for S {}

pub(super) struct Wire {
    socket: Box<dyn Socket>,
    received: BytesMut,
    /// The tag of a long message that has begun to arrive, and what is kept of it.
    trimming: Option<(u8, Trimmer)>,
}

/// An error that the server has sent.
#[derive(Debug, Error)]
#[error("PostgreSQL says: {text}")]
pub(super) struct Refusal {
    pub(super) state: SqlState,
    pub(super) text: String,
}

impl Refusal {
    /// Each field is a letter and a text that ends with a zero.
    fn read(body: &[u8]) -> Refusal {
        let fields = String::from_utf8_lossy(body);
        let field = |letter: char| fields.split('\0').find_map(|field| field.strip_prefix(letter));
        let message_detail_and_hint: Vec<&str> = ['M', 'D', 'H'].into_iter().filter_map(field).collect();
        Refusal {
            state: SqlState::from_code(field('C').unwrap_or_default()),
            text: message_detail_and_hint.join(". "),
        }
    }
}

fn broken(error: io::Error) -> SourceError {
    format!("the connection to PostgreSQL has failed: {error}").into()
}

/// A row has the number of its values, and a length before each. NULL becomes an empty text.
fn values(mut row: Bytes) -> Result<Vec<String>, SourceError> {
    let mut values = Vec::new();
    for _ in 0..row.try_get_u16()? {
        let length = row.try_get_i32()?.try_into().unwrap_or(0);
        let value = row.get(..length).ok_or("PostgreSQL has sent a row that ends early")?;
        values.push(String::from_utf8_lossy(value).into_owned());
        row.advance(length);
    }
    Ok(values)
}

impl Wire {
    fn new(socket: Box<dyn Socket>) -> Wire {
        Wire { socket, received: BytesMut::new(), trimming: None }
    }

    pub(super) async fn send(
        &mut self,
        write: impl FnOnce(&mut BytesMut) -> io::Result<()>,
    ) -> Result<(), SourceError> {
        let mut out = BytesMut::new();
        write(&mut out)?;
        self.socket.write_all(&out).await.map_err(broken)?;
        self.socket.flush().await.map_err(broken)
    }

    /// Says goodbye, so that the server logs no broken connection.
    pub(super) async fn close(&mut self) {
        let goodbye = self.send(|out| {
            frontend::terminate(out);
            Ok(())
        });
        drop(goodbye.await);
    }

    /// Runs a command, and returns the first `N` values of its row.
    pub(super) async fn query<const N: usize>(&mut self, command: &str) -> Result<[String; N], SourceError> {
        self.send(|out| frontend::query(command, out)).await?;
        let mut row = Vec::new();
        loop {
            match self.next().await? {
                (ROW, body) => row = values(body)?,
                (READY, _) => break,
                _ => {}
            }
        }
        row.truncate(N);
        row.try_into().map_err(|_| format!("PostgreSQL has not answered {command}").into())
    }

    /// The tag and the body of the next message. A dropped call loses nothing.
    pub(super) async fn next(&mut self) -> Result<(u8, Bytes), SourceError> {
        loop {
            match self.next_buffered(&|_, _: &[u8], _| None)? {
                Some((tag, body)) => return Ok((tag, body.bytes)),
                None => self.receive().await?,
            }
        }
    }

    /// The next message, if all of it has been received. One of which `trim` keeps nothing is left out.
    pub(super) fn next_buffered(&mut self, trim: &impl Trim) -> Result<Option<(u8, Body)>, SourceError> {
        loop {
            if let Some((tag, trimmer)) = &mut self.trimming {
                let tag = *tag;
                let Some(body) = trimmer.take(&mut self.received)? else { return Ok(None) };
                self.trimming = None;
                if !body.bytes.is_empty() {
                    return Ok(Some((tag, body)));
                }
            }
            let Some(header) = Header::parse(&self.received)? else { return Ok(None) };
            let length = 1 + header.len() as usize - HEADER_BYTES;
            let arrived = &self.received[HEADER_BYTES..];
            if length > WHOLE_BYTES_MAX
                && let Some(head) = arrived.get(..HEAD_BYTES)
                && let Some(trimmer) = trim(header.tag(), head, length)
            {
                self.received.advance(HEADER_BYTES);
                self.trimming = Some((header.tag(), trimmer));
                continue;
            }
            if arrived.len() < length {
                return Ok(None);
            }
            self.received.advance(HEADER_BYTES);
            let bytes = self.received.split_to(length).freeze();
            match header.tag() {
                ERROR => return Err(Refusal::read(&bytes).into()),
                NOTICE | PARAMETER => {}
                tag => return Ok(Some((tag, Body { bytes, oversized: None }))),
            }
        }
    }

    /// The whole messages in the buffer. They stay there. Call this only right after a message was returned.
    pub(super) fn peek(&self) -> impl Iterator<Item = (u8, &[u8])> {
        let mut rest = &self.received[..];
        std::iter::from_fn(move || {
            let header = Header::parse(rest).ok()??;
            let message = rest.split_off(..1 + header.len() as usize)?;
            Some((header.tag(), &message[HEADER_BYTES..]))
        })
    }

    pub(super) async fn receive(&mut self) -> Result<(), SourceError> {
        self.received.reserve(READ_BYTES);
        match self.socket.read_buf(&mut self.received).await.map_err(broken)? {
            0 => Err("PostgreSQL has closed the connection".into()),
            _ => Ok(()),
        }
    }
}
