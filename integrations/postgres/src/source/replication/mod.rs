//! PostgreSQL's streaming replication protocol, as far as a logical slot needs it.
//!
//! SQL can read a slot, too. But each such call decodes the WAL again from the oldest open transaction, and the
//! server collects the whole result before it sends any.

mod login;
mod wire;

use std::time::{Duration, Instant, SystemTime};

use bytes::{Buf, BufMut, Bytes};
use futures_util::FutureExt;
use lovebird_feeds::sources::SourceError;
use postgres_protocol::message::frontend;
use tokio_postgres::types::PgLsn;

use super::decode::postgres_epoch;
use super::position::Lsn;
use super::server::Server;
use wire::Wire;

const COPY_BOTH: u8 = b'W';
const COPY_DATA: u8 = b'd';

/// The kinds of messages within [`COPY_DATA`].
const WAL_DATA: u8 = b'w';
const KEEPALIVE: u8 = b'k';
const STATUS: u8 = b'r';

/// Two LSNs and a time stand before the plugin's message.
const WAL_HEADER_BYTES: usize = 24;

const NO_LSN: Lsn = 0;

/// After so long a silence, the server is asked for a sign of life, and then given up.
const PING_AFTER: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Replication {
    wire: Wire,
    sent_until: Lsn,
    /// How long we have waited since the last bytes.
    silence: Duration,
}

impl Replication {
    /// Logs in as the user of `server`, in the same database.
    pub(super) async fn connect(config: &str, server: &Server) -> Result<Replication, SourceError> {
        Ok(Replication {
            wire: login::open(config, server).await?,
            sent_until: NO_LSN,
            silence: Duration::ZERO,
        })
    }

    pub(super) async fn close(mut self) {
        let goodbye = self.wire.send(|out| {
            frontend::terminate(out);
            Ok(())
        });
        drop(goodbye.await);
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

    /// The next message of `pgoutput`, if it takes no waiting.
    pub(super) fn next_arrived(&mut self) -> Result<Option<Bytes>, SourceError> {
        while let Some((tag, mut body)) = self.wire.next().now_or_never().transpose()? {
            self.silence = Duration::ZERO;
            match (tag, body.try_get_u8()) {
                (COPY_DATA, Ok(WAL_DATA)) if body.len() > WAL_HEADER_BYTES => {
                    return Ok(Some(body.slice(WAL_HEADER_BYTES..)));
                }
                (COPY_DATA, Ok(KEEPALIVE)) => self.sent_until = body.try_get_u64()?,
                _ => return Err("PostgreSQL has ended the stream".into()),
            }
        }
        Ok(None)
    }

    /// Some of the messages that the next calls of `next_arrived` will return, in their order.
    pub(super) fn peek(&self) -> impl Iterator<Item = &[u8]> {
        self.wire.peek().filter_map(|message| match message {
            (COPY_DATA, [WAL_DATA, body @ ..]) => body.get(WAL_HEADER_BYTES..),
            _ => None,
        })
    }

    /// Waits until more bytes have arrived, or until the deadline.
    pub(super) async fn wait_until(&mut self, deadline: Instant) -> Result<(), SourceError> {
        let began = Instant::now();
        if let Ok(received) = tokio::time::timeout_at(deadline.into(), self.wire.receive()).await {
            self.silence = Duration::ZERO;
            return received;
        }
        self.silence += deadline.saturating_duration_since(began);
        if self.silence >= SILENCE_MAX {
            return Err(format!("PostgreSQL's stream has been silent for {SILENCE_MAX:?}").into());
        }
        Ok(())
    }

    /// Lets the slot forget the transactions that end before this place. Also tells the server that we are alive.
    pub(super) async fn confirm(&mut self, stored_until: Lsn) -> Result<(), SourceError> {
        let now = SystemTime::now().duration_since(postgres_epoch()).unwrap_or_default();
        // The slot always stays one transaction behind. A shutdown of the server would wait for that one, unless our
        // last word is that we flush nothing.
        let wants_reply = self.silence >= PING_AFTER;
        let statuses = [stored_until, NO_LSN].map(|flushed| {
            let mut status = vec![STATUS];
            status.put_u64(self.sent_until);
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
