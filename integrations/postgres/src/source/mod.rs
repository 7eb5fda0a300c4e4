//! Reads the rows of one table, and then its changes, through logical decoding with `pgoutput`.
//!
//! | stage | what a read does |
//! |---|---|
//! | no position | checks the server, the table and the rights. It creates nothing, so that a removal finds all there is |
//! | planned, published, waiting | creates the publication; creates the slot; waits for older transactions |
//! | copying | reads rows in the order of the primary key. After an interruption, it continues under a new snapshot |
//! | following | reads the slot's stream, and leaves out the changes that the copy has seen |
//!
//! | module | job |
//! |---|---|
//! | `position` | what the cluster stores, and the rules that find a repeat or a gap |
//! | `server`, `table`, `key_order`, `publication`, `slot` | the SQL for each of these |
//! | `copy`, `follow`, `batch` | the two last stages, and their result |
//! | `replication` | the connection for the stream |
//! | `decode` | the stream's messages, and rows as serde values |

mod batch;
mod copy;
pub mod decode;
mod follow;
mod key_order;
mod position;
mod publication;
mod replication;
mod server;
mod slot;
mod table;

use std::fmt;
use std::marker::PhantomData;
use std::time::{Duration, Instant};

use lovebird_feeds::sources::{self, Changes, Connector, Incoming, RowChange, SourceError};
use serde::de::DeserializeOwned;

use batch::Batch;
use copy::Copy;
use follow::Follow;
use position::Stage;
pub use position::TablePosition;
use publication::Publication;
use replication::Replication;
use server::Server;
use slot::Slot;
use table::Table;

/// The stream does not say that its table was dropped, or has left the publication. So the catalog is read this often.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Declares a source that copies the rows of a table, and then follows its changes. The fields of `R` are the columns
/// that you need. `lovebird::guide::postgres` says how to prepare the server.
///
/// `config` is as for [`Postgres::new`](crate::Postgres::new), with one host. `table` is written as in SQL, such as
/// `shop."Orders"`. The source creates the publication `lovebird_NAME`, and a replication slot whose name begins likewise.
///
/// During the first copy, the network must bring each row within a minute.
#[doc(alias("cdc", "logical_replication", "source"))]
pub fn rows<R: DeserializeOwned + Send + 'static>(
    name: impl Into<String>,
    config: impl Into<String>,
    table: impl Into<String>,
) -> Incoming<TableRows<R>> {
    let name = name.into();
    let settings =
        Settings { config: config.into(), table: table.into(), publication: Publication::of_source(&name) };
    sources::connect(name, move || TableRows { settings: settings.clone(), session: None, rows: PhantomData })
}

/// The connector that [`rows`] uses.
pub struct TableRows<R> {
    settings: Settings,
    session: Option<Session>,
    rows: PhantomData<fn() -> R>,
}

#[derive(Clone)]
struct Settings {
    config: String,
    table: String,
    publication: Publication,
}

impl Settings {
    fn slot(&self, position: &TablePosition) -> Slot<'_> {
        Slot::new(&self.publication, position)
    }
}

/// The connections of one connector.
struct Session {
    server: Server,
    table: Table,
    checked_at: Instant,
    reading: Reading,
    /// The position that the last read has returned.
    position: Option<TablePosition>,
}

enum Reading {
    Nothing,
    Copy(Box<Copy>),
    Follow(Box<Follow>),
    /// The last read has returned the rows before this failure.
    Failed(SourceError),
}

impl<R: DeserializeOwned + Send + 'static> Connector for TableRows<R> {
    type Item = RowChange<R>;
    type Position = TablePosition;

    async fn read(
        &mut self,
        after: Option<TablePosition>,
    ) -> Result<Option<Changes<RowChange<R>, TablePosition>>, SourceError> {
        // A call that fails, or is dropped, leaves no session behind.
        let mut session = match self.session.take().filter(|session| session.position == after) {
            Some(session) => session,
            None => Session::open(&self.settings, after).await?,
        };
        let changes = session.read(&self.settings).await?;
        if let Some(changes) = &changes {
            session.position = Some(changes.position.clone());
        }
        self.session = Some(session);
        Ok(changes)
    }

    async fn release(&mut self, last: TablePosition) -> Result<(), SourceError> {
        self.session = None;
        self.settings.slot(&last).release(&Server::connect(&self.settings.config).await?, &last).await
    }

    fn reset_item() -> Option<RowChange<R>> {
        Some(RowChange::Truncate)
    }
}

/// Checks that the source can continue without a gap, and describes its table.
async fn check(
    server: &Server,
    settings: &Settings,
    position: Option<&TablePosition>,
) -> Result<Table, SourceError> {
    server.check().await?;
    let table = Table::find(server, &settings.table).await?;
    settings.publication.withdraw_if_harmful(server, &table, position).await?;
    table.check(server).await?;
    if let Some(position) = position.filter(|position| position.has_slot()) {
        settings.slot(position).check(server, &table, position).await?;
    }
    Ok(table)
}

impl Session {
    async fn open(settings: &Settings, position: Option<TablePosition>) -> Result<Session, SourceError> {
        let server = Server::connect(&settings.config).await?;
        let table = check(&server, settings, position.as_ref()).await?;
        Ok(Session { server, table, checked_at: Instant::now(), reading: Reading::Nothing, position })
    }

    async fn read<R: DeserializeOwned>(
        &mut self,
        settings: &Settings,
    ) -> Result<Option<Changes<RowChange<R>, TablePosition>>, SourceError> {
        let position = match self.position.clone() {
            None => {
                Replication::connect(&settings.config, &self.server).await?.close().await;
                slot::plan(&self.server, &settings.publication).await?
            }
            Some(position) => match position.stage {
                Stage::Planned => TablePosition {
                    stage: Stage::Published,
                    publication: settings.publication.create_if_missing(&self.server, &self.table).await?,
                    primary_key: self.table.primary_key,
                    ..position
                },
                Stage::Published => {
                    settings.slot(&position).create(&self.server, &self.table, position).await?
                }
                Stage::Waiting(newest) => {
                    slot::wait_for_writers(&self.server, newest).await?;
                    TablePosition { stage: Stage::Copying, ..position }
                }
                Stage::Copying | Stage::Following => return self.read_rows(settings, position).await,
            },
        };
        Ok(Some(Changes::new(Vec::new(), position).with_more()))
    }

    async fn read_rows<R: DeserializeOwned>(
        &mut self,
        settings: &Settings,
        position: TablePosition,
    ) -> Result<Option<Changes<RowChange<R>, TablePosition>>, SourceError> {
        self.prepare(settings, &position).await?;
        let mut batch = Batch::after(position);
        let filled = match &mut self.reading {
            Reading::Copy(copy) => copy.fill(&mut batch).await,
            Reading::Follow(follow) => follow.fill(&self.server, &self.table, &mut batch).await,
            Reading::Nothing | Reading::Failed(_) => unreachable!("`prepare` has begun to read"),
        };
        match filled {
            Ok(()) => {}
            Err(error) if batch.is_empty() => return Err(error),
            Err(error) => self.reading = Reading::Failed(error),
        }
        Ok(batch.finish())
    }

    /// Opens the connection that this stage needs.
    async fn prepare(&mut self, settings: &Settings, position: &TablePosition) -> Result<(), SourceError> {
        if self.checked_at.elapsed() >= CHECK_INTERVAL {
            self.table = check(&self.server, settings, Some(position)).await?;
            self.checked_at = Instant::now();
        }
        self.reading = match (std::mem::replace(&mut self.reading, Reading::Nothing), position.stage) {
            (Reading::Failed(error), _) => return Err(error),
            (Reading::Nothing, Stage::Copying) => {
                Reading::Copy(Box::new(Copy::begin(settings, &self.server, &self.table, position).await?))
            }
            (Reading::Nothing | Reading::Copy(_), Stage::Following) => {
                Reading::Follow(Box::new(Follow::begin(settings, &self.server, &self.table, position).await?))
            }
            (open, _) => open,
        };
        Ok(())
    }
}

impl<R> fmt::Debug for TableRows<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableRows").field("table", &self.settings.table).finish_non_exhaustive()
    }
}
