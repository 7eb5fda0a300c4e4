//! The checks of foreign keys that SQLite does not make, or makes too late.

use rusqlite::{Connection, Result, ffi};

use super::quoted;
use crate::failure::{error, refusal};

/// Refuses to drop a table if that would delete or change rows of another table.
///
/// SQLite deletes all rows of a table before it drops the table, with the actions of their foreign keys. Tools that
/// rebuild a table do not expect that, because plain SQLite ignores foreign keys by default.
pub(super) fn check_drop(raw: &Connection, table: &str) -> Result<()> {
    let mut keys = raw.prepare(
        r#"SELECT child.name, group_concat(format('"%w" NOT NULL', link."from"), ' AND ')
        FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS link
        WHERE child.type = 'table' AND child.name != ?1 AND link."table" = ?1 COLLATE NOCASE
            AND link.on_delete IN ('CASCADE', 'SET NULL', 'SET DEFAULT')
        GROUP BY child.name, link.id ORDER BY child.name, link.id"#,
    )?;
    for key in keys.query_map([table], |row| Ok((row.get(0)?, row.get(1)?)))? {
        let (child, refers): (String, String) = key?;
        let sql = format!(
            "SELECT 1 FROM {} WHERE {refers} AND EXISTS (SELECT 1 FROM {})",
            quoted(&child),
            quoted(table)
        );
        if raw.prepare(&sql)?.exists([])? {
            return Err(refusal(format!(
                "dropping {table} would delete or change rows of {child}: turn foreign keys off to rebuild {table}, or delete its rows first"
            )));
        }
    }
    Ok(())
}

/// Makes the check that SQLite would make at the commit. That is too late, because many commands share a commit.
pub(super) fn check_deferred(raw: &Connection) -> Result<()> {
    match lovebird_sqlite_vfs::has_deferred_violations(raw) {
        true => Err(error(ffi::SQLITE_CONSTRAINT_FOREIGNKEY, "FOREIGN KEY constraint failed")),
        false => Ok(()),
    }
}

/// Sets SQLite's count of violations to 0, as a commit does. Mending old violations can make the count negative, and
/// that would hide a later one on just those replicas that have not committed in between.
pub(super) fn reset_deferred(raw: &Connection) -> Result<()> {
    // Compiling has this effect. Running the pragma would also make SQLite compile all statements again.
    raw.prepare("PRAGMA defer_foreign_keys = OFF").map(drop)
}
