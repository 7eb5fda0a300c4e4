//! The ledger in PostgreSQL: a primary, whose commits wait until one of its two standbys has synced them.

use std::path::Path;

use async_trait::async_trait;
use tokio_postgres::{Client, Statement};

use super::{CREDIT, DEBIT, Ledger, LedgerClient, RECORD, SUMS, Sums, schema};
use crate::system::Outcome;
use crate::systems::postgres::PostgresServers;

const STANDBYS: usize = 2;

pub(crate) struct Postgres {
    servers: PostgresServers,
}

impl Postgres {
    /// Returns `None`, and says why, if PostgreSQL cannot run here.
    pub(crate) async fn start(dir: &Path, accounts: i32) -> Outcome<Option<Postgres>> {
        let Some(servers) = PostgresServers::start(dir, STANDBYS).await? else { return Ok(None) };
        let client = servers.client().await?;

        // A function keeps the plans of its statements, and holds no lock across a round trip.
        let body =
            [DEBIT.replace('?', "$1"), CREDIT.replace('?', "$2"), RECORD.replace("?, ?", "$1, $2")].join(";");
        let function = format!(
            "CREATE FUNCTION transfer(int, int) RETURNS void LANGUAGE plpgsql AS 'BEGIN {body}; END'"
        );
        for statement in [&schema(accounts, "bigserial").join(";"), &function, "VACUUM ANALYZE accounts"] {
            client.batch_execute(statement).await?;
        }
        Ok(Some(Postgres { servers }))
    }
}

#[async_trait]
impl Ledger for Postgres {
    fn name(&self) -> String {
        self.servers.name.clone()
    }

    async fn leader_and_follower(&self) -> Outcome<[u32; 2]> {
        Ok([self.servers.process(0)?, self.servers.process(1)?])
    }

    async fn connect(&self) -> Outcome<Box<dyn LedgerClient>> {
        let client = self.servers.client().await?;
        let transfer = client.prepare("SELECT transfer($1, $2)").await?;
        Ok(Box::new(Session { client, transfer }))
    }

    async fn sums(&self) -> Outcome<Sums> {
        let row = self.servers.client().await?.query_one(SUMS, &[]).await?;
        Ok(Sums { balances: row.try_get(0)?, weighted: row.try_get(1)?, transfers: row.try_get(2)? })
    }
}

struct Session {
    client: Client,
    transfer: Statement,
}

#[async_trait]
impl LedgerClient for Session {
    async fn transfer(&self, from: i32, to: i32) -> Outcome<()> {
        self.client.execute(&self.transfer, &[&from, &to]).await?;
        Ok(())
    }
}
