//! Finds what can make PostgreSQL forget or ignore the statements of a load without an error.

use lovebird_columns::Table;
use lovebird_feeds::SinkError;
use tokio_postgres::Client;

use crate::cursors::query;

/// The table `$1`, `lovebird_cursors`, and their partitions. Rules and policies of a partition do not apply to a
/// statement on its root. `$2` has the kinds of statement that a rule may replace, as digits of `pg_rewrite.ev_type`.
const RELATIONS: &str = "WITH RECURSIVE tree (id, is_root, has_cursors) AS (
        VALUES (to_regclass($1)::oid, true, false), (to_regclass('lovebird_cursors')::oid, true, true)
        UNION ALL
        SELECT inhrelid, false, has_cursors FROM tree JOIN pg_inherits ON inhparent = id
            JOIN pg_class ON pg_class.oid = inhrelid AND relispartition
    ), policy AS (
        SELECT polrelid, polpermissive, polcmd = '*' AND pg_get_expr(polqual, polrelid) = 'true'
            AND coalesce(pg_get_expr(polwithcheck, polrelid), 'true') = 'true' AS allows_all
        FROM pg_policy JOIN tree ON polrelid = id AND is_root
        WHERE EXISTS (SELECT FROM unnest(polroles) r WHERE CASE r WHEN 0 THEN true ELSE pg_has_role(r, 'USAGE') END)
    )
    SELECT id::regclass::text, has_cursors, relkind::text, relpersistence::text,
        (SELECT min(quote_ident(rulename)) FROM pg_rewrite WHERE is_root AND ev_class = id
            AND strpos($2, ev_type::text) > 0 AND (is_instead OR ev_type <> '4')),
        ARRAY(SELECT quote_ident(tgname) FROM pg_trigger
            WHERE tgrelid = id AND tgtype & 3 = 3 AND tgenabled IN ('O', 'A') ORDER BY 1),
        is_root AND row_security_active(id),
        EXISTS (SELECT FROM policy WHERE polrelid = id AND polpermissive AND allows_all),
        EXISTS (SELECT FROM policy WHERE polrelid = id AND NOT polpermissive AND allows_all IS NOT TRUE),
        quote_ident(current_user)
    FROM tree JOIN pg_class ON pg_class.oid = id ORDER BY is_root DESC, 1";

/// A table or a partition that a load writes to. All names are quoted for use in SQL.
struct Relation {
    name: String,
    has_cursors: bool,
    /// As in `pg_class.relkind`.
    kind: String,
    /// As in `pg_class.relpersistence`.
    persistence: String,
    rule: Option<String>,
    /// The enabled `BEFORE … FOR EACH ROW` triggers.
    triggers: Vec<String>,
    has_row_security: bool,
    has_open_policy: bool,
    has_restrictive_policy: bool,
    /// The role of the load.
    role: String,
}

impl Relation {
    async fn all(client: &Client, table: &Table) -> Result<Vec<Relation>, SinkError> {
        let statements = if table.is_mirror() { "234" } else { "23" };
        let rows = query(client, RELATIONS, &[table.name(), statements]).await?;
        let relations = rows.iter().map(|row| Relation {
            name: row.get(0),
            has_cursors: row.get(1),
            kind: row.get(2),
            persistence: row.get(3),
            rule: row.get(4),
            triggers: row.get(5),
            has_row_security: row.get(6),
            has_open_policy: row.get(7),
            has_restrictive_policy: row.get(8),
            role: row.get(9),
        });
        Ok(relations.collect())
    }

    /// The hazards of this relation, each as a sentence with a remedy.
    fn hazards(&self) -> impl Iterator<Item = String> {
        [self.storage_hazard(), self.rule_hazard(), self.policy_hazard(), self.trigger_hazard()]
            .into_iter()
            .flatten()
    }

    fn storage_hazard(&self) -> Option<String> {
        let name = &self.name;
        Some(match (self.kind.as_str(), self.persistence.as_str()) {
            ("v" | "m", _) => {
                format!("{name} is a view, which need not keep its rows: load into a table instead")
            }
            ("f", _) => format!(
                "{name} is a foreign table, which does not commit together with the cursor: use a table of this \
                 database instead, or connect to the database that has the rows"
            ),
            (_, "t") => format!(
                "{name} is a temporary table, which ends with its connection: do not name pg_temp in in_schema or in \
                 the search_path"
            ),
            ("r", "u") => format!(
                "{name} is an unlogged table, which a crash or a failover empties: run `ALTER TABLE {name} SET LOGGED`"
            ),
            _ => return None,
        })
    }

    fn rule_hazard(&self) -> Option<String> {
        let name = &self.name;
        let rule = self.rule.as_ref()?;
        Some(format!("the rule {rule} rewrites the statements on {name}: run `DROP RULE {rule} ON {name}`"))
    }

    fn policy_hazard(&self) -> Option<String> {
        let Relation { name, role, .. } = self;
        if self.has_row_security && self.has_restrictive_policy {
            return Some(format!(
                "a restrictive policy of row security can hide rows of {name} from the load: exempt its role from that \
                 policy, or run `ALTER ROLE {role} BYPASSRLS`"
            ));
        }
        (self.has_row_security && !self.has_open_policy).then(|| {
            format!(
                "row security can hide rows of {name} from the load: run `CREATE POLICY lovebird_load ON {name} TO \
                 {role} USING (true)`"
            )
        })
    }

    /// Reports only triggers on `lovebird_cursors`. Most triggers of the loaded table only change a row, so those are reported only when a
    /// write has left rows out.
    fn trigger_hazard(&self) -> Option<String> {
        let name = &self.name;
        let trigger = self.triggers.first().filter(|_| self.has_cursors)?;
        Some(format!(
            "the trigger {trigger} can change or skip the writes to {name}: run `ALTER TABLE {name} DISABLE TRIGGER \
             {trigger}`"
        ))
    }
}

/// The first hazard that PostgreSQL's catalog shows, as a sentence with a remedy.
pub(super) async fn first_in_catalog(client: &Client, table: &Table) -> Result<Option<String>, SinkError> {
    Ok(Relation::all(client, table).await?.iter().flat_map(Relation::hazards).next())
}

/// A sentence for a statement that has succeeded, but has left rows out.
pub(super) async fn of_ignored_rows(client: &Client, table: &Table) -> Result<String, SinkError> {
    let relations = Relation::all(client, table).await?;
    let mut triggers: Vec<_> =
        relations.iter().filter(|it| !it.has_cursors).flat_map(|it| it.triggers.clone()).collect();
    triggers.sort();
    triggers.dedup();
    let ignored = format!("PostgreSQL has ignored a write to {}", table.name());
    if triggers.is_empty() {
        return Ok(format!("{ignored}: remove the rule, policy or trigger that does so"));
    }
    Ok(format!(
        "{ignored}, as it does if a BEFORE trigger returns NULL: let each of these return its row, or disable it: {}",
        triggers.join(", ")
    ))
}
