//! Checks the replica identity, which decides what PostgreSQL logs of an old row. Each partition has its own.
//!
//! All publications of a table share its identity. PostgreSQL refuses each `UPDATE` and `DELETE` if one of them lacks a
//! column of the identity, or filters by a column outside of it. So another identity is advised only where that cannot happen.

use lovebird_feeds::sources::SourceError;
use tokio_postgres::types::Type;

use super::server::Server;
use super::table::{BRIEF_LOCK, Leaf, Table};

/// The publications with updates or deletes of the tables `$1`. A partition can be published through its ancestors.
///
/// A narrow one leaves out columns: by a list, or from version 18 on because they are generated.
const PUBLICATIONS: &str = "
    WITH leaves AS (SELECT unnest($1) AS leaf),
        lineage AS (SELECT leaf AS relid FROM leaves UNION SELECT pg_partition_ancestors(leaf)::oid FROM leaves)
    SELECT quote_ident(pubname) AS name,
        EXISTS (SELECT FROM pg_publication_rel r JOIN lineage ON relid = prrelid
            WHERE prpubid = p.oid AND to_jsonb(r) ->> 'prattrs' IS NOT NULL)
        OR EXISTS (SELECT FROM pg_attribute JOIN leaves ON attrelid = leaf
            WHERE attgenerated <> '' AND attgenerated::text <> to_jsonb(p) ->> 'pubgencols') AS is_narrow
    FROM pg_publication p WHERE (pubupdate OR pubdelete)
        AND EXISTS (SELECT FROM pg_get_publication_tables(pubname::text) JOIN lineage USING (relid))
    ORDER BY 1";

/// One error has the statements for at most so many partitions.
const ADVISED_MAX: usize = 8;

/// What a source must learn of the old row of an update or a delete.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Identity {
    Key,
    WholeRow,
}

impl Identity {
    fn is_logged_by(self, leaf: &Leaf) -> bool {
        leaf.logs_whole_rows || self == Identity::Key && leaf.logs_keys
    }

    /// Fails with the remedy unless the table logs enough, and can be published without harm.
    pub(super) async fn check(self, server: &Server, table: &Table) -> Result<(), SourceError> {
        for leaf in &table.leaves {
            self.check_generated_columns(table, leaf)?;
        }
        let unfit: Vec<&Leaf> =
            table.leaves.iter().filter(|leaf| !self.is_logged_by(leaf)).take(ADVISED_MAX).collect();
        let Some(first) = unfit.first() else { return Ok(()) };
        let lack = match self {
            Identity::Key => "the primary key of old rows",
            Identity::WholeRow => "whole rows",
        };
        Err(format!("{} does not log {lack}: {}", table.name_leaf(first), self.remedy(server, &unfit).await?)
            .into())
    }

    /// A virtual column is part of the full identity, and no publication can have it.
    fn check_generated_columns(self, table: &Table, leaf: &Leaf) -> Result<(), SourceError> {
        match &leaf.virtual_column {
            Some(column) if leaf.logs_whole_rows || self == Identity::WholeRow => Err(format!(
                "{} has the virtual generated column {column}, so with the full replica identity, PostgreSQL would refuse \
                 each UPDATE and DELETE once a source publishes it: replace that column by a STORED one, or use \
                 lovebird_postgres::mirror with the default identity",
                table.name_leaf(leaf)
            )
            .into()),
            _ => Ok(()),
        }
    }

    async fn remedy(self, server: &Server, leaves: &[&Leaf]) -> Result<String, SourceError> {
        let oids: Vec<u32> = leaves.iter().map(|leaf| leaf.oid).collect();
        let publications = server.client.query_typed(PUBLICATIONS, &[(&oids, Type::OID_ARRAY)]).await?;
        for publication in &publications {
            if publication.try_get("is_narrow")? {
                let other_way = match self {
                    Identity::Key => "add the primary key's columns to it, and then to the identity's index",
                    Identity::WholeRow => "use lovebird_postgres::mirror, which needs only keys",
                };
                return Ok(format!(
                    "do not change that yet, because the publication {} has a column list, or lacks a generated column. \
                     PostgreSQL would refuse each UPDATE and DELETE. First let it publish all columns, if its subscribers \
                     allow that. Or {other_way}",
                    publication.try_get::<_, &str>("name")?
                ));
            }
        }
        // Filters and subscribers may rely on the columns of the present identity. Only the full one keeps them all.
        let identity = if self == Identity::Key && publications.is_empty() { "DEFAULT" } else { "FULL" };
        let statements: Vec<String> = leaves
            .iter()
            .map(|leaf| format!("ALTER TABLE {} REPLICA IDENTITY {identity}", leaf.name))
            .collect();
        Ok(format!("run `{BRIEF_LOCK}; {}`", statements.join("; ")))
    }
}
