//! Turns the records of a batch into the cells of the columns that the table has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use lovebird_feeds::{Batch, ItemId};
use time::UtcDateTime;
use time::macros::format_description;

use crate::kind::{Fit, Kind};
use crate::layout::Parts;
use crate::limit::Limit;
use crate::names::{EXACT, FEED, INDEX, ITEM, KEY, ROW, SHARD, TIME, VALUE, quoted};
use crate::proof::Last;
use crate::value::Value;
use crate::{Cell, Column, Dialect, Item, Misfit, Proof, Record, Table};

/// The effect of a batch. No key occurs twice in it.
#[derive(Debug)]
pub struct Rows<'a> {
    /// The number of rows to write.
    pub count: usize,
    /// The columns to write, each with a cell for every row.
    pub columns: Vec<(&'a Column, Vec<Cell>)>,
    /// Identifies the rows to delete.
    pub deleted: Vec<Vec<u8>>,
    /// The last of the rows to write.
    pub(crate) last: Option<Last>,
}

impl Table {
    /// `items` are those of the batch, and `proof` is what holds before it.
    ///
    /// # Errors
    /// If the columns cannot hold all of an item.
    pub fn rows<'a>(
        &'a self,
        existing: &'a [Column],
        batch: &Batch<Item>,
        proof: &Proof,
        items: Vec<(ItemId, Item)>,
    ) -> Result<Rows<'a>, Misfit> {
        let state_time = proof.state_time(batch);
        let time_of = |id: ItemId| if id.time() == SystemTime::UNIX_EPOCH { state_time } else { id.time() };
        let records = last_of_each_key(items)?;
        let written = records.iter().rfind(|(_, record)| record.value.is_some());
        let last = written.map(|(id, record)| match &record.key {
            Some(key) => Last::Key {
                index: id.index(),
                hex_row: key.row.iter().map(|byte| format!("{byte:02x}")).collect(),
            },
            None => {
                let time = time_of(*id).duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                Last::Record { index: id.index(), micros: time.as_micros() as u64 }
            }
        });
        let mut builder = Builder::new(self, existing);
        for (id, record) in records {
            builder.put(FEED, Value::Text(batch.source.feed().to_owned()))?;
            builder.put(SHARD, Value::Integer(id.group().into()))?;
            builder.put(INDEX, Value::Integer(id.index().into()))?;
            if !self.is_mirror() {
                builder.put(ITEM, Value::Integer(id.number().into()))?;
                builder.put(TIME, Value::Text(rfc_3339(time_of(id))))?;
            }
            builder.end_row(record)?;
        }
        Ok(Rows { last, ..builder.finish()? })
    }
}

/// One statement of PostgreSQL cannot change a row twice. The order stays, for the sake of a user's unique index.
pub(crate) fn last_of_each_key<I>(items: Vec<(I, Item)>) -> Result<Vec<(I, Record)>, Misfit> {
    let mut records = Vec::with_capacity(items.len());
    let mut seen = BTreeSet::new();
    for (id, item) in items.into_iter().rev() {
        let record = item?;
        if record.key.as_ref().is_none_or(|key| seen.insert(key.row.clone())) {
            records.push((id, record));
        }
    }
    records.reverse();
    Ok(records)
}

pub(crate) fn rfc_3339(time: SystemTime) -> String {
    let form = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:6]Z");
    UtcDateTime::from(time).format(form).expect("a time has all these parts")
}

pub(crate) struct Builder<'a> {
    table: &'a Table,
    /// The names of `slots`.
    names: Vec<String>,
    slots: Vec<Slot<'a>>,
    /// The slots of the names that have been looked up.
    found: BTreeMap<String, usize>,
    /// The number of finished rows.
    count: usize,
    /// The values of the present row that their cells do not show exactly.
    exact: Parts,
    deleted: Vec<Vec<u8>>,
}

struct Slot<'a> {
    column: &'a Column,
    /// `None` for a type that holds no value for certain.
    kind: Option<Kind>,
    limit: Option<Limit>,
    /// Ends with the last row that has a value.
    cells: Vec<Cell>,
}

impl<'a> Builder<'a> {
    pub(crate) fn new(table: &'a Table, existing: &'a [Column]) -> Self {
        let slot = |column: &'a Column| {
            let kind = match (table.dialect.kind(column), table.layout.kind_of(&column.name)) {
                // A `STRICT` table has no type for JSON.
                (Some(Kind::Any), Some(Kind::Json)) if column.is_strict => Some(Kind::Json),
                (kind, _) => kind,
            };
            Slot { column, kind, limit: table.dialect.split_type(column).1, cells: Vec::new() }
        };
        Builder {
            table,
            names: existing.iter().map(|column| column.name.clone()).collect(),
            slots: existing.iter().map(slot).collect(),
            found: BTreeMap::new(),
            count: 0,
            exact: Parts::new(),
            deleted: Vec::new(),
        }
    }

    fn position(&self, name: &str) -> Option<usize> {
        let stored = self.table.stored_name(name, &self.names);
        self.names.iter().position(|name| *name == stored)
    }

    fn slot_for(&mut self, name: &str, value: &Value) -> Result<usize, Misfit> {
        if let Some(position) = self.found.get(name) {
            return Ok(*position);
        }
        let is_strict = self.slots.iter().any(|slot| slot.column.is_strict);
        let position = self.position(name).ok_or_else(|| Misfit::UnknownField {
            field: name.to_owned(),
            remedy: self.table.add_column(
                &self.table.stored_name(name, &self.names),
                Kind::of(value),
                is_strict,
            ),
        })?;
        self.found.insert(name.to_owned(), position);
        Ok(position)
    }

    /// Sets one cell of the present row.
    fn put(&mut self, name: &str, value: Value) -> Result<(), Misfit> {
        if value.has_some() {
            self.exact.push((name.to_owned(), value.clone().spelled_out()));
        }
        if matches!(value, Value::Null | Value::Some(_)) {
            return Ok(());
        }
        if self.table.layout.is_json && name == VALUE && self.table.layout.kind_of(name).is_none() {
            // Not every writer checks the schema, which promises an object.
            self.exact.push((name.to_owned(), value));
            return Ok(());
        }
        let position = self.slot_for(name, &value)?;
        let cell = self.convert(name, position, value)?;
        let cells = &mut self.slots[position].cells;
        if cells.get(self.count).is_some_and(|earlier| *earlier != cell) {
            return Err(Misfit::Twice { field: name.to_owned() });
        }
        cells.resize(self.count, Cell::Null);
        cells.push(cell);
        Ok(())
    }

    fn convert(&mut self, name: &str, position: usize, value: Value) -> Result<Cell, Misfit> {
        let Slot { column, kind, limit, .. } = self.slots[position];
        let fit = match kind {
            Some(Kind::F64) if column.is_strict && value.is_nan() => Fit::Refused(value),
            Some(kind) => kind.fit(value),
            None => Fit::Refused(value),
        };
        if let (Some(limit), Fit::Exact(cell) | Fit::Rounded { cell, .. }) = (limit, &fit)
            && !limit.allows(cell)
        {
            let remedy = self.table.dialect.remove_limit(self.table.name(), column);
            return Err(Misfit::Type { field: name.to_owned(), type_name: column.type_name.clone(), remedy });
        }
        match fit {
            Fit::Exact(cell) => Ok(cell),
            Fit::Rounded { cell, exact } => {
                self.exact.push((name.to_owned(), exact));
                Ok(cell)
            }
            // The type has not changed. One leap second or distant year must not stop the feed.
            Fit::Refused(Value::Text(text)) if kind.is_some() && kind == Kind::of_time(&text) => {
                self.exact.push((name.to_owned(), Value::Text(text)));
                Ok(Cell::Null)
            }
            // A source has no zone for a `timestamp`, and JSON Schema has no format for that. So each value would be null.
            Fit::Refused(Value::Text(text))
                if self.table.layout.is_json
                    && kind == Some(Kind::Timestamp)
                    && Kind::of_time(&text) == Some(Kind::LocalTimestamp) =>
            {
                let (table, quoted) = (self.table.name(), quoted(&column.name));
                let remedy = format!(
                    "ALTER TABLE {table} ALTER {quoted} TYPE timestamp USING {quoted} AT TIME ZONE 'UTC'"
                );
                Err(Misfit::Type { field: name.to_owned(), type_name: column.type_name.clone(), remedy })
            }
            // That advice was followed. Another one for each time with a zone would only lead back.
            Fit::Refused(value)
                if self.table.layout.is_json
                    && kind == Some(Kind::LocalTimestamp)
                    && self.table.layout.kind_of(name) == Some(Kind::Timestamp) =>
            {
                self.exact.push((name.to_owned(), value));
                Ok(Cell::Null)
            }
            // The column is the one that the schema asks for, so no other would be better.
            Fit::Refused(value) if self.table.layout.is_json && kind == self.table.layout.kind_of(name) => {
                let cell = kind.and_then(|kind| kind.fit_respelled(&value));
                self.exact.push((name.to_owned(), value));
                Ok(cell.filter(|cell| limit.is_none_or(|limit| limit.allows(cell))).unwrap_or(Cell::Null))
            }
            Fit::Refused(value) => Err(self.misfit(name, column, value)),
        }
    }

    /// Advises a change that keeps the values of the column, and their type where it can.
    fn misfit(&self, name: &str, column: &Column, value: Value) -> Misfit {
        let field = name.to_owned();
        let type_name = column.type_name.clone();
        let of_value = Kind::of(&value);
        let declared = self.table.layout.kind_of(name);
        let declared = declared.filter(|kind| !matches!(kind.fit(value), Fit::Refused(_)));
        let wider = declared.filter(|kind| matches!(kind, Kind::Decimal | Kind::Json)).unwrap_or(of_value);
        match self.table.dialect.widen(self.table.name(), column, wider) {
            Some(remedy) => Misfit::Type { field, type_name, remedy },
            None => {
                let remedy = self.table.set_aside(column, self.slots.len(), declared.unwrap_or(of_value));
                Misfit::OtherType { field, type_name, remedy }
            }
        }
    }

    /// Completes the present row with a record. A delete discards that row.
    pub(crate) fn end_row(&mut self, record: Record) -> Result<(), Misfit> {
        let Some(value) = record.value else {
            self.slots.iter_mut().for_each(|slot| slot.cells.truncate(self.count));
            self.deleted.extend(record.key.map(|key| key.row));
            return Ok(());
        };
        let mut parts = Parts::with_capacity(self.slots.len());
        if let Some(key) = record.key {
            self.put(ROW, Value::Bytes(key.row))?;
            self.table.layout.split_key(key.value, &mut parts);
        }
        parts.extend(record.shard_key.map(|key| (KEY.to_owned(), Value::Text(key))));
        self.table.layout.split_value(value, |name| self.position(name).is_some(), &mut parts);
        for (name, mut value) in parts {
            if self.table.dialect == Dialect::Postgres {
                value.escape_nul();
            }
            match value {
                Value::Map(entries) if name == EXACT => self.exact.extend(entries),
                value => self.put(&name, value)?,
            }
        }
        if !self.exact.is_empty() {
            let exact = std::mem::take(&mut self.exact);
            self.put(EXACT, Value::Map(exact))?;
        }
        self.count += 1;
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<Rows<'a>, Misfit> {
        let mut columns = Vec::new();
        for Slot { column, mut cells, .. } in self.slots {
            // A column without values is left to the database, unless a default would replace the null of a field.
            let fills_itself = column.default.is_some() || column.is_generated;
            let is_written =
                !cells.is_empty() || (fills_itself && self.table.layout.kind_of(&column.name).is_some());
            cells.resize(self.count, Cell::Null);
            if column.is_required && (is_written || !fills_itself) && cells.contains(&Cell::Null) {
                let remedy = self.table.dialect.allow_null(self.table.name(), column);
                return Err(Misfit::Required { field: column.name.clone(), remedy });
            }
            if is_written {
                columns.push((column, cells));
            }
        }
        Ok(Rows { count: self.count, columns, deleted: self.deleted, last: None })
    }
}
