//! Decides which SQL a service may run.
//!
//! There are two checks, because SQLite's authorizer does not see everything: not the columns of `USING`, the parent of a foreign key,
//! or the body of a new view. [`classify`] reads the text before SQLite does, and [`authorize`] judges what SQLite makes of it.

use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Error, Result, ffi};

use super::functions::DATE_FUNCTIONS;
use super::tokens::{is_among, tokens};
use crate::failure::{error, refusal};

/// The library's table, and the virtual tables that show pages or connections.
const HIDDEN_TABLES: &[&str] = &["lovebird_notes", "dbstat", "sqlite_dbpage", "sqlite_stmt"];

const CATALOG: &[&str] = &["sqlite_master", "sqlite_schema"];

const PRAGMAS: &str = "application_id foreign_key_check foreign_key_list index_info index_list index_xinfo table_info table_list \
    table_xinfo user_version";

/// Their results depend only on their arguments, or `functions` replaces them. So it is with the JSON and date functions.
const FUNCTIONS: &str = "-> ->> abs avg changes char coalesce concat concat_ws count cume_dist current_date current_time \
    current_timestamp dense_rank first_value format glob group_concat hex if ifnull iif instr lag last_insert_rowid last_value lead \
    length like likelihood likely lower ltrim max min nth_value ntile nullif octet_length percent_rank printf quote random randomblob \
    rank replace round row_number rtrim sign soundex string_agg substr substring sum total total_changes trim typeof unhex unicode \
    unistr unistr_quote unlikely upper zeroblob ceil ceiling floor mod pi sqrt trunc";

/// SQLite calls these in its own code for `ALTER TABLE`, and hides them from other SQL.
const ALTER_FUNCTIONS: &[&str] =
    &["sqlite_rename_", "sqlite_drop_", "sqlite_add_", "sqlite_find_", "sqlite_fail"];

/// What a statement does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Reads or writes rows.
    Rows,
    /// Changes the schema or the statistics.
    Schema,
    Alter,
    Pragma,
    QueryPlan,
}

impl Kind {
    pub(super) fn changes_schema(self) -> bool {
        matches!(self, Kind::Schema | Kind::Alter)
    }
}

/// Finds the kind of one statement, or refuses it.
pub(super) fn classify(sql: &str, is_writer: bool, allows_deferred: bool) -> Result<Kind> {
    let mut tokens = tokens(sql);
    let first = tokens.next().ok_or(Error::Empty)?;
    let kind = if first.is_any(&["INSERT", "SELECT", "UPDATE", "DELETE", "REPLACE", "WITH", "VALUES"]) {
        Kind::Rows
    } else if first.is_any(&["CREATE", "DROP", "ANALYZE", "REINDEX"]) {
        Kind::Schema
    } else if first.is("ALTER") {
        Kind::Alter
    } else if first.is("PRAGMA") {
        Kind::Pragma
    } else if first.is("EXPLAIN") {
        if is_writer {
            return Err(refusal("EXPLAIN differs between replicas: use EXPLAIN QUERY PLAN, in a query"));
        }
        Kind::QueryPlan
    } else if first.is_any(&["BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"]) {
        return Err(refusal(
            "SQL cannot control transactions: each command and each query runs in one already",
        ));
    } else if first.is_any(&["ATTACH", "DETACH", "VACUUM"]) {
        return Err(refusal(
            "ATTACH, DETACH and VACUUM are not allowed: they work on the files of one replica",
        ));
    } else {
        return Err(error(ffi::SQLITE_ERROR, format!("near \"{}\": syntax error", first.name())));
    };
    if sql.contains('\0') {
        return Err(refusal("the SQL contains a NUL character: pass such text as a parameter"));
    }
    let (mut last, mut names_catalog) = (first, false);
    for token in tokens {
        // Tools look up each table that the schema lists. No table's name follows `=`.
        let is_look_up = kind == Kind::Pragma || !is_writer && token.is_string() && last.is("=");
        if !is_look_up && is_among(token.name(), HIDDEN_TABLES) {
            return Err(refusal(format!(
                "the name {} is reserved: if it is data, pass it as a parameter",
                token.name()
            )));
        }
        if !allows_deferred && kind.changes_schema() && last.is("INITIALLY") && token.is("DEFERRED") {
            return Err(refusal(
                "deferred foreign keys are not allowed, because commands share a commit: remove INITIALLY DEFERRED",
            ));
        }
        names_catalog |= is_among(token.name(), CATALOG);
        last = token;
    }
    if names_catalog
        && (mentions(sql, &["NATURAL"]) || mentions(sql, &["USING"]) && mentions(sql, &["rootpage"]))
    {
        return Err(refusal(
            "this join could compare sqlite_schema.rootpage, which differs between replicas: join with ON",
        ));
    }
    Ok(kind)
}

pub(super) fn mentions(sql: &str, names: &[&str]) -> bool {
    tokens(sql).any(|token| is_among(token.name(), names))
}

fn is_listed(name: &str, list: &str) -> bool {
    list.split(' ').any(|listed| listed.eq_ignore_ascii_case(name))
}

fn allows_function(name: &str, kind: Kind, is_writer: bool) -> bool {
    is_listed(name, FUNCTIONS)
        || is_among(name, &DATE_FUNCTIONS)
        || name.get(..4).is_some_and(|start| start.eq_ignore_ascii_case("json"))
        || kind == Kind::Alter && ALTER_FUNCTIONS.iter().any(|start| name.starts_with(start))
        || !is_writer && name == "sqlite_version"
}

fn allows_pragma(name: &str, value: Option<&str>, kind: Kind) -> bool {
    is_listed(name, PRAGMAS)
        || kind == Kind::Pragma && value.is_none() && is_among(name, &["encoding", "read_uncommitted"])
        || kind == Kind::Pragma && is_among(name, &["foreign_keys"]) && value.is_none_or(|value| is_listed(value, "1 on true yes"))
        // SQLite checks the old rows against a new column in this way.
        || kind == Kind::Alter && name == "quick_check"
}

/// Judges one action of a service's statement.
pub(super) fn authorize(context: &AuthContext<'_>, kind: Kind, is_writer: bool) -> Result<Authorization> {
    use AuthAction::*;
    let is_statistics = |table: &str| table.starts_with("sqlite_stat");
    let reason = match context.action {
        Analyze { table_name } if is_among(table_name, HIDDEN_TABLES) => return Ok(Authorization::Ignore),
        Read { table_name, column_name: "rootpage" } if is_among(table_name, CATALOG) => {
            return Ok(Authorization::Ignore);
        }
        Read { table_name, .. }
        | Insert { table_name }
        | Update { table_name, .. }
        | Delete { table_name }
            if is_among(table_name, HIDDEN_TABLES) =>
        {
            format!("the name {table_name} is reserved")
        }
        // Each new temporary object adds a row to the temporary schema.
        Insert { .. } if context.database_name != Some("main") => {
            "temporary objects are not allowed, because a restart loses them: use an ordinary one, or WITH"
                .to_owned()
        }
        Insert { table_name } | Update { table_name, .. } | Delete { table_name }
            if is_statistics(table_name) && !kind.changes_schema() =>
        {
            format!("only ANALYZE may change {table_name}")
        }
        Function { function_name } if !allows_function(function_name, kind, is_writer) => {
            format!("{function_name}() is not allowed: it could differ between replicas")
        }
        Pragma { pragma_name, .. }
            if context.database_name == Some("temp")
                && is_among(pragma_name, &["user_version", "application_id"]) =>
        {
            format!("PRAGMA temp.{pragma_name} is not allowed, because a restart loses it")
        }
        // It compiles just those views that the connection has not used yet.
        Pragma { pragma_name, .. } if is_writer && is_among(pragma_name, &["table_list"]) => {
            "PRAGMA table_list is not allowed in a command: use a query, or sqlite_schema".to_owned()
        }
        Pragma { pragma_name, pragma_value } if !allows_pragma(pragma_name, pragma_value, kind) => {
            format!("this PRAGMA {pragma_name} is not allowed: it could differ between replicas")
        }
        CreateVtable { module_name, .. } => {
            format!(
                "virtual tables ({module_name}) are not allowed: their state depends on when a replica commits"
            )
        }
        CreateTempTrigger { .. } => "temporary triggers are not allowed: use an ordinary one".to_owned(),
        Select
        | Recursive
        | Read { .. }
        | Insert { .. }
        | Update { .. }
        | Delete { .. }
        | Function { .. }
        | Pragma { .. }
        | CreateTable { .. }
        | CreateIndex { .. }
        | CreateView { .. }
        | CreateTrigger { .. }
        | DropTable { .. }
        | DropIndex { .. }
        | DropView { .. }
        | DropTrigger { .. }
        | AlterTable { .. }
        | Reindex { .. }
        | Analyze { .. } => return Ok(Authorization::Allow),
        _ => "this statement is not allowed in a replicated database".to_owned(),
    };
    Err(refusal(reason))
}

/// SQLite renames equal columns of a subquery to `a:1` up to `a:4`, and then draws 32-bit numbers at random. A name in `sql` is not drawn.
pub(super) fn check_column_names(statement: &rusqlite::Statement<'_>, sql: &str) -> Result<()> {
    let number = |name: &str| name.rsplit_once(':')?.1.parse::<u32>().ok();
    let has_fifth = statement.column_names().any(|name| number(name) == Some(4));
    // `SELECT *` can leave the fifth column out, after a join with `USING`. Small numbers stay usable, as in `"12:30"`.
    match statement
        .column_names()
        .filter(|name| name.contains(':') && !sql.contains(name))
        .filter_map(number)
        .any(|number| number > if has_fifth { 4 } else { 999 })
    {
        true => Err(refusal(
            "SQLite names columns like `name:12345` at random if six have the same name: rename them with AS",
        )),
        false => Ok(()),
    }
}
