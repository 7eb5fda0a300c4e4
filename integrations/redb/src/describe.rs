//! The service's rows as text, such as `stock["tea"] = 12`. Types other than integers and strings appear as their bytes.

use std::io::{self, BufWriter, Write};

use redb::{Error, ReadTransaction, TableHandle, Value};

use crate::access::NOTES;
use crate::untyped::{AnyTable, Column};

type Show = fn(&[u8], &mut dyn Write) -> io::Result<()>;

/// An empty table has no line. `next_wake` creates a table by opening it, and replicas call it at different records.
pub(crate) fn describe(view: &ReadTransaction, out: &mut dyn Write) -> Result<(), Error> {
    let mut out = BufWriter::new(out);
    for table in AnyTable::list(view)?.iter().filter(|table| table.name != NOTES.name()) {
        let [show_key, show_value] = table.columns.each_ref().map(show_for);
        let name = table.name.as_bytes().escape_ascii().to_string();
        table.scan(view, |[key, value]| {
            write!(out, "{name}[")?;
            show_key(key, &mut out)?;
            write!(out, "] = ")?;
            show_value(value, &mut out)?;
            writeln!(out)
        })?;
    }
    Ok(out.flush()?)
}

fn show_for(column: &Column) -> Show {
    fn plain<T: Value>(column: &Column) -> Option<Show> {
        (column.type_name == T::type_name()).then_some(|bytes, out| write!(out, "{:?}", T::from_bytes(bytes)))
    }
    let unsigned = [plain::<u8>, plain::<u16>, plain::<u32>, plain::<u64>, plain::<u128>, plain::<bool>];
    let signed = [plain::<i8>, plain::<i16>, plain::<i32>, plain::<i64>, plain::<i128>];
    // Not `Debug` for strings: its escapes depend on the compiler's version of Unicode.
    let escaped: Show = |bytes, out| write!(out, "\"{}\"", bytes.escape_ascii());
    unsigned.iter().chain(&signed).find_map(|known| known(column)).unwrap_or(escaped)
}
