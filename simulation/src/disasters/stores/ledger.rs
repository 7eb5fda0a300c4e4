//! The service. Each command, timer and migration adds a row. So the state shows each loss, repeat and change of order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lovebird_core::service::context::Context;
use lovebird_core::service::on_disk::{DiskStateMachine, Result};
use serde::{Deserialize, Serialize};

use super::model::{Content, ModelStore, Transaction};

pub(super) struct Ledger;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::disasters) struct Tables {
    pub(in crate::disasters) rows: Vec<Row>,
    /// When each timer is due, and the number of its command.
    pub(super) timers: BTreeSet<(SystemTime, u64)>,
}

/// A log index, and what happened there. Each row of a record is also an event.
pub(in crate::disasters) type Row = (u64, Effect);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::disasters) enum Effect {
    Command(u64),
    Timer(u64),
    Migration(u32),
}

/// A unique number, and what to do besides adding a row.
pub(super) type Command = (u64, Action);

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Action {
    Nothing,
    SetTimer { after_ms: u64 },
    RollBack,
    NeedVersion2,
}

/// What a query has seen.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Count {
    pub(super) rows: usize,
    pub(super) version: u32,
}

impl Tables {
    fn add(&mut self, context: &Context, effect: Effect) {
        self.rows.push((context.index(), effect));
        context.emit(&(context.index(), effect));
    }
}

impl DiskStateMachine for Ledger {
    type Store = ModelStore;
    type Command = Command;
    /// The position of the command's row.
    type Reply = usize;
    type Query = ();
    type Answer = Count;

    const VERSION: u32 = 2;

    fn version_needed((_, action): &Command) -> u32 {
        if *action == Action::NeedVersion2 { 2 } else { 1 }
    }

    fn migrate(&self, transaction: &mut Transaction, version: u32) -> Result<()> {
        let rows = &mut transaction.content.tables.rows;
        rows.push((rows.last().map_or(0, |(index, _)| *index), Effect::Migration(version)));
        Ok(())
    }

    fn apply(
        &self,
        transaction: &mut Transaction,
        context: &Context,
        (number, action): Command,
    ) -> Result<usize> {
        let tables = &mut transaction.content.tables;
        tables.add(context, Effect::Command(number));
        match action {
            Action::SetTimer { after_ms } => {
                tables.timers.insert((context.time() + Duration::from_millis(after_ms), number));
            }
            Action::RollBack => transaction.is_rolled_back = true,
            Action::NeedVersion2 if tables.rows.iter().all(|(_, effect)| *effect != Effect::Migration(2)) => {
                return Err(format!("command {number} comes before its migration").into());
            }
            Action::NeedVersion2 | Action::Nothing => {}
        }
        Ok(tables.rows.len() - 1)
    }

    fn query(&self, view: &Arc<Content>, context: &Context, (): ()) -> Result<Count> {
        Ok(Count { rows: view.tables.rows.len(), version: context.version() })
    }

    fn next_wake(&self, transaction: &Transaction) -> Result<Option<SystemTime>> {
        Ok(transaction.content.tables.timers.first().map(|(due, _)| *due))
    }

    fn wake(&self, transaction: &mut Transaction, context: &Context) -> Result<()> {
        let tables = &mut transaction.content.tables;
        let later = tables.timers.split_off(&(context.time(), u64::MAX));
        if tables.timers.is_empty() {
            return Err("no timer is due".into());
        }
        for (_, number) in std::mem::replace(&mut tables.timers, later) {
            tables.add(context, Effect::Timer(number));
        }
        Ok(())
    }
}
