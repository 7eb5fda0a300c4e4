//! Advice that depends on who runs the server. A managed service gives nobody a superuser, or `ALTER SYSTEM`.

use lovebird_feeds::sources::SourceError;
use postgres_protocol::escape::escape_identifier;

use super::server::Server;

/// Each service has a role of its own.
const SIGNS: &str = "
    SELECT to_regrole('rds_replication') IS NOT NULL AS amazon, to_regrole('cloudsqlsuperuser') IS NOT NULL AS google,
        to_regrole('azure_pg_admin') IS NOT NULL AS azure, source = 'command line' AS command_line
    FROM pg_settings WHERE name = 'wal_level'";

#[derive(Clone, Copy)]
pub(super) enum Hosting {
    Amazon,
    Google,
    Azure,
    /// The server's command line overrides `ALTER SYSTEM`, as under Patroni.
    CommandLine,
    Other,
}

impl Hosting {
    pub(super) async fn of(server: &Server) -> Result<Hosting, SourceError> {
        let signs = server.client.query_typed_one(SIGNS, &[]).await?;
        for (sign, hosting) in [
            ("amazon", Hosting::Amazon),
            ("google", Hosting::Google),
            ("azure", Hosting::Azure),
            ("command_line", Hosting::CommandLine),
        ] {
            if signs.try_get(sign)? {
                return Ok(hosting);
            }
        }
        Ok(Hosting::Other)
    }

    pub(super) fn way_to_logical_wal(self) -> &'static str {
        match self {
            Hosting::Amazon => {
                "set rds.logical_replication to 1 in the parameter group, and reboot the instance"
            }
            Hosting::Google => "set the flag cloudsql.logical_decoding to on, and restart the instance",
            Hosting::Azure => "set the server parameter wal_level to logical, and restart the server",
            Hosting::CommandLine => {
                "set it to logical on the server's command line, or with `patronictl edit-config`, and restart PostgreSQL"
            }
            Hosting::Other => {
                "run `ALTER SYSTEM SET wal_level = logical`, and restart PostgreSQL. On a managed service, turn on \
                 logical replication in its settings instead"
            }
        }
    }

    /// The statement that lets a role use slots.
    pub(super) fn grant_replication(self, role: &str) -> String {
        let role = escape_identifier(role);
        match self {
            Hosting::Amazon => format!("GRANT rds_replication TO {role}"),
            _ => format!("ALTER ROLE {role} REPLICATION"),
        }
    }
}
