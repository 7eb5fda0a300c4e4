//! The columns of some rows, in their order. They change with `ALTER TABLE`, and can differ between partitions.

use futures_util::future::try_join_all;
use lovebird_core::format::codec::Data;
use lovebird_feeds::sources::SourceError;
use serde::de::DeserializeOwned;
use tokio_postgres::types::Type;

use super::batch::Item;
use super::decode::{self, Budget, Column, Kind, RowEdit, SHOWN_BYTES_MAX, SentColumn, Unfit};
use super::position::Key;
use super::server::Server;
use super::table::Table;
use super::wire::{Body, Need, Selection, ValueSize};

const TYPE: &str =
    "SELECT typbasetype, typelem, typoutput = 'array_out'::regproc, typdelim FROM pg_type WHERE oid = $1";

/// The text of a change may take at most `row_memory / TEXT_SHARE` bytes. The rest of `row_memory` is for the decoded rows, and for the
/// copies of a value that a parser makes before we can count them.
const TEXT_SHARE: usize = 4;

/// A change with an old row may take `row_memory / OLD_ROW_SHARE` bytes more than `row_memory`. A mirror holds the stored values while it
/// completes an update, so without the extra memory it would stop at the update of a row that it has accepted before.
const OLD_ROW_SHARE: usize = 6;

const OR_CORRECT: &str = "or correct the row and reset the source";

/// How a source reads its rows.
#[derive(Clone, Copy)]
pub(super) struct Decoding {
    pub(super) row_memory: usize,
    /// See [`Mirror::with_any_row`](crate::Mirror::with_any_row).
    pub(super) takes_any_row: bool,
}

pub(super) struct Layout {
    pub(super) table: String,
    columns: Vec<Column>,
    pub(super) selection: Selection,
    /// The memory for a new row, as text and decoded.
    row_memory: usize,
    /// The size of the names of the columns that have values.
    name_bytes: usize,
    /// The places of the primary key's columns. `None` for rows from before those had their present names.
    key: Option<Vec<usize>>,
    /// Whether each update and delete tells the old primary key.
    pub(super) has_old_keys: bool,
    /// See [`missing`](super::columns::missing).
    pub(super) missing_column: Option<String>,
}

impl Layout {
    pub(super) async fn new<T: Item>(
        server: &Server,
        table: &Table,
        sent: &[SentColumn],
        Decoding { row_memory, takes_any_row }: Decoding,
    ) -> Result<Layout, SourceError> {
        let kinds = try_join_all(sent.iter().map(|column| kind_of(server, column.type_oid))).await?;
        let kinds = kinds.into_iter().map(|kind| if takes_any_row { kind.for_any_value() } else { kind });
        let mut columns: Vec<Column> =
            sent.iter().zip(kinds).map(|(column, kind)| Column { name: column.name.clone(), kind }).collect();
        let unsent = table.generated.iter().filter(|name| sent.iter().all(|column| column.name != **name));
        if !takes_any_row {
            columns.extend(unsent.map(|name| Column { name: name.clone(), kind: Kind::Generated }));
        }
        let key = table.places_of_key(sent);
        let has_old_keys =
            key.as_ref().is_some_and(|key| key.iter().all(|place| sent[*place].is_in_identity));
        let name_bytes = sent.iter().map(|column| column.name.len()).sum();
        let need = |(place, column): (usize, &SentColumn)| match &key {
            Some(key) if key.contains(&place) => Need::Key,
            _ if T::skips(&column.name) => Need::Nothing,
            _ => Need::Read,
        };
        let needs = sent.iter().enumerate().map(need).collect();
        Ok(Layout {
            table: table.name.clone(),
            columns,
            selection: Selection { needs, bytes_max: row_memory / TEXT_SHARE },
            row_memory,
            name_bytes,
            key,
            has_old_keys,
            missing_column: None,
        })
    }

    pub(super) fn need(&self, place: usize) -> Need {
        self.selection.needs.get(place).copied().unwrap_or(Need::Nothing)
    }

    /// Fails if the edit lacks a value that is needed. Otherwise returns the memory that is left for decoding it.
    pub(super) fn admit(&self, edit: &RowEdit<'_>, message: &Body) -> Result<Budget, SourceError> {
        if message.oversized.is_some() {
            let limit =
                format!("the columns that it reads may have {} bytes of text", self.selection.bytes_max);
            let row = self.name_row(edit.row()) + &self.name_largest(message.oversized);
            return Err(explain_size(&row, &limit));
        }
        if let Some(place) = edit.garbled.iter().find(|place| self.need(**place) != Need::Nothing) {
            return Err(format!(
                "{} has a text that is not UTF-8 in the column {}. Deploy a type without that column, {OR_CORRECT}",
                self.name_row(edit.row()),
                self.columns[*place].name
            )
            .into());
        }
        let for_old_row = if edit.before.is_some() { self.row_memory / OLD_ROW_SHARE } else { 0 };
        Ok(Budget::new(self.row_memory.saturating_add(for_old_row)).without(message.bytes.len()))
    }

    pub(super) fn key_of(&self, values: &[Option<&str>]) -> Option<Key> {
        self.key.as_ref()?.iter().map(|place| values.get(*place)?.map(str::to_owned)).collect()
    }

    pub(super) fn has_key(&self) -> bool {
        self.key.is_some()
    }

    pub(super) fn have_same_key(&self, one: &[Option<&str>], other: &[Option<&str>]) -> bool {
        self.key.iter().flatten().all(|place| one.get(*place) == other.get(*place))
    }

    /// The size that a row adds to a batch.
    pub(super) fn bytes_of(&self, values: &[Option<&str>]) -> usize {
        let mut bytes = self.name_bytes;
        for value in values {
            bytes += value.map_or(0, str::len);
        }
        bytes
    }

    pub(super) fn decode<R: DeserializeOwned>(
        &self,
        values: &[Option<&str>],
        budget: &Budget,
    ) -> Result<R, SourceError> {
        decode::row_within(&self.columns, values, budget)
            .map_err(|unfit| self.explain(&unfit, values, budget))
    }

    /// See [`decode::row_without`].
    pub(super) fn decode_without<R: DeserializeOwned>(
        &self,
        values: &[Option<&str>],
        unchanged: &[usize],
        budget: &Budget,
    ) -> Option<R> {
        decode::row_without(&self.columns, values, unchanged, budget)
    }

    /// See [`decode::completed_row`].
    pub(super) fn complete<R: Data>(
        &self,
        values: &[Option<&str>],
        unchanged: &[usize],
        stored: R,
        budget: &Budget,
    ) -> Result<R, SourceError> {
        decode::completed_row(&self.columns, values, unchanged, stored, budget)
            .map_err(|unfit| self.explain(&unfit, values, budget))
    }

    pub(super) fn decode_key<K: DeserializeOwned>(&self, values: &[Option<&str>]) -> Result<K, SourceError> {
        let places = self.key.as_deref().unwrap_or_default();
        decode::key(&self.columns, values, places).map_err(|unfit| {
            let names: Vec<&str> = places.iter().map(|place| self.columns[*place].name.as_str()).collect();
            format!(
                "the primary key of {} does not fit the program's key type: {}. Deploy a key type that has one part for \
                 each of the columns ({})",
                self.name_row(values),
                unfit.reason,
                names.join(", ")
            )
            .into()
        })
    }

    /// Names a row for an error.
    pub(super) fn name_row(&self, values: &[Option<&str>]) -> String {
        let mut key = String::new();
        self.write_key(values, &mut key);
        self.name_key(&key)
    }

    /// Appends as much of a row's key as an error shows.
    pub(super) fn write_key(&self, values: &[Option<&str>], out: &mut String) {
        for (index, place) in self.key.iter().flatten().enumerate() {
            out.push_str(if index == 0 { "" } else { ", " });
            out.push_str(shorten(values.get(*place).copied().flatten().unwrap_or_default()));
        }
    }

    /// Names the row for which [`Layout::write_key`] has written this text.
    pub(super) fn name_key(&self, key: &str) -> String {
        if self.has_key() {
            format!("the row ({}) of the table {}", shorten(key).escape_debug(), self.table)
        } else {
            format!("a row of the table {}", self.table)
        }
    }

    /// The largest value that the source needs of these rows.
    pub(super) fn largest<'a>(&self, rows: impl Iterator<Item = &'a [Option<&'a str>]>) -> Option<ValueSize> {
        let values = rows.flat_map(|values| values.iter().enumerate());
        let sizes = values.filter_map(|(place, value)| Some(ValueSize { place, bytes: (*value)?.len() }));
        sizes.filter(|size| self.need(size.place) != Need::Nothing).max_by_key(|size| size.bytes)
    }

    /// This text follows the name of a row.
    pub(super) fn name_largest(&self, largest: Option<ValueSize>) -> String {
        let Some(ValueSize { place, bytes }) = largest else { return String::new() };
        format!(", which has {bytes} bytes in the column {}", self.columns[place].name)
    }

    /// This text follows that of [`Layout::name_largest`], which knows only the values that PostgreSQL has sent.
    pub(super) fn name_unchanged(&self, places: &[usize]) -> String {
        let read = places.iter().filter(|place| self.need(**place) == Need::Read);
        read.map(|place| format!(" and a large unchanged value in the column {}", self.columns[*place].name))
            .collect()
    }

    fn explain(&self, unfit: &Unfit, values: &[Option<&str>], budget: &Budget) -> SourceError {
        let column = unfit.column.as_ref().map(|name| format!(" in the column {name}")).unwrap_or_default();
        if unfit.is_too_large {
            let limit = format!(
                "decoded, this change may take {} bytes of memory, and it has too much{column}",
                budget.limit()
            );
            return explain_size(&self.name_row(values), &limit);
        }
        format!(
            "{} does not fit the program's type{column}: {}. Deploy a type that fits, {OR_CORRECT}",
            self.name_row(values),
            unfit.reason
        )
        .into()
    }
}

fn explain_size(row: &str, limit: &str) -> SourceError {
    format!(
        "the source has no room for {row}: {limit}. Deploy a type that reads less of it, allow more with \
         `Mirror::with_row_memory` or `rows_with_memory`, {OR_CORRECT}"
    )
    .into()
}

fn shorten(text: &str) -> &str {
    &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)]
}

/// Looks through domains and arrays. A type that was dropped since counts as text.
async fn kind_of(server: &Server, mut oid: u32) -> Result<Kind, SourceError> {
    let mut delimiters = Vec::new();
    while let Some(row) = server.client.query_typed_opt(TYPE, &[(&oid, Type::OID)]).await? {
        let base_of_domain: u32 = row.try_get(0)?;
        let is_array: bool = row.try_get(2)?;
        if base_of_domain != 0 {
            oid = base_of_domain;
        } else if is_array {
            oid = row.try_get(1)?;
            delimiters.push(row.try_get::<_, i8>(3)?.cast_unsigned());
        } else {
            break;
        }
    }
    let array_of =
        |element, delimiter: u8| Kind::Array { element: Box::new(element), delimiter: delimiter.into() };
    Ok(delimiters.into_iter().rfold(Kind::of_scalar(oid), array_of))
}
