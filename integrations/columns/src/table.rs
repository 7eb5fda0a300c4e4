//! The statements that create, extend and write the table of a load. None of them drops or changes a column.

use lovebird_core::ports::runtime::random_u64;

use crate::kind::Kind;
use crate::names::{self, EXACT, FEED, INDEX, ITEM, ROW, SHARD, TIME, quoted};
use crate::{Dialect, Layout, Misfit, Proof, Rows, identity};

/// A column that the database has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// Without quotes.
    pub name: String,
    /// As the catalog prints it.
    pub type_name: String,
    /// Whether it refuses null.
    pub is_required: bool,
    /// Its default, as SQL.
    pub default: Option<String>,
    /// Whether the database computes or numbers it.
    pub is_generated: bool,
    /// Whether it is in a `STRICT` table of SQLite.
    pub is_strict: bool,
}

/// The table of one load.
#[derive(Debug)]
pub struct Table {
    pub(crate) dialect: Dialect,
    pub(crate) layout: Layout,
    name: String,
}

impl Table {
    /// Both names are plain text.
    pub fn new(dialect: Dialect, schema: Option<String>, name: String, mut layout: Layout) -> Table {
        layout.columns.push((EXACT.to_owned(), Kind::Json));
        let path: Vec<_> = schema.into_iter().chain([name]).map(|name| quoted(&names::valid(name))).collect();
        Table { dialect, layout, name: path.join(".") }
    }

    /// The same table, with the columns of another layout.
    pub fn with_layout(&self, layout: Layout) -> Table {
        Table { name: self.name.clone(), ..Table::new(self.dialect, None, String::new(), layout) }
    }

    /// The name in SQL, with quotes.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether it has a row for each key, and not for each item.
    pub fn is_mirror(&self) -> bool {
        self.layout.has_key()
    }

    /// Whether the rows of another feed would double the keys of this one. Programs in Rust choose that knowingly.
    pub fn is_for_one_feed(&self) -> bool {
        self.layout.is_json && self.is_mirror()
    }

    /// The start of a reset that brings all rows back.
    pub(crate) fn refill_from(&self) -> &'static str {
        if self.is_mirror() { "state" } else { "first" }
    }

    /// The columns that say where a row is from.
    fn origin(&self) -> Vec<(&'static str, Kind)> {
        let mut columns = vec![(FEED, Kind::Text), (SHARD, Kind::I64), (INDEX, Kind::I64)];
        match self.is_mirror() {
            true => columns.push((ROW, Kind::Bytes)),
            false => columns.extend([(ITEM, Kind::I64), (TIME, Kind::Timestamp)]),
        }
        columns
    }

    /// A reshape moves a key to another shard. A restore uses a log index again, but at another time.
    fn primary_key(&self) -> &'static [&'static str] {
        if self.is_mirror() { &[ROW, FEED] } else { &[SHARD, INDEX, ITEM, TIME, FEED] }
    }

    /// The statements that give the table what it lacks. A missing table has no columns.
    ///
    /// # Errors
    /// If the feed does not start here, so that the table must have its earlier rows, but the table is not the same.
    /// Or if the table belongs to the other kind of load.
    pub fn migration(&self, existing: &[Column], feed: &str, is_start: bool) -> Result<Vec<String>, Misfit> {
        let mut taken: Vec<String> = existing.iter().map(|column| column.name.clone()).collect();
        let foreign = if self.is_mirror() { ITEM } else { ROW };
        if [FEED, foreign].iter().all(|name| taken.iter().any(|it| it == name)) {
            return Err(Misfit::Shared { table: self.name.clone() });
        }
        // The name comes from a file, and a slip there must not alter a table of the application.
        if self.layout.is_json
            && is_start
            && !taken.is_empty()
            && !taken.iter().any(|name| name == names::KEY)
        {
            let remedy = self.add_column(names::KEY, Kind::Text, false);
            return Err(Misfit::Foreign { table: self.name.clone(), remedy });
        }
        // The remedy gives the table no identity, so that all sources accept it.
        let feed_default = if is_start { identity::new_default() } else { String::new() };
        let mut statements = Vec::from_iter(self.create_or_adopt(&taken, &feed_default));
        if !is_start && let Some(creation) = statements.pop() {
            let remedy = format!("{creation}; {}", Proof::waiver_of_feed(feed));
            return Err(Misfit::TableGone { table: self.name.clone(), from: self.refill_from(), remedy });
        }
        let is_strict = existing.iter().any(|column| column.is_strict);
        for (name, kind) in &self.layout.columns {
            let name = self.stored_name(name, &taken);
            if !taken.contains(&name) {
                statements.push(self.add_column(&name, *kind, is_strict));
                taken.push(name);
            }
        }
        Ok(statements)
    }

    /// For each property of a JSON Schema that has no column yet: a query of PostgreSQL for a row that has this field, `$1`, among its
    /// other JSON.
    pub fn searches_for_new_fields(&self, existing: &[Column]) -> Vec<(&str, String)> {
        let exists = |name: &str| existing.iter().any(|column| column.name == name);
        let holders = [names::EXTRA, names::VALUE].into_iter().filter(|name| exists(name));
        let has_field: Vec<_> = holders.map(|name| format!("{name}::jsonb -> $1::text <> 'null'")).collect();
        let select = format!("SELECT FROM {} WHERE {} LIMIT 1", self.name, has_field.join(" OR "));
        let is_new = |field: &&str| !has_field.is_empty() && !exists(&names::of_field((*field).to_owned()));
        self.layout.properties().filter(is_new).map(|field| (field, select.clone())).collect()
    }

    /// The error if such a query has found a row.
    pub fn column_with_gaps(&self, field: &str, feed: &str) -> Misfit {
        let column = names::of_field(field.to_owned());
        Misfit::Gaps {
            field: field.to_owned(),
            reset: format!("lovebird feeds reset {feed} --from {} --even-healthy", self.refill_from()),
            remedy: self.add_column(&column, self.layout.kind_of(&column).unwrap_or(Kind::Json), false),
        }
    }

    fn create_or_adopt(&self, taken: &[String], feed_default: &str) -> Option<String> {
        let default = |name: &str| if name == FEED { feed_default } else { "" };
        let table = &self.name;
        let key = self.primary_key().join(", ");
        let missing = self.origin().into_iter().filter(|(name, _)| !taken.iter().any(|it| it == name));
        if taken.is_empty() {
            let columns: String = missing
                .map(|(name, kind)| format!("{name} {}{}, ", self.dialect.type_name(kind), default(name)))
                .collect();
            return Some(format!("CREATE TABLE IF NOT EXISTS {table} ({columns}PRIMARY KEY ({key}))"));
        }
        // The rows that are already there get nulls, which a unique index allows. A `STRICT` table knows these types, too.
        let additions: String =
            missing.map(|(name, kind)| self.add_column(name, kind, false) + default(name) + "; ").collect();
        (!additions.is_empty()).then(|| additions + &self.index_named_after(&format!("{table} {key}")))
    }

    /// Gives the copy of a table the index that [`Table::upsert`] needs. Its name differs from that of the original's.
    pub fn create_index(&self) -> String {
        self.index_named_after(&random_u64().to_string())
    }

    fn index_named_after(&self, purpose: &str) -> String {
        let table = &self.name;
        let key = self.primary_key().join(", ");
        let index = quoted(&names::with_hash("lovebird", purpose));
        format!("CREATE UNIQUE INDEX IF NOT EXISTS {index} ON {table} ({key})")
    }

    /// SQLite ignores the case of names. Of two names that differ only so, the later one gets a hash.
    pub(crate) fn stored_name(&self, name: &str, taken: &[String]) -> String {
        if self.dialect == Dialect::Sqlite && !taken.iter().any(|it| it == name) {
            let hashed = names::with_hash(name, "case");
            if taken.iter().any(|it| *it == hashed || it.eq_ignore_ascii_case(name)) {
                return hashed;
            }
        }
        name.to_owned()
    }

    pub(crate) fn add_column(&self, name: &str, kind: Kind, is_strict: bool) -> String {
        let add = if self.dialect == Dialect::Postgres { "ADD IF NOT EXISTS" } else { "ADD" };
        format!("ALTER TABLE {} {add} {} {}", self.name, quoted(name), self.dialect.new_type(kind, is_strict))
    }

    /// Keeps a column of PostgreSQL under a name that none of `width` columns has, and puts a new one in its place.
    pub(crate) fn set_aside(&self, column: &Column, width: usize, new: Kind) -> String {
        let spare = quoted(&names::with_hash(&column.name, &format!("aside {width}")));
        let mut statements =
            Vec::from_iter(column.is_required.then(|| self.dialect.allow_null(&self.name, column)));
        statements.push(format!("ALTER TABLE {} RENAME {} TO {spare}", self.name, quoted(&column.name)));
        statements.push(self.add_column(&column.name, new, false));
        statements.join("; ")
    }

    /// The type to which a statement casts a column's literals. A cast to a type with a length would cut them.
    pub fn type_without_limit(&self, column: &Column) -> String {
        self.dialect.split_type(column).0
    }

    /// Begins the names of objects that a load keeps beside this table.
    pub fn own_prefix(&self) -> String {
        names::with_hash("lovebird", &self.name)
    }

    /// Writes rows. `values` is a `VALUES` or a `SELECT` with the columns of `rows`.
    ///
    /// An update also resets the other columns. Another build may have filled them, from the key's previous value.
    pub fn upsert(&self, existing: &[Column], rows: &Rows<'_>, values: &str) -> String {
        let key = self.primary_key();
        let written: Vec<_> = rows.columns.iter().map(|(column, _)| quoted(&column.name)).collect();
        let updates: Vec<_> = existing
            .iter()
            .filter(|column| !column.is_generated || written.contains(&quoted(&column.name)))
            .filter(|column| !key.contains(&column.name.as_str()))
            .map(|column| format!("{0} = excluded.{0}", quoted(&column.name)))
            .collect();
        let action = if updates.is_empty() {
            "NOTHING".to_owned()
        } else {
            format!("UPDATE SET {}", updates.join(", "))
        };
        // Without the alias, a table with the name `excluded` would hide the new row.
        format!(
            "INSERT INTO {} AS stored ({}) {values} ON CONFLICT ({}) DO {action}",
            self.name,
            written.join(", "),
            key.join(", ")
        )
    }

    /// Deletes the rows of [`Table::of_keys`] or [`Table::of_shard`].
    pub fn delete(&self, condition: &str) -> String {
        format!("DELETE FROM {} WHERE {condition}", self.name)
    }

    /// The condition for some rows of the feed `$1`. `deleted` is an expression with [`Rows::deleted`].
    pub fn of_keys(deleted: &str) -> String {
        format!("{FEED} = $1 AND {ROW} = {deleted}")
    }

    /// The condition for the rows of the feed `$1` and the shard `$2`. The feed has `$3` shards. The rows of further ones
    /// count, too, because those never begin again.
    pub fn of_shard() -> String {
        format!("{FEED} = $1 AND ({SHARD} = CAST($2 AS bigint) OR {SHARD} >= CAST($3 AS bigint))")
    }
}
