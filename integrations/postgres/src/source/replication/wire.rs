//! Sends and receives PostgreSQL's messages on one socket.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt;
use lovebird_feeds::sources::SourceError;
use postgres_protocol::message::backend::Header;
use postgres_protocol::message::frontend;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_postgres::error::SqlState;

const READ_BYTES: usize = 64 << 10;

/// A tag, and a length that counts itself.
const HEADER_BYTES: usize = 5;

const ERROR: u8 = b'E';
const NOTICE: u8 = b'N';
const PARAMETER: u8 = b'S';
const ROW: u8 = b'D';
pub(super) const READY: u8 = b'Z';

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for S {}

pub(super) struct Wire {
    socket: Box<dyn Socket>,
    received: BytesMut,
}

/// An error that the server has sent.
#[derive(Debug, Error)]
#[error("PostgreSQL says: {text}")]
pub(super) struct Refusal {
    pub(super) state: SqlState,
    text: String,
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
    pub(super) fn new(socket: Box<dyn Socket>) -> Wire {
        Wire { socket, received: BytesMut::new() }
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
            match self.next_buffered()? {
                Some(message) => return Ok(message),
                None => self.receive().await?,
            }
        }
    }

    /// The next message, if it takes no waiting.
    pub(super) fn next_arrived(&mut self) -> Result<Option<(u8, Bytes)>, SourceError> {
        match self.next_buffered() {
            Ok(None) => self.next().now_or_never().transpose(),
            buffered => buffered,
        }
    }

    fn next_buffered(&mut self) -> Result<Option<(u8, Bytes)>, SourceError> {
        while let Some(header) = Header::parse(&self.received)?
            && self.received.len() > header.len() as usize
        {
            let mut body = self.received.split_to(1 + header.len() as usize).freeze();
            body.advance(HEADER_BYTES);
            match header.tag() {
                ERROR => return Err(Refusal::read(&body).into()),
                NOTICE | PARAMETER => {}
                tag => return Ok(Some((tag, body))),
            }
        }
        Ok(None)
    }

    /// The whole messages in the buffer. They stay there.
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
