//! The service, in memory and on disk. Each command and each timer adds a row with all that its context has said.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lovebird::{Context, DiskStateMachine, Encoding, Keyed, StateMachine};
use lovebird_core::service::on_disk::Result;
use serde::{Deserialize, Serialize};

use crate::disasters::stores::model::{Content, ModelStore, Schema, Transaction};

/// Why a row was written, with the number of the client's command. No two rows of a cluster have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Cause {
    Client(u64),
    Timer(u64),
    Link(u64),
}

/// What a command does after it has added its row.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Action {
    Nothing,
    SetTimer(Duration),
    /// Sends a command through the link, to a random group.
    Forward,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Command {
    OfClient { number: u64, action: Action },
    OfLink { number: u64, key: [u8; 8] },
}

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        match self {
            Command::OfClient { .. } => &[],
            Command::OfLink { key, .. } => key,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) cause: Cause,
    /// The cause of the row that must follow from this one.
    pub(super) effect: Option<Cause>,
    pub(super) index: u64,
    pub(super) time: SystemTime,
    pub(super) random: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Pages {
    rows: Vec<Row>,
    /// When each timer is due, and the number of its command.
    timers: BTreeSet<(SystemTime, u64)>,
}

/// The rules of the service, which are all that a service on disk needs.
#[derive(Clone)]
pub(super) struct Diary {
    /// Gets each row, with its position in the diary.
    pub(super) on_row: Arc<dyn Fn(usize, Row) + Send + Sync>,
}

impl Diary {
    fn add_row(&self, pages: &mut Pages, context: &Context, cause: Cause, effect: Option<Cause>) -> Row {
        let random = context.random().next_u64();
        let row = Row { cause, effect, index: context.index(), time: context.time(), random };
        (self.on_row)(pages.rows.len(), row);
        pages.rows.push(row);
        row
    }

    fn execute(&self, pages: &mut Pages, context: &Context, command: Command) -> Row {
        let (number, action) = match command {
            Command::OfClient { number, action } => (number, action),
            Command::OfLink { number, .. } => return self.add_row(pages, context, Cause::Link(number), None),
        };
        let effect = match action {
            Action::Nothing => None,
            Action::SetTimer(delay) => {
                pages.timers.insert((context.time() + delay, number));
                Some(Cause::Timer(number))
            }
            Action::Forward => {
                context.emit(&Command::OfLink { number, key: context.random().next_u64().to_be_bytes() });
                Some(Cause::Link(number))
            }
        };
        self.add_row(pages, context, Cause::Client(number), effect)
    }

    fn ring_timers(&self, pages: &mut Pages, context: &Context) {
        let later = pages.timers.split_off(&(context.time(), u64::MAX));
        for (_, number) in std::mem::replace(&mut pages.timers, later) {
            self.add_row(pages, context, Cause::Timer(number), None);
        }
    }
}

pub(super) struct InMemory {
    pub(super) diary: Diary,
    pub(super) pages: Pages,
}

impl StateMachine for InMemory {
    type Command = Command;
    type Reply = Row;
    type Query = ();
    type Answer = Vec<Row>;
    type Snapshot = Pages;

    fn apply(&mut self, context: &Context, command: Command) -> Row {
        self.diary.execute(&mut self.pages, context, command)
    }

    fn query(&self, _: &Context, (): ()) -> Vec<Row> {
        self.pages.rows.clone()
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.pages.timers.first().map(|(due, _)| *due)
    }

    fn wake(&mut self, context: &Context) {
        self.diary.ring_timers(&mut self.pages, context);
    }

    fn snapshot(&self, _version: u32) -> Pages {
        self.pages.clone()
    }

    fn restore(&mut self, _version: u32, pages: Pages) {
        self.pages = pages;
    }
}

impl DiskStateMachine for Diary {
    type Store = ModelStore<Pages>;
    type Command = Command;
    type Reply = Row;
    type Query = ();
    type Answer = Vec<Row>;

    /// The same clients serve both services.
    const ENCODING: Encoding = Encoding::Bincode;

    fn migrate(&self, _: &mut Transaction<Pages>, _version: u32) -> Result<()> {
        Ok(())
    }

    fn apply(
        &self,
        transaction: &mut Transaction<Pages>,
        context: &Context,
        command: Command,
    ) -> Result<Row> {
        Ok(self.execute(&mut transaction.content.tables, context, command))
    }

    fn query(&self, view: &Arc<Content<Pages>>, _: &Context, (): ()) -> Result<Vec<Row>> {
        Ok(view.tables.rows.clone())
    }

    fn next_wake(&self, transaction: &Transaction<Pages>) -> Result<Option<SystemTime>> {
        Ok(transaction.content.tables.timers.first().map(|(due, _)| *due))
    }

    fn wake(&self, transaction: &mut Transaction<Pages>, context: &Context) -> Result<()> {
        self.ring_timers(&mut transaction.content.tables, context);
        Ok(())
    }
}

impl Schema for Pages {
    fn bytes(&self) -> usize {
        size_of_val(&self.rows[..])
    }
}
