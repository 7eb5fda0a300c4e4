//! Interprets the statements with which dumps and migrations control their connection. The store refuses them, and if the rest of a
//! request ran without them, it could destroy data.

use lovebird::store::Result;
use lovebird_sqlite::split_statements;

use crate::Request;

pub(crate) enum Control {
    Begin,
    Commit,
    ForeignKeys(bool),
    Unsupported,
}

impl Control {
    /// `sql` comes from [`split_statements`].
    pub(crate) fn of(sql: &str) -> Option<Control> {
        let is = |word: &str, any: &[&str]| any.iter().any(|other| word.eq_ignore_ascii_case(other));
        let mut words =
            sql.split(|sign: char| !sign.is_alphanumeric() && sign != '_').filter(|word| !word.is_empty());
        let first = words.next()?;
        if is(first, &["PRAGMA"]) {
            words.find(|word| is(word, &["foreign_keys"]))?;
            return Some(match words.next_back()? {
                value if is(value, &["1", "ON", "TRUE", "YES"]) => Control::ForeignKeys(true),
                value if is(value, &["0", "OFF", "FALSE", "NO"]) => Control::ForeignKeys(false),
                _ => Control::Unsupported,
            });
        }
        if !is(first, &["BEGIN", "COMMIT", "END"]) {
            return is(first, &["ROLLBACK", "SAVEPOINT", "RELEASE"]).then_some(Control::Unsupported);
        }
        // Further words may be a statement whose semicolon is missing.
        Some(match words.all(|word| is(word, &["DEFERRED", "IMMEDIATE", "EXCLUSIVE", "TRANSACTION"])) {
            true if is(first, &["BEGIN"]) => Control::Begin,
            true => Control::Commit,
            false => Control::Unsupported,
        })
    }
}

/// Whether the whole request is one transaction. Fails if it cannot run as its sender expects.
pub(crate) fn is_transaction(request: &Request) -> Result<bool> {
    const UNPAIRED: &str =
        "transactions cannot nest or span requests: send BEGIN with its COMMIT, or use ?transaction";
    let (mut has_begin, mut is_open, mut ends_with_off) = (false, false, false);
    for sql in request.statements.iter().flat_map(|statement| split_statements(&statement.sql)) {
        let control = Control::of(sql);
        ends_with_off = matches!(control, Some(Control::ForeignKeys(false)));
        match control {
            Some(Control::Begin) if !is_open => (has_begin, is_open) = (true, true),
            Some(Control::Commit) if is_open => is_open = false,
            Some(Control::Begin | Control::Commit) => return Err(UNPAIRED.into()),
            Some(Control::Unsupported) => {
                return Err(format!(
                    "{sql:.40} is not allowed, so nothing has run: transactions need plain BEGIN and COMMIT"
                )
                .into());
            }
            Some(Control::ForeignKeys(_)) | None => {}
        }
    }
    if ends_with_off {
        return Err("foreign_keys = OFF is not allowed at the end of a request: it holds only for the statements after it".into());
    }
    if is_open { Err(UNPAIRED.into()) } else { Ok(request.transaction || has_begin) }
}
