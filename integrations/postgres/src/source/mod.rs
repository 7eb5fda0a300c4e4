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
//! | `mirror`, `rows` | the two kinds of source, and their items |
//! | `position`, `partitions`, `columns`, `rewrites` | what the cluster stores, and the rules that find a repeat or a gap |
//! | `server`, `table`, `identity`, `key_order`, `publication`, `slot`, `visibility` | the SQL for each of these |
//! | `copy`, `follow`, `batch` | the two last stages, and their result |
//! | `origins` | names the row of an item that the target refuses |
//! | `replication`, `wire` | the protocol of the stream; the connections for it and for the copy, which shorten large rows |
//! | `shutdown`, `hosting` | the way through `pg_upgrade`; advice for managed services |
//! | `decode`, `layout` | the stream's messages, and rows as serde values |

mod batch;
mod columns;
mod copy;
pub mod decode;
mod follow;
mod key_order;
mod position;
mod publication;
mod replication;
mod server;
mod shutdown;
mod slot;
mod table;
mod hosting;
mod identity;
mod layout;
mod mirror;
mod origins;
mod partitions;
mod rewrites;
mod rows;
mod visibility;
mod wire;

use std::time::{Duration, Instant};

use lovebird_core::ports::secret::Secret;
use lovebird_feeds::sources::{self, Changes, Connector, Incoming, SourceError};

use batch::{Batch, Item};
use copy::Copy;
use follow::Follow;
use identity::Identity;
pub use mirror::{Mirror, mirror};
use origins::Origins;
use position::Stage;
pub use position::TablePosition;
use publication::Publication;
use replication::Replication;
pub use rows::{TableRows, rows, rows_with_memory};
use server::Server;
use slot::Slot;
use table::Table;

/// The stream does not say that its table was dropped, or has left the publication. So the catalog is read this often.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The default memory for a new row. A later change of it may take 224 MiB, which leaves room within 256 MiB for the rest
/// of its batch, and for its commands.
const ROW_MEMORY: usize = 192 << 20;

/// What both kinds of connector do.
struct Reader {
    settings: Settings,
    session: Option<Session>,
}

#[derive(Clone)]
struct Settings {
    name: String,
    config: Secret,
    table: String,
    publication: Publication,
    identity: Identity,
    decoding: layout::Decoding,
}

impl Settings {
    fn new(name: String, config: Secret, table: String, identity: Identity) -> Settings {
        Settings {
            publication: Publication::of_source(&name),
            name,
            config,
            table,
            identity,
            decoding: layout::Decoding { row_memory: ROW_MEMORY, takes_any_row: false },
        }
    }

    fn declare<C: Connector<Position = TablePosition>>(self, connector: fn(Reader) -> C) -> Incoming<C> {
        let settings = self.clone();
        let make = move || connector(Reader { settings: settings.clone(), session: None });
        sources::connect(self.name.clone(), make).with_retained_bytes(move |position| {
            let settings = self.clone();
            async move { slot::retained_bytes(&settings.config, &settings.publication, &position).await }
        })
    }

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
    /// For the items that the last read has returned.
    origins: Origins,
}

enum Reading {
    Nothing,
    Copy(Box<Copy>),
    Follow(Box<Follow>),
    /// The last read has returned the rows before this failure.
    Failed(SourceError),
}

impl Reader {
    async fn read<T: Item>(
        &mut self,
        after: Option<TablePosition>,
    ) -> Result<Option<Changes<T, TablePosition>>, SourceError> {
        // A call that fails, or is dropped, leaves no session behind.
        let mut session = match self.session.take().filter(|session| session.position == after) {
            Some(session) => session,
            None => match shutdown::resume(&self.settings, after.as_ref()).await? {
                Some(resumed) => return Ok(Batch::after(resumed).finish()),
                None => Session::open(&self.settings, after).await?,
            },
        };
        let changes = session.read(&self.settings).await?;
        if let Some(changes) = &changes {
            session.position = Some(changes.position.clone());
        }
        self.session = Some(session);
        Ok(changes)
    }

    fn name_item(&self, index: usize) -> Option<String> {
        self.session.as_ref()?.origins.name(index)
    }

    async fn release(&mut self, last: TablePosition) -> Result<(), SourceError> {
        self.session = None;
        self.settings.slot(&last).release(&Server::connect(&self.settings.config).await?, &last).await
    }
}

/// Checks that the source can continue without a gap, and describes its table.
async fn check(
    server: &Server,
    settings: &Settings,
    position: Option<&TablePosition>,
) -> Result<Table, SourceError> {
    server.check().await?;
    let table = Table::find(server, settings).await?;
    settings.publication.withdraw_if_harmful(server, &table, position).await?;
    table.check(server)?;
    // Later, only a partition can become unlogged, and `partitions` must note that in the position.
    if let Some(fault) = table.unlogged().filter(|_| !position.is_some_and(TablePosition::has_slot)) {
        return Err(fault.into());
    }
    settings.identity.check(server, &table).await?;
    if let Some(position) = position.filter(|position| position.has_slot()) {
        settings.slot(position).check(server, &table, position).await?;
    }
    Ok(table)
}

impl Session {
    async fn open(settings: &Settings, position: Option<TablePosition>) -> Result<Session, SourceError> {
        let server = Server::connect(&settings.config).await?;
        let table = check(&server, settings, position.as_ref()).await?;
        Ok(Session {
            server,
            table,
            checked_at: Instant::now(),
            reading: Reading::Nothing,
            position,
            origins: Origins::default(),
        })
    }

    async fn read<T: Item>(
        &mut self,
        settings: &Settings,
    ) -> Result<Option<Changes<T, TablePosition>>, SourceError> {
        let position = match self.position.clone() {
            None => {
                Replication::connect(&self.server).await?.close().await;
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

    async fn read_rows<T: Item>(
        &mut self,
        settings: &Settings,
        position: TablePosition,
    ) -> Result<Option<Changes<T, TablePosition>>, SourceError> {
        self.check_if_due(settings, &position).await?;
        // The count of a new partition could queue behind a statement that waits for the copy's lock.
        if matches!(self.reading, Reading::Copy(_)) && position.partitions.newcomer(&self.table).is_some() {
            self.reading = Reading::Nothing;
        }
        let has_resumed = matches!(&self.reading, Reading::Follow(follow) if follow.has_resumed());
        if let Some(next) = partitions::reconcile(&self.server, &self.table, &position, has_resumed).await? {
            return Ok(Batch::after(next).finish());
        }
        if let Some(next) = columns::reconcile::<T>(&self.table, &position, has_resumed)? {
            return Ok(Batch::after(next).finish());
        }
        if let Some(next) = rewrites::reconcile::<T>(&self.table, &position, has_resumed)? {
            return Ok(Batch::after(next).finish());
        }
        self.prepare::<T>(settings, &position).await?;
        let mut batch = Batch::after(position);
        let filled = match &mut self.reading {
            Reading::Copy(copy) => copy.fill(&mut batch).await,
            Reading::Follow(follow) => follow.fill(&self.server, &self.table, &mut batch).await,
            // The table has changed while the copy began.
            Reading::Nothing => self.check(settings, &batch.position).await,
            Reading::Failed(_) => unreachable!("`prepare` has returned the failure"),
        };
        // The next read may be far off, so a complete copy gives up its lock now.
        if matches!(self.reading, Reading::Copy(_)) && batch.position.stage == Stage::Following {
            self.reading = Reading::Nothing;
        }
        match filled {
            Ok(()) => {}
            Err(error) if batch.is_empty() => return Err(error),
            Err(error) => self.reading = Reading::Failed(error),
        }
        self.origins = std::mem::take(&mut batch.origins);
        Ok(batch.finish())
    }

    async fn check_if_due(
        &mut self,
        settings: &Settings,
        position: &TablePosition,
    ) -> Result<(), SourceError> {
        if matches!(&self.reading, Reading::Follow(follow) if follow.needs_catalog()) {
            visibility::wait_until_seen(&self.server, follow::present_xid(position)?).await?;
        } else if self.checked_at.elapsed() < CHECK_INTERVAL {
            return Ok(());
        }
        let is_following = matches!(&self.reading, Reading::Follow(follow) if !follow.needs_catalog());
        match self.check(settings, position).await {
            Err(error) if is_following => shutdown::excuse(error, &self.server).await,
            checked => checked,
        }
    }

    async fn check(&mut self, settings: &Settings, position: &TablePosition) -> Result<(), SourceError> {
        self.table = check(&self.server, settings, Some(position)).await?;
        self.checked_at = Instant::now();
        Ok(())
    }

    /// Opens the connection that this stage needs.
    async fn prepare<T: Item>(
        &mut self,
        settings: &Settings,
        position: &TablePosition,
    ) -> Result<(), SourceError> {
        if let Reading::Copy(copy) = &mut self.reading
            && copy.make_way(&self.server).await?
        {
            self.reading = Reading::Nothing;
        }
        self.reading = match (std::mem::replace(&mut self.reading, Reading::Nothing), position.stage) {
            (Reading::Failed(error), _) => return Err(error),
            (Reading::Nothing, Stage::Copying) => {
                let copy = Copy::begin::<T>(settings, &self.server, &self.table, position).await?;
                copy.map_or(Reading::Nothing, |copy| Reading::Copy(Box::new(copy)))
            }
            (Reading::Nothing, Stage::Following) => {
                Reading::Follow(Box::new(Follow::begin(settings, &self.server, &self.table, position).await?))
            }
            (open, _) => open,
        };
        Ok(())
    }
}
