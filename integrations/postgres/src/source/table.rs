//! What the catalog says about the source's table.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join;
use lovebird_feeds::sources::{Lost, SourceError};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::Settings;
use super::decode::SentColumn;
use super::identity::Identity;
use super::key_order::{self, Operators};
use super::position::Key;
use super::server::Server;

/// Stands before each `ALTER TABLE` that an error advises. While one waits for its lock, all queries wait behind it.
pub(super) const BRIEF_LOCK: &str = "SET lock_timeout = '2s'";

const TABLE: &str = "
    SELECT c.oid, format('%I.%I', nspname, relname) AS name, relkind = 'p' AS is_partitioned,
        relkind IN ('r', 'p') AS is_table,
        has_table_privilege(c.oid, 'SELECT') AS may_read, row_security_active(c.oid) AS hides_rows,
        relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid) AS has_children,
        coalesce(k.oid, 0) AS primary_key, condeferrable IS TRUE AS has_deferrable_key,
        EXISTS (SELECT FROM pg_index WHERE indexrelid = conindid AND NOT indisvalid) AS has_partial_key,
        EXISTS (SELECT FROM pg_publication p WHERE pubname = $2 AND to_jsonb(p) ->> 'pubgencols' = 'n') AS omits_stored
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        LEFT JOIN pg_constraint k ON conrelid = c.oid AND contype = 'p'
    WHERE c.oid = to_regclass($1)";

/// The table `$1` and its partitions at all levels. `pg_partition_tree` would lock each of them.
pub(super) const TREE: &str = "
    WITH RECURSIVE tree(relid, attachment) AS (
        SELECT $1, 0::int8
        UNION ALL SELECT inhrelid, attachment + i.xmin::text::int8
        FROM tree JOIN pg_inherits i ON inhparent = relid JOIN pg_class child ON child.oid = inhrelid
        WHERE relispartition AND NOT inhdetachpending)";

/// Follows [`TREE`]. The columns that an index only includes are no part of an identity.
///
/// A file and the versions of its columns must come from one snapshot, or a rewrite could look like two harmless changes.
const LEAVES: &str = "
    SELECT c.oid, format('%s.%I', relnamespace::regnamespace, relname) AS name, attachment, relfilenode, reltoastrelid,
        ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND c.oid = $1 ORDER BY attnum) AS column_names,
        ARRAY(SELECT xmin::text::int8 FROM pg_attribute WHERE attrelid = c.oid AND c.oid = $1 ORDER BY attnum) AS column_versions,
        relpersistence = 'p' AS is_logged, relreplident = 'f' AS logs_whole_rows,
        EXISTS (SELECT FROM pg_index JOIN pg_constraint ON conrelid = indrelid AND contype = 'p'
            WHERE indrelid = c.oid AND indisvalid AND indimmediate AND conkey <@ (indkey::int2[])[0:indnkeyatts - 1]
                AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END) AS logs_keys,
        ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND attgenerated = 's') AS stored_columns,
        ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND attgenerated = 'v') AS virtual_columns
    FROM tree JOIN pg_class c ON c.oid = relid WHERE relkind <> 'p' ORDER BY 1";

/// A deferrable key can be the same in two rows for a moment. So it does not count. In a B-tree, the strategies 4 and 5
/// are "at least" and "after".
///
/// A domain is compared as its base type. The operators of enums take no domain, and an old key may break a newer constraint.
const COLUMNS: &str = "
    SELECT attname, atttypid, array_position(conkey, attnum) AS place_in_key,
        concat_ws('/', attnum, atttypid, atttypmod) AS definition,
        (WITH RECURSIVE types(type, base) AS (
                SELECT oid, typbasetype FROM pg_type WHERE oid = atttypid
                UNION ALL SELECT pg_type.oid, typbasetype FROM pg_type JOIN types ON pg_type.oid = base)
            SELECT concat(format_type(type, -1), ' COLLATE ' || nullif(attcollation, 0)::regcollation)
            FROM types WHERE base = 0) AS sql_type,
        ARRAY(
            SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname)
            FROM pg_index JOIN pg_opclass indexed ON indexed.oid = indclass[array_position(conkey, attnum) - 1]
                JOIN pg_opclass sorted ON sorted.opcintype = indexed.opcintype AND sorted.opcdefault
                JOIN pg_am ON pg_am.oid = sorted.opcmethod AND amname = 'btree'
                JOIN pg_amop ON amopfamily = sorted.opcfamily AND amoplefttype = sorted.opcintype AND amoprighttype = amoplefttype
                JOIN pg_operator ON pg_operator.oid = amopopr
            WHERE indexrelid = conindid AND amopstrategy IN (4, 5) ORDER BY amopstrategy) AS operators
    FROM pg_attribute LEFT JOIN pg_constraint ON conrelid = attrelid AND contype = 'p' AND NOT condeferrable
    WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped ORDER BY place_in_key, attnum";

/// For each column that has enums or composite types at any depth: a digest of their labels and fields, which decide the
/// text of a value. A new label counts too, because rows may have come under an earlier name of it.
const MEMBERS: &str = "
    WITH RECURSIVE types(name, type) AS (
        SELECT attname, atttypid FROM pg_attribute WHERE attrelid = $1 AND attnum > 0
        UNION SELECT name, unnest((
            SELECT ARRAY[typbasetype, typelem]
                || ARRAY(SELECT rngsubtype FROM pg_range WHERE type IN (rngtypid, rngmultitypid))
                || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0)
            FROM pg_type WHERE oid = type))
        FROM types)
    SELECT name, sum(version)::int8 AS label_versions,
        left(encode(sha256(convert_to(array_agg(member ORDER BY type, id)::text, 'UTF8')), 'hex'), 16) AS digest
    FROM types, LATERAL (
        SELECT oid::int8, enumlabel::text, xmin::text::int8 FROM pg_enum WHERE enumtypid = type
        UNION ALL SELECT attnum, attnum::text, 0 FROM pg_attribute
        WHERE attrelid = (SELECT typrelid FROM pg_type WHERE oid = type) AND attnum > 0 AND NOT attisdropped
    ) members(id, member, version)
    GROUP BY name";

pub(super) struct Table {
    pub(super) oid: u32,
    /// The OID of the constraint.
    pub(super) primary_key: u32,
    /// With its schema, and quoted for SQL.
    pub(super) name: String,
    pub(super) is_partitioned: bool,
    pub(super) leaves: Vec<Leaf>,
    /// The columns that the stream has.
    pub(super) columns: Vec<SentColumn>,
    /// The number and the type of each of those, by its name. A mirror adds its [`MEMBERS`]. `pg_upgrade` keeps all that.
    pub(super) definitions: BTreeMap<String, String>,
    /// For a mirror: the sum of the ids of the transactions that have written the enum labels of each column.
    pub(super) label_versions: BTreeMap<String, i64>,
    /// The generated columns that the stream lacks.
    pub(super) generated: BTreeSet<String>,
    /// The result of [`TABLE`].
    facts: Row,
    /// The name of each column of the primary key, and the SQL type as which it is compared.
    key: Vec<(String, String)>,
    /// How each of those columns sorts.
    operators: Vec<Operators>,
}

/// Holds rows: it is a partition of the lowest level, or an ordinary table itself.
#[derive(PartialEq, Eq)]
pub(super) struct Leaf {
    pub(super) oid: u32,
    /// With its schema, and quoted for SQL.
    pub(super) name: String,
    /// The sum of the ids of the transactions that have attached it and its ancestors. It changes if one is attached again.
    pub(super) attachment: i64,
    /// The number of the file with its rows.
    pub(super) file: u32,
    /// The OID of the table with its large values, or 0.
    pub(super) toast_table: u32,
    /// For an ordinary table: the id of the transaction that has last altered each column.
    pub(super) column_versions: BTreeMap<String, i64>,
    pub(super) is_logged: bool,
    pub(super) logs_whole_rows: bool,
    /// Whether its replica identity is an index with all columns of the primary key.
    pub(super) logs_keys: bool,
    pub(super) virtual_column: Option<String>,
}

impl Table {
    pub(super) async fn find(server: &Server, settings: &Settings) -> Result<Table, SourceError> {
        let name = &settings.table;
        let found = server
            .client
            .query_typed_opt(TABLE, &[(name, Type::TEXT), (&settings.publication.name, Type::TEXT)])
            .await;
        let found = found.map_err(|error| match error.as_db_error() {
            // These classes are those of bad names and of missing rights.
            Some(refusal) if ["42", "0A"].iter().any(|class| refusal.code().code().starts_with(class)) => format!(
                "cannot look up the table {name}: {}. Write its name as in SQL, and `GRANT USAGE ON SCHEMA` to {}",
                refusal.message(),
                server.user
            )
            .into(),
            _ => SourceError::from(error),
        })?;
        let row = found.ok_or_else(|| {
            format!(
                "the database {} has no table {name}: write its name as in SQL, with quotes around capital letters. \
                 If it was renamed or moved, undo that, or deploy its new name",
                server.database
            )
        })?;
        let mut table = Table {
            oid: row.try_get("oid")?,
            primary_key: row.try_get("primary_key")?,
            name: row.try_get("name")?,
            is_partitioned: row.try_get("is_partitioned")?,
            leaves: Vec::new(),
            columns: Vec::new(),
            definitions: BTreeMap::new(),
            label_versions: BTreeMap::new(),
            generated: BTreeSet::new(),
            key: Vec::new(),
            operators: Vec::new(),
            facts: row,
        };
        let (leaves, columns) = try_join(
            server.client.query_typed(&format!("{TREE}{LEAVES}"), &[(&table.oid, Type::OID)]),
            server.client.query_typed(COLUMNS, &[(&table.oid, Type::OID)]),
        )
        .await?;
        leaves.iter().try_for_each(|leaf| table.add_leaf(server, leaf))?;
        columns.iter().try_for_each(|column| table.add_column(column))?;
        if matches!(settings.identity, Identity::Key) {
            table.add_members(server).await?;
        }
        Ok(table)
    }

    async fn add_members(&mut self, server: &Server) -> Result<(), SourceError> {
        for column in server.client.query_typed(MEMBERS, &[(&self.oid, Type::OID)]).await? {
            let name: String = column.try_get("name")?;
            if let Some(definition) = self.definitions.get_mut(&name) {
                definition.push('/');
                definition.push_str(column.try_get("digest")?);
                self.label_versions.insert(name, column.try_get("label_versions")?);
            }
        }
        Ok(())
    }

    fn add_leaf(&mut self, server: &Server, leaf: &Row) -> Result<(), SourceError> {
        let virtual_columns: Vec<String> = leaf.try_get("virtual_columns")?;
        let column_names: Vec<String> = leaf.try_get("column_names")?;
        let column_versions: Vec<i64> = leaf.try_get("column_versions")?;
        self.leaves.push(Leaf {
            oid: leaf.try_get("oid")?,
            name: leaf.try_get("name")?,
            attachment: leaf.try_get("attachment")?,
            file: leaf.try_get("relfilenode")?,
            toast_table: leaf.try_get("reltoastrelid")?,
            column_versions: column_names.into_iter().zip(column_versions).collect(),
            is_logged: leaf.try_get("is_logged")?,
            logs_whole_rows: leaf.try_get("logs_whole_rows")?,
            logs_keys: leaf.try_get("logs_keys")?,
            virtual_column: virtual_columns.iter().min().cloned(),
        });
        self.generated.extend(virtual_columns);
        if !server.publishes_generated_columns() || self.facts.try_get("omits_stored")? {
            self.generated.extend(leaf.try_get::<_, Vec<String>>("stored_columns")?);
        }
        Ok(())
    }

    fn add_column(&mut self, column: &Row) -> Result<(), SourceError> {
        let name: String = column.try_get("attname")?;
        if column.try_get::<_, Option<i32>>("place_in_key")?.is_some() {
            let operators: Vec<String> = column.try_get("operators")?;
            let [at_least, after] = <[String; 2]>::try_from(operators).map_err(|_| {
                format!(
                    "the table {} needs a primary key that can be sorted, unlike its column {name}",
                    self.name
                )
            })?;
            self.operators.push(Operators { at_least, after });
            self.key.push((name.clone(), column.try_get("sql_type")?));
        }
        if !self.generated.contains(&name) {
            self.definitions.insert(name.clone(), column.try_get("definition")?);
            self.columns.push(SentColumn {
                name,
                type_oid: column.try_get("atttypid")?,
                is_in_identity: false,
            });
        }
        Ok(())
    }

    /// Fails with the remedy if a source cannot read this table.
    pub(super) fn check(&self, server: &Server) -> Result<(), SourceError> {
        let is_set = |flag: &str| self.facts.try_get::<_, bool>(flag);
        let user = escape_identifier(&server.user);
        let name = &self.name;
        let fault = if !is_set("is_table")? {
            "is a view, or another relation whose changes are not in the WAL: name an ordinary or a partitioned table".to_owned()
        } else if is_set("has_children")? {
            "has child tables, whose rows the source would miss: give each child a source".to_owned()
        } else if !is_set("may_read")? {
            format!("cannot be read: run `GRANT SELECT ON {name} TO {user}`")
        } else if is_set("hides_rows")? {
            format!("has row security, so the copy would miss rows: run `ALTER ROLE {user} BYPASSRLS`")
        } else if is_set("has_deferrable_key")? {
            "has a deferrable primary key, which two rows can share for a moment: if the application does not rely on \
             that, replace it by one that is NOT DEFERRABLE".to_owned()
        } else if is_set("has_partial_key")? {
            "has a primary key that some partitions lack: attach their indexes to it with ALTER INDEX"
                .to_owned()
        } else if let Some((column, _)) = self.key.iter().find(|(column, _)| self.generated.contains(column))
        {
            format!(
                "has the generated column {column} in its primary key: that needs PostgreSQL 18, and a \
                 publication with publish_generated_columns = stored"
            )
        } else if self.key.is_empty() {
            format!(
                "needs a primary key. The table is locked while its index is built, so for a large one, use CREATE UNIQUE \
                 INDEX CONCURRENTLY and ADD PRIMARY KEY USING INDEX. For a small one, run \
                 `{BRIEF_LOCK}; ALTER TABLE {name} ADD PRIMARY KEY (…)`"
            )
        } else {
            return Ok(());
        };
        Err(format!("the table {name} {fault}").into())
    }

    /// The error if some rows change without a trace in the WAL.
    pub(super) fn unlogged(&self) -> Option<String> {
        let leaf = self.leaves.iter().find(|leaf| !leaf.is_logged)?;
        Some(format!(
            "{} is unlogged: at a time when it may be locked for a rewrite, run `{BRIEF_LOCK}; ALTER TABLE {} SET LOGGED`",
            self.name_leaf(leaf),
            leaf.name
        ))
    }

    /// Names a leaf for an error.
    pub(super) fn name_leaf(&self, leaf: &Leaf) -> String {
        if self.is_partitioned {
            format!("the partition {} of the table {}", leaf.name, self.name)
        } else {
            format!("the table {}", self.name)
        }
    }

    /// Whether a copy would read the same of both.
    pub(super) fn is_like(&self, other: &Table) -> bool {
        self.primary_key == other.primary_key && self.columns == other.columns && self.leaves == other.leaves
    }

    /// The OID that the table's changes have in the stream. Those of a partitioned one have the OIDs of its leaves.
    pub(super) fn streamed_oid(&self) -> Option<u32> {
        (!self.is_partitioned).then_some(self.oid)
    }

    /// The table as a query names it: with its partitions, but without other children.
    pub(super) fn scope(&self) -> String {
        if self.is_partitioned { self.name.clone() } else { format!("ONLY {}", self.name) }
    }

    pub(super) fn places_of_key(&self, sent: &[SentColumn]) -> Option<Vec<usize>> {
        self.key.iter().map(|(name, _)| sent.iter().position(|column| column.name == *name)).collect()
    }

    /// The query for the rows after a key, in their order. A column that is not needed keeps its place, as NULL.
    pub(super) fn select_after(&self, key: Option<&Key>, is_needed: impl Fn(usize) -> bool) -> String {
        let columns = list(self.columns.iter().enumerate().map(|(place, column)| {
            let name = escape_identifier(&column.name);
            if is_needed(place) { name } else { format!("NULL AS {name}") }
        }));
        let names: Vec<String> = self.key.iter().map(|(name, _)| escape_identifier(name)).collect();
        let order = names.join(", ");
        let condition = key.map_or("true".to_owned(), |key| {
            key_order::is_after(&self.operators, &self.typed(names.into_iter()), &self.literals(key))
        });
        format!("SELECT {columns} FROM {} WHERE {condition} ORDER BY {order}", self.scope())
    }

    /// Tells for each key whether it is after `other`. Only the server knows how types and collations sort.
    pub(super) async fn are_after(
        &self,
        server: &Server,
        keys: &[Key],
        other: &Key,
    ) -> Result<Vec<bool>, SourceError> {
        let other = self.literals(other);
        let comparisons =
            list(keys.iter().map(|key| key_order::is_after(&self.operators, &self.literals(key), &other)));
        let answers = server.client.query_typed_one(&format!("SELECT ARRAY[{comparisons}]"), &[]).await;
        let answers = answers.map_err(|error| {
            let refusal = error.as_db_error();
            refusal
                .and_then(|it| self.explain_comparison(server, it.code(), it.message()))
                .unwrap_or(error.into())
        })?;
        Ok(answers.try_get(0)?)
    }

    /// For the server's refusal of a query that has keys as text. Returns `None` if it has another cause.
    pub(super) fn explain_comparison(
        &self,
        server: &Server,
        state: &SqlState,
        text: &str,
    ) -> Option<SourceError> {
        let cause =
            format!("PostgreSQL cannot compare the keys of the interrupted copy of {}: {text}", self.name);
        match *state {
            SqlState::INSUFFICIENT_PRIVILEGE => Some(
                format!("{cause}. Grant USAGE on the schema of the key's type to {}", server.user).into(),
            ),
            // As after the renaming of an enum's label.
            SqlState::INVALID_TEXT_REPRESENTATION => Some(Lost::new(cause).with_fresh_copy().into()),
            _ => None,
        }
    }

    fn literals(&self, key: &Key) -> Vec<String> {
        self.typed(key.iter().map(|value| escape_literal(value)))
    }

    /// Casts one expression for each column of the key.
    fn typed(&self, values: impl Iterator<Item = String>) -> Vec<String> {
        values.zip(&self.key).map(|(value, (_, sql_type))| format!("{value}::{sql_type}")).collect()
    }
}

fn list(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(", ")
}
