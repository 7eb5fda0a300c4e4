//! What the catalog says about the source's table.

use futures_util::future::try_join_all;
use lovebird_feeds::sources::SourceError;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use serde::de::DeserializeOwned;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::decode::{self, Column, Kind};
use super::key_order::{self, Operators};
use super::position::Key;
use super::server::Server;

const TABLE: &str = "
    SELECT c.oid, format('%I.%I', nspname, relname) AS name, relkind = 'p' AS is_partitioned,
        relkind = 'r' AND relpersistence = 'p' AS is_logged, relreplident = 'f' AS has_old_rows,
        has_table_privilege(c.oid, 'SELECT') AS may_read, row_security_active(c.oid) AS hides_rows,
        EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid) AS has_children,
        (SELECT min(quote_ident(attname)) FROM pg_attribute WHERE attrelid = c.oid AND attgenerated = 'v') AS virtual_column,
        coalesce((SELECT oid FROM pg_constraint WHERE conrelid = c.oid AND contype = 'p'), 0) AS primary_key
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = to_regclass($1)";

/// A deferrable key can be the same in two rows for a moment. So it does not count. In a B-tree, the strategies 4 and 5
/// are "at least" and "after".
///
/// A domain is compared as its base type. The operators of enums take no domain, and an old key may break a newer constraint.
const COLUMNS: &str = "
    SELECT attname, atttypid, attgenerated <> '' AS is_generated, array_position(conkey, attnum) AS place_in_key,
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

/// A publication that leaves out columns of the table: by a list, or from version 18 on because they are generated. A
/// partition can be published through its ancestors.
const NARROW_PUBLICATION: &str = "
    WITH lineage AS (SELECT $1 AS relid UNION SELECT relid::oid FROM pg_partition_ancestors($1))
    SELECT quote_ident(pubname) FROM pg_publication p WHERE (pubupdate OR pubdelete) AND (
        EXISTS (SELECT FROM pg_publication_rel r JOIN lineage ON relid = prrelid
            WHERE prpubid = p.oid AND to_jsonb(r) ->> 'prattrs' IS NOT NULL)
        OR to_jsonb(p) ->> 'pubgencols' = 'n'
            AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = $1 AND attgenerated <> '')
            AND EXISTS (SELECT FROM pg_get_publication_tables(pubname::text) JOIN lineage USING (relid)))
    ORDER BY 1 LIMIT 1";

const TYPE: &str =
    "SELECT typbasetype, typelem, typoutput = 'array_out'::regproc, typdelim FROM pg_type WHERE oid = $1";

/// An error shows at most so much of a value.
const SHOWN_BYTES_MAX: usize = 300;

#[derive(Clone)]
pub(super) struct Table {
    pub(super) oid: u32,
    /// The OID of the constraint.
    pub(super) primary_key: u32,
    /// With its schema, and quoted for SQL.
    pub(super) name: String,
    /// The name and the type's OID of each column that the stream has.
    pub(super) columns: Vec<(String, u32)>,
    /// The generated columns that the stream lacks.
    generated: Vec<String>,
    /// The result of [`TABLE`].
    facts: Row,
    /// The name of each column of the primary key, and the SQL type as which it is compared.
    key: Vec<(String, String)>,
    /// How each of those columns sorts.
    operators: Vec<Operators>,
}

/// The columns of some rows, in their order. It changes with `ALTER TABLE`.
pub(super) struct Layout {
    table: String,
    columns: Vec<Column>,
    key: Vec<String>,
}

impl Table {
    pub(super) async fn find(server: &Server, name: &str) -> Result<Table, SourceError> {
        let found = server.client.query_typed_opt(TABLE, &[(&name, Type::TEXT)]).await;
        let found = found.map_err(|error| match error.as_db_error() {
            Some(refusal) => format!(
                "cannot look up the table {name}: {}. Write its name as in SQL, and `GRANT USAGE ON SCHEMA` to {}",
                refusal.message(),
                server.user
            )
            .into(),
            None => SourceError::from(error),
        })?;
        let row = found.ok_or_else(|| {
            format!(
                "the database {} has no table {name}: write its name as in SQL, with quotes around capital letters",
                server.database
            )
        })?;
        let mut table = Table {
            oid: row.try_get("oid")?,
            primary_key: row.try_get("primary_key")?,
            name: row.try_get("name")?,
            columns: Vec::new(),
            generated: Vec::new(),
            key: Vec::new(),
            operators: Vec::new(),
            facts: row,
        };
        for column in server.client.query_typed(COLUMNS, &[(&table.oid, Type::OID)]).await? {
            table.add_column(server, &column)?;
        }
        Ok(table)
    }

    fn add_column(&mut self, server: &Server, column: &Row) -> Result<(), SourceError> {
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
        if column.try_get::<_, bool>("is_generated")? && !server.publishes_generated_columns() {
            self.generated.push(name);
        } else {
            self.columns.push((name, column.try_get("atttypid")?));
        }
        Ok(())
    }

    /// Fails with the remedy if a source cannot read this table, or would harm it.
    pub(super) async fn check(&self, server: &Server) -> Result<(), SourceError> {
        let is_set = |flag: &str| self.facts.try_get::<_, bool>(flag);
        let virtual_column: Option<&str> = self.facts.try_get("virtual_column")?;
        let user = escape_identifier(&server.user);
        let name = &self.name;
        let fault = if is_set("is_partitioned")? {
            "is partitioned, and PostgreSQL does not report the rows of attached or dropped partitions: give each \
             partition a source"
                .to_owned()
        } else if is_set("has_children")? {
            "has child tables, whose rows the source would miss: give each child a source".to_owned()
        } else if !is_set("is_logged")? {
            "is a view, or is not in the WAL: name an ordinary table that is logged".to_owned()
        } else if let Some(column) = virtual_column {
            format!(
                "has the virtual generated column {column}, so PostgreSQL would refuse each UPDATE and DELETE once a \
                 source publishes it: replace that column by a STORED one"
            )
        } else if !is_set("may_read")? {
            format!("cannot be read: run `GRANT SELECT ON {name} TO {user}`")
        } else if is_set("hides_rows")? {
            format!("has row security, so the copy would miss rows: run `ALTER ROLE {user} BYPASSRLS`")
        } else if self.key.is_empty() || self.key.iter().any(|(column, _)| self.generated.contains(column)) {
            format!(
                "needs a primary key that is neither deferrable nor computed: run `ALTER TABLE {name} ADD PRIMARY KEY (…)`"
            )
        } else if !is_set("has_old_rows")? {
            format!("does not log whole rows: {}", self.way_to_whole_rows(server).await?)
        } else {
            return Ok(());
        };
        Err(format!("the table {name} {fault}").into())
    }

    /// Each publication must have all columns of the replica identity. So the identity cannot always grow.
    async fn way_to_whole_rows(&self, server: &Server) -> Result<String, SourceError> {
        Ok(match server.client.query_typed_opt(NARROW_PUBLICATION, &[(&self.oid, Type::OID)]).await? {
            None => format!("run `ALTER TABLE {} REPLICA IDENTITY FULL`", self.name),
            Some(row) => format!(
                "do not change that yet, because the publication {} has a column list, or lacks a generated column. \
                 PostgreSQL would refuse each UPDATE and DELETE. First let it publish all columns, if its subscribers allow that",
                row.try_get::<_, &str>(0)?
            ),
        })
    }

    /// The query for the rows after a key, in their order.
    pub(super) fn select_after(&self, key: Option<&Key>) -> String {
        let columns = list(self.columns.iter().map(|(name, _)| escape_identifier(name)));
        let names: Vec<String> = self.key.iter().map(|(name, _)| escape_identifier(name)).collect();
        let order = names.join(", ");
        let condition = key.map_or("true".to_owned(), |key| {
            key_order::is_after(&self.operators, &self.typed(names.into_iter()), &self.literals(key))
        });
        format!("SELECT {columns} FROM ONLY {} WHERE {condition} ORDER BY {order}", self.name)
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
        Ok(server.client.query_typed_one(&format!("SELECT ARRAY[{comparisons}]"), &[]).await?.try_get(0)?)
    }

    fn literals(&self, key: &Key) -> Vec<String> {
        self.typed(key.iter().map(|value| escape_literal(value)))
    }

    /// Casts one expression for each column of the key.
    fn typed(&self, values: impl Iterator<Item = String>) -> Vec<String> {
        values.zip(&self.key).map(|(value, (_, sql_type))| format!("{value}::{sql_type}")).collect()
    }

    /// `sent` has the name and the type's OID of each value in a row.
    pub(super) async fn layout(
        &self,
        server: &Server,
        sent: &[(String, u32)],
    ) -> Result<Layout, SourceError> {
        let kinds = try_join_all(sent.iter().map(|(_, oid)| kind_of(server, *oid))).await?;
        let mut columns: Vec<Column> =
            sent.iter().zip(kinds).map(|((name, _), kind)| Column { name: name.clone(), kind }).collect();
        let unsent = self.generated.iter().filter(|name| sent.iter().all(|(sent, _)| sent != *name));
        columns.extend(unsent.map(|name| Column { name: name.clone(), kind: Kind::Generated }));
        Ok(Layout {
            table: self.name.clone(),
            columns,
            key: self.key.iter().map(|(name, _)| name.clone()).collect(),
        })
    }
}

fn list(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(", ")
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

impl Layout {
    /// Returns `None` for a row from before the table had its present key.
    pub(super) fn key_of(&self, values: &[Option<&str>]) -> Option<Key> {
        let value_of =
            |name: &String| *values.get(self.columns.iter().position(|column| column.name == *name)?)?;
        self.key.iter().map(|name| value_of(name).map(str::to_owned)).collect()
    }

    /// The size that a row adds to a batch.
    pub(super) fn bytes_of(&self, values: &[Option<&str>]) -> usize {
        self.columns
            .iter()
            .zip(values)
            .map(|(column, value)| column.name.len() + value.map_or(0, str::len))
            .sum()
    }

    pub(super) fn decode<R: DeserializeOwned>(&self, values: &[Option<&str>]) -> Result<R, SourceError> {
        decode::row(&self.columns, values).map_err(|unfit| self.explain(&unfit, values).into())
    }

    fn explain(&self, unfit: &decode::Unfit, values: &[Option<&str>]) -> String {
        let shorten =
            |text: String| text[..text.floor_char_boundary(SHOWN_BYTES_MAX)].escape_debug().to_string();
        let key = shorten(self.key_of(values).unwrap_or_default().join(", "));
        let column = unfit.column.as_ref().map(|name| format!(" in the column {name}")).unwrap_or_default();
        format!(
            "the row ({key}) of the table {} does not fit the program's type{column}: {}. Deploy a type that fits, or \
             correct the row and reset the source",
            self.table,
            &unfit.reason[..unfit.reason.floor_char_boundary(SHOWN_BYTES_MAX)]
        )
    }
}
