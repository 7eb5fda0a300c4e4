//! PostgreSQL's streaming replication protocol, as far as a logical slot needs it.
//!
//! SQL can read a slot, too. But each such call decodes the WAL again from the oldest open transaction, and the
//! server collects the whole result before it sends any.

use std::time::{Duration, Instant, SystemTime};

use bytes::{Buf, BufMut};
use futures_util::FutureExt;
use lovebird_feeds::sources::SourceError;
use postgres_protocol::message::frontend;
use tokio_postgres::types::PgLsn;

use super::decode::{self, CHANGE_HEAD_BYTES, Outline, postgres_epoch};
use super::position::Lsn;
use super::server::Server;
use super::wire::{Body, Selection, Trimmer, Wire, login};

const COPY_BOTH: u8 = b'W';
const COPY_DATA: u8 = b'd';

/// The kinds of messages within [`COPY_DATA`].
const WAL_DATA: u8 = b'w';
const KEEPALIVE: u8 = b'k';
const STATUS: u8 = b'r';

/// Two LSNs and a time stand before the plugin's message.
const WAL_HEADER_BYTES: usize = 24;

const NO_LSN: Lsn = 0;

/// After so long a silence, the server is asked for a sign of life, and then given up unless it is busy.
const PING_AFTER: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(60);

const GOODBYE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Replication {
    wire: Wire,
    sent_until: Lsn,
    /// How long we have waited since the last bytes.
    silence: Duration,
    /// The server's process for this connection.
    sender: i32,
    /// Whether the server has asked for a status since the last one, and has sent no change since.
    is_asked: bool,
    /// Whether a shutdown of the server waits until we confirm all that it has sent, or hang up.
    holds_shutdown: bool,
}

impl Replication {
    /// Logs in to the same server and database as `server`, and as the same user.
    pub(super) async fn connect(server: &Server) -> Result<Replication, SourceError> {
        let (wire, sender) = login::for_replication(server).await?;
        Ok(Replication {
            wire,
            sent_until: NO_LSN,
            silence: Duration::ZERO,
            sender,
            is_asked: false,
            holds_shutdown: server.has_lasting_slots(),
        })
    }

    /// Standbys and restored copies share this identifier. `pg_upgrade` changes it.
    pub(super) async fn system(&mut self) -> Result<u64, SourceError> {
        let [system] = self.wire.query("IDENTIFY_SYSTEM").await?;
        Ok(system.parse()?)
    }

    /// Lets standbys synchronize a slot. SQL has no way to do so for one that exists.
    pub(super) async fn enable_failover(&mut self, slot: &str) -> Result<(), SourceError> {
        let [] = self.wire.query(&format!("ALTER_REPLICATION_SLOT {slot} (FAILOVER true)")).await?;
        Ok(())
    }

    pub(super) async fn close(mut self) {
        self.wire.close().await;
    }

    /// Asks for the transactions whose commits begin at `from` or later.
    pub(super) async fn start(
        &mut self,
        slot: &str,
        publication: &str,
        from: Lsn,
    ) -> Result<(), SourceError> {
        let options = format!("proto_version '1', publication_names '{publication}', messages 'true'");
        let command = format!("START_REPLICATION SLOT {slot} LOGICAL {} ({options})", PgLsn::from(from));
        self.wire.send(|out| frontend::query(&command, out)).await?;
        match self.wire.next().await? {
            (COPY_BOTH, _) => Ok(()),
            _ => {
                Err("the server has not begun to stream: connect to PostgreSQL itself, and not to a pool"
                    .into())
            }
        }
    }

    /// All transactions that end before this place have arrived.
    pub(super) fn sent_until(&self) -> Lsn {
        self.sent_until
    }

    /// A server that shuts down asks for a status once it has sent everything.
    pub(super) fn is_asked(&self) -> bool {
        self.is_asked
    }

    /// The next message of `pgoutput`, if it takes no waiting. `select` says what to keep of a large row, by its table.
    pub(super) fn next_arrived(
        &mut self,
        select: impl Fn(u32) -> Selection,
    ) -> Result<Option<Body>, SourceError> {
        let trim = |tag, head: &[u8], length| {
            let (COPY_DATA, [WAL_DATA, rest @ ..]) = (tag, head) else { return None };
            match decode::outline(rest.get(WAL_HEADER_BYTES..)?) {
                Outline::Rows(oid) => {
                    Some(Trimmer::of_change(length, 1 + WAL_HEADER_BYTES + CHANGE_HEAD_BYTES, select(oid)))
                }
                // Our markers are short, so this message is another program's.
                Outline::Logical => Some(Trimmer::discarding(length)),
                Outline::Other => None,
            }
        };
        loop {
            let Some((tag, mut body)) = self.wire.next_buffered(&trim)? else {
                let Some(received) = self.wire.receive().now_or_never() else { return Ok(None) };
                received?;
                self.silence = Duration::ZERO;
                continue;
            };
            let bytes = &mut body.bytes;
            match (tag, bytes.try_get_u8()) {
                (COPY_DATA, Ok(WAL_DATA)) if bytes.len() > WAL_HEADER_BYTES => {
                    self.is_asked = false;
                    bytes.advance(WAL_HEADER_BYTES);
                    return Ok(Some(body));
                }
                (COPY_DATA, Ok(KEEPALIVE)) => {
                    self.sent_until = bytes.try_get_u64()?;
                    let _time = bytes.try_get_i64()?;
                    self.is_asked |= bytes.try_get_u8()? != 0;
                }
                _ => return Err("PostgreSQL has ended the stream".into()),
            }
        }
    }

    /// Some of the messages that the next calls of `next_arrived` will return, in their order.
    pub(super) fn peek(&self) -> impl Iterator<Item = &[u8]> {
        self.wire.peek().filter_map(|message| match message {
            (COPY_DATA, [WAL_DATA, body @ ..]) => body.get(WAL_HEADER_BYTES..),
            _ => None,
        })
    }

    /// Waits until more bytes have arrived, or until the deadline.
    pub(super) async fn wait_until(&mut self, server: &Server, deadline: Instant) -> Result<(), SourceError> {
        let began = Instant::now();
        if let Ok(received) = tokio::time::timeout_at(deadline.into(), self.wire.receive()).await {
            self.silence = Duration::ZERO;
            return received;
        }
        self.silence += deadline.saturating_duration_since(began);
        // The server answers nothing while it decodes changes that it does not send, such as those of a table's
        // rewrite. A new stream would begin that work again, and never get further.
        if self.silence > 2 * PING_AFTER && server.is_busy(self.sender).await? {
            self.silence = PING_AFTER;
        }
        if self.silence >= SILENCE_MAX {
            return Err(format!("PostgreSQL's stream has been silent for {SILENCE_MAX:?}").into());
        }
        Ok(())
    }

    /// Confirms the end of the stream, and waits for a moment until the server hangs up.
    pub(super) async fn finish(&mut self, end: Lsn) -> Result<(), SourceError> {
        self.confirm(end).await?;
        // If we closed a socket with unread bytes, the server might never get our last ones.
        let hung_up = async { while self.wire.next().await.is_ok() {} };
        let _ = tokio::time::timeout(GOODBYE_MAX, hung_up).await;
        Ok(())
    }

    /// Lets the slot forget the transactions that end before this place. Also tells the server that we are alive.
    pub(super) async fn confirm(&mut self, stored_until: Lsn) -> Result<(), SourceError> {
        let now = SystemTime::now().duration_since(postgres_epoch()).unwrap_or_default();
        // The slot stays one transaction behind. Our last word is that we flush nothing, so a shutdown of the server
        // does not wait for that transaction, but only until we have received all.
        let received = if self.holds_shutdown { stored_until } else { self.sent_until };
        self.is_asked = false;
        let wants_reply = self.silence >= PING_AFTER;
        let statuses = [stored_until, NO_LSN].map(|flushed| {
            let mut status = vec![STATUS];
            status.put_u64(received);
            status.put_u64(flushed);
            status.put_u64(NO_LSN);
            status.put_u64(now.as_micros() as u64);
            status.put_u8(wants_reply.into());
            status
        });
        self.wire
            .send(|out| {
                statuses
                    .iter()
                    .try_for_each(|status| frontend::CopyData::new(&status[..]).map(|data| data.write(out)))
            })
            .await
    }
}
