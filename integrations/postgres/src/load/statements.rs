//! The statements that write the rows of a batch. Each is a small message, however large the batch or a row is.

use lovebird_columns::{Cell, Column, Item, Rows, Table};
use lovebird_feeds::Batch;

use crate::sink::MESSAGE_BYTES;
use crate::{Params, Writes, params};

/// An array has this many bytes before each of its elements.
const ELEMENT_BYTES: usize = 4;

/// The highest number of keys in one `DELETE`. A key in the column `_row` has at most 32 bytes.
const DELETED_ROWS_MAX: usize = MESSAGE_BYTES / (ELEMENT_BYTES + 32);

/// Keeps the piece `$1` of a large row in a setting, until the transaction ends. That needs no privilege.
const STORE_PIECE: &str = "SELECT set_config('lovebird.piece_' || $1::bigint, $2, true) IS NULL";

/// The values of one row, as SQL reads them from a text.
type Literals = Vec<Option<String>>;

#[derive(Default)]
pub(super) struct Statements {
    pub(super) writes: Writes,
    /// For each statement, the number of rows that it must write or return, if that is known.
    pub(super) counts: Vec<Option<u64>>,
}

impl Statements {
    pub(super) fn new(
        table: &Table,
        columns: &[Column],
        batch: &Batch<Item>,
        mut rows: Rows<'_>,
    ) -> Statements {
        let feed = batch.source.feed();
        let mut statements = Statements::default();
        if batch.is_beginning && table.is_mirror() {
            let shard = i64::from(batch.source.group());
            let params = || params![feed.to_owned(), shard, i64::from(batch.group_count)];
            statements.delete(table, &Table::of_shard(), params);
        }
        for keys in rows.deleted.chunks(DELETED_ROWS_MAX) {
            statements.delete(table, &Table::of_keys("ANY($2)"), || params![feed.to_owned(), keys.to_vec()]);
        }

        let upsert = |value: fn(usize) -> String| {
            let types = rows.columns.iter().map(|(column, _)| table.type_without_limit(column));
            let values: Vec<_> =
                (1..).zip(types).map(|(number, name)| format!("{}::{name}", value(number))).collect();
            table.upsert(columns, &rows, &format!("SELECT {}", values.join(", ")))
        };
        let from_arrays = upsert(|number| format!("unnest(${number}::text[])"));
        let from_pieces = upsert(|number| {
            format!(
                "(SELECT string_agg(current_setting('lovebird.piece_' || n), '' ORDER BY n) \
                 FROM unnest(${number}::bigint[]) n)"
            )
        });

        let mut cells: Vec<_> = rows.columns.drain(..).map(|(_, cells)| cells.into_iter()).collect();
        let mut unsent = Vec::new();
        let mut unsent_bytes = 0;
        for _ in 0..rows.count {
            let row: Literals = cells.iter_mut().map(|cells| cells.next().and_then(literal)).collect();
            let bytes: usize = row.iter().map(|it| ELEMENT_BYTES + it.as_ref().map_or(0, String::len)).sum();
            if unsent_bytes + bytes > MESSAGE_BYTES {
                statements.upsert_arrays(&from_arrays, std::mem::take(&mut unsent));
                unsent_bytes = 0;
            }
            if bytes > MESSAGE_BYTES {
                statements.upsert_pieces(&from_pieces, row);
            } else {
                unsent.push(row);
                unsent_bytes += bytes;
            }
        }
        statements.upsert_arrays(&from_arrays, unsent);
        statements
    }

    fn push(&mut self, statement: String, params: Params, count: Option<u64>) {
        self.writes.push(statement, params);
        self.counts.push(count);
    }

    /// Adds a `DELETE`, and a query which checks that no matching row is left. The number of rows to delete is not known beforehand.
    fn delete(&mut self, table: &Table, condition: &str, params: impl Fn() -> Params) {
        self.push(table.delete(condition), params(), None);
        self.push(format!("SELECT FROM {} WHERE {condition} LIMIT 1", table.name()), params(), Some(0));
    }

    /// Adds one statement that writes all these rows. Each parameter is an array with the literals of one column.
    fn upsert_arrays(&mut self, upsert: &str, rows: Vec<Literals>) {
        let Some(width) = rows.first().map(Vec::len) else { return };
        let count = rows.len() as u64;
        let mut rows: Vec<_> = rows.into_iter().map(Vec::into_iter).collect();
        let mut arrays = Params::new();
        for _ in 0..width {
            arrays.push(Box::new(rows.iter_mut().filter_map(Iterator::next).collect::<Literals>()));
        }
        self.push(upsert.to_owned(), arrays, Some(count));
    }

    /// Sends a row that is too large for one message in pieces, and then writes it. Each parameter of `upsert` has the numbers of the
    /// pieces of one column. Null has no piece.
    fn upsert_pieces(&mut self, upsert: &str, row: Literals) {
        let mut next = 0_i64;
        let mut numbers = Params::new();
        for literal in &row {
            let first = next;
            let mut rest = literal.as_deref();
            while let Some(text) = rest {
                let (piece, later) = text.split_at(text.floor_char_boundary(MESSAGE_BYTES));
                self.push(STORE_PIECE.to_owned(), params![next, piece.to_owned()], None);
                next += 1;
                rest = Some(later).filter(|later| !later.is_empty());
            }
            numbers.push(Box::new(Vec::from_iter(first..next)));
        }
        self.push(upsert.to_owned(), numbers, Some(1));
    }
}

fn literal(cell: Cell) -> Option<String> {
    match cell {
        Cell::Null => None,
        Cell::Integer(number) => Some(number.to_string()),
        Cell::Float(number) => Some(format!("{number:e}")),
        Cell::Text(text) => Some(text),
        Cell::Bytes(bytes) => {
            let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
            Some("\\x".chars().chain(digits.filter_map(|digit| char::from_digit(digit.into(), 16))).collect())
        }
    }
}
