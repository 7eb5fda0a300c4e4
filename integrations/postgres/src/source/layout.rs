//! The columns of some rows, in their order. They change with `ALTER TABLE`, and can differ between partitions.

use futures_util::future::try_join_all;
use lovebird_core::format::codec::Data;
use lovebird_feeds::sources::SourceError;
use serde::de::DeserializeOwned;
use tokio_postgres::types::Type;

use super::decode::{self, Column, Kind, SentColumn, Unfit};
use super::position::Key;
use super::server::Server;
use super::table::Table;

const TYPE: &str =
    "SELECT typbasetype, typelem, typoutput = 'array_out'::regproc, typdelim FROM pg_type WHERE oid = $1";

/// An error shows at most so much of a value.
const SHOWN_BYTES_MAX: usize = 300;

pub(super) struct Layout {
    pub(super) table: String,
    columns: Vec<Column>,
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
    pub(super) async fn new(
        server: &Server,
        table: &Table,
        sent: &[SentColumn],
    ) -> Result<Layout, SourceError> {
        let kinds = try_join_all(sent.iter().map(|column| kind_of(server, column.type_oid))).await?;
        let mut columns: Vec<Column> =
            sent.iter().zip(kinds).map(|(column, kind)| Column { name: column.name.clone(), kind }).collect();
        let unsent = table.generated.iter().filter(|name| sent.iter().all(|column| column.name != **name));
        columns.extend(unsent.map(|name| Column { name: name.clone(), kind: Kind::Generated }));
        let key = table.places_of_key(sent);
        let has_old_keys =
            key.as_ref().is_some_and(|key| key.iter().all(|place| sent[*place].is_in_identity));
        let name_bytes = sent.iter().map(|column| column.name.len()).sum();
        Ok(Layout { table: table.name.clone(), columns, name_bytes, key, has_old_keys, missing_column: None })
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

    pub(super) fn decode<R: DeserializeOwned>(&self, values: &[Option<&str>]) -> Result<R, SourceError> {
        decode::row(&self.columns, values).map_err(|unfit| self.explain(&unfit, values))
    }

    /// See [`decode::row_without`].
    pub(super) fn decode_without<R: DeserializeOwned>(
        &self,
        values: &[Option<&str>],
        unchanged: &[usize],
    ) -> Option<R> {
        decode::row_without(&self.columns, values, unchanged)
    }

    /// See [`decode::completed_row`].
    pub(super) fn complete<R: Data>(
        &self,
        values: &[Option<&str>],
        unchanged: &[usize],
        stored: &R,
    ) -> Result<R, SourceError> {
        decode::completed_row(&self.columns, values, unchanged, stored)
            .map_err(|unfit| self.explain(&unfit, values))
    }

    pub(super) fn decode_key<K: DeserializeOwned>(&self, values: &[Option<&str>]) -> Result<K, SourceError> {
        let places = self.key.as_deref().unwrap_or_default();
        decode::key(&self.columns, values, places).map_err(|unfit| {
            let names: Vec<&str> = places.iter().map(|place| self.columns[*place].name.as_str()).collect();
            format!(
                "the primary key of {} does not fit the program's key type: {}. Deploy a key type that has one part for \
                 each of the columns ({})",
                self.name_row(values),
                shorten(&unfit.reason),
                names.join(", ")
            )
            .into()
        })
    }

    /// Names a row for an error.
    pub(super) fn name_row(&self, values: &[Option<&str>]) -> String {
        match self.key_of(values) {
            Some(key) => {
                format!("the row ({}) of the table {}", shorten(&key.join(", ")).escape_debug(), self.table)
            }
            None => format!("a row of the table {}", self.table),
        }
    }

    fn explain(&self, unfit: &Unfit, values: &[Option<&str>]) -> SourceError {
        let column = unfit.column.as_ref().map(|name| format!(" in the column {name}")).unwrap_or_default();
        format!(
            "{} does not fit the program's type{column}: {}. Deploy a type that fits, or correct the row and reset the \
             source",
            self.name_row(values),
            shorten(&unfit.reason)
        )
        .into()
    }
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
