//! Turns a file of SQL into pieces, with bounded memory.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use lovebird::store::Result;
use lovebird_sqlite::split_statements;

use super::file::{MAX_ROW_BYTES, Output, PIECE_BYTES};
use super::{Piece, is_internal};
use crate::rebuilds::with_words;
use crate::script::Control;

/// These tune the connection or the file of the tool that has written the dump.
const LOCAL_PRAGMAS: &str = "auto_vacuum busy_timeout cache_size encoding journal_mode locking_mode \
    optimize page_size synchronous temp_store writable_schema";

/// A dump would empty `sqlite_sequence` before it fills it. The other tables must keep their counters.
const DROP_OLDER_SEQUENCE: &str =
    "DELETE FROM sqlite_sequence WHERE rowid NOT IN (SELECT max(rowid) FROM sqlite_sequence GROUP BY name)";

const NOT_TEXT: &str = "it is not a SQLite file, and not SQL in UTF-8 or UTF-16: unpack or convert it, and send it with curl's --data-binary";

/// Passes the statements of a dump to `out`. The statistics of `ANALYZE` stay behind.
pub fn read_dump(path: &Path, out: Output<'_>) -> Result<()> {
    let mut text = Text::open(path)?;
    let mut dump = Dump::default();
    let mut unread = String::new();
    loop {
        let has_more = text.append_to(&mut unread)?;
        let mut statements: Vec<&str> = split_statements(&unread).collect();
        // The last statement may go on in the next part of the file.
        let last = statements.pop_if(|_| has_more);
        let used_bytes = last.map_or(0, |last| last.as_ptr().addr() - unread.as_ptr().addr());
        dump.pass_on(&statements, out)?;
        if !has_more {
            return dump.check_end();
        }
        unread.drain(..used_bytes);
        if unread.len() > MAX_ROW_BYTES {
            return Err(format!("a statement has more than {MAX_ROW_BYTES} bytes: split it").into());
        }
    }
}

#[derive(Default)]
struct Dump {
    has_statements: bool,
    is_in_transaction: bool,
}

impl Dump {
    fn pass_on(&mut self, statements: &[&str], out: Output<'_>) -> Result<()> {
        let mut kept = Vec::new();
        for &sql in statements {
            self.has_statements = true;
            match Control::of(sql) {
                Some(Control::Begin) => self.is_in_transaction = true,
                Some(Control::Commit) => self.is_in_transaction = false,
                Some(Control::Unsupported) => {
                    return Err(
                        format!("{sql:.40} is not allowed: a dump needs plain BEGIN and COMMIT").into()
                    );
                }
                // SQLite ignores it there.
                Some(Control::ForeignKeys(_)) if self.is_in_transaction => {}
                _ if with_words(sql, is_local) => {}
                _ if with_words(sql, |words| words.starts_with(&["insert", "into", "sqlite_sequence"])) => {
                    kept.extend([sql, DROP_OLDER_SEQUENCE])
                }
                _ => kept.push(sql),
            }
        }
        out(Piece::new(&kept.join(";\n"), &[])?)
    }

    fn check_end(&self) -> Result<()> {
        match self {
            Dump { has_statements: false, .. } => {
                Err("it is not a SQLite file, and has no SQL: send it with curl's --data-binary".into())
            }
            Dump { is_in_transaction: true, .. } => {
                Err("the dump is incomplete: its BEGIN has no COMMIT".into())
            }
            _ => Ok(()),
        }
    }
}

/// Whether a statement concerns only the database from which the dump comes.
fn is_local(words: &[&str]) -> bool {
    match words {
        ["pragma", name]
        | ["pragma", name, "=", _]
        | ["pragma", name, "=", "-", _]
        | ["pragma", name, "(", _, ")"] => LOCAL_PRAGMAS.split(' ').any(|local| local == *name),
        ["vacuum"]
        | ["delete", "from", "sqlite_sequence"]
        | ["analyze", "sqlite_schema" | "sqlite_master"] => true,
        ["create", "table", "if", "not", "exists", table, ..] | ["create", "table", table, ..] => {
            is_internal(table)
        }
        // A dump adds its virtual tables to the catalog in this way. They must be refused, not dropped.
        ["insert", "into", "sqlite_sequence" | "sqlite_schema" | "sqlite_master", ..] => false,
        ["insert", "into", table, ..] => is_internal(table),
        _ => false,
    }
}

/// A file in UTF-8, or in UTF-16 as PowerShell writes it.
struct Text {
    file: BufReader<File>,
    utf16_unit: Option<fn([u8; 2]) -> u16>,
}

impl Text {
    fn open(path: &Path) -> Result<Text> {
        let mut file = BufReader::new(File::open(path)?);
        let utf16_unit: Option<fn([u8; 2]) -> u16> = match file.fill_buf()? {
            [0xff, 0xfe, ..] => Some(u16::from_le_bytes),
            [0xfe, 0xff, ..] => Some(u16::from_be_bytes),
            _ => None,
        };
        Ok(Text { file, utf16_unit })
    }

    /// Reads the next part. Returns whether more follows.
    fn append_to(&mut self, text: &mut String) -> Result<bool> {
        let mut bytes = Vec::new();
        // A character may reach up to three bytes beyond the part.
        for wanted in [PIECE_BYTES as u64, 1, 1, 1] {
            self.file.by_ref().take(wanted).read_to_end(&mut bytes)?;
            if let Some(part) = self.decode(&bytes).filter(|part| !part.contains('\0')) {
                *text += &part;
                return Ok(!self.file.fill_buf()?.is_empty());
            }
        }
        Err(NOT_TEXT.into())
    }

    fn decode(&self, bytes: &[u8]) -> Option<String> {
        match (self.utf16_unit, bytes.as_chunks()) {
            (None, _) => str::from_utf8(bytes).ok().map(str::to_owned),
            (Some(unit), (pairs, [])) => {
                char::decode_utf16(pairs.iter().copied().map(unit)).map(|it| it.ok()).collect()
            }
            _ => None,
        }
    }
}
