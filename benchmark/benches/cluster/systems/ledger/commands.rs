//! The ledger as a service with its own commands on SQLite. Its callers share one client, as those of a program in Rust do.

use std::path::Path;
use std::process::Command;

use async_trait::async_trait;
use lovebird::store::Result;
use lovebird::{Client, Context, DiskStateMachine, OnDisk, Read};
use lovebird_sqlite::{SqliteStore, Transaction, View};
use serde::{Deserialize, Serialize};

use super::{CREDIT, DEBIT, Ledger, LedgerClient, RECORD, SUMS, Sums, schema};
use crate::system::Outcome;
use crate::systems::groups::WAIT_MAX;
use crate::systems::server::{ACCOUNTS, Servers};

pub(crate) struct Accounts;

#[derive(Serialize, Deserialize)]
pub(crate) enum AccountsCommand {
    Open { accounts: i32 },
    Transfer { from: i32, to: i32 },
}

impl DiskStateMachine for Accounts {
    type Store = SqliteStore;
    type Command = AccountsCommand;
    type Reply = ();
    type Query = ();
    type Answer = Sums;

    fn apply(&self, db: &mut Transaction, _: &Context, command: AccountsCommand) -> Result<()> {
        match command {
            AccountsCommand::Open { accounts } => db.execute_batch(&schema(accounts, "integer").join(";"))?,
            AccountsCommand::Transfer { from, to } => {
                db.execute(DEBIT, [from])?;
                db.execute(CREDIT, [to])?;
                db.execute(RECORD, [from, to])?;
            }
        }
        Ok(())
    }

    fn query(&self, db: &View, _: &Context, (): ()) -> Result<Sums> {
        Ok(db.query_row(SUMS, [], |row| {
            Ok(Sums { balances: row.get(0)?, weighted: row.get(1)?, transfers: row.get(2)? })
        })?)
    }
}

pub(crate) struct CommandLedger {
    servers: Servers,
    client: Client<OnDisk<Accounts>>,
}

impl CommandLedger {
    pub(crate) async fn start(dir: &Path, accounts: i32) -> Outcome<CommandLedger> {
        let servers = Servers::start(dir, ACCOUNTS, |program| Command::new(program), &[]).await?;
        let leader = &servers.grpc_addresses[servers.await_leader().await?];
        let client = lovebird::connect::<OnDisk<Accounts>>(ACCOUNTS, [leader]).with_timeout(WAIT_MAX);
        client.propose(AccountsCommand::Open { accounts }).await?;
        Ok(CommandLedger { servers, client })
    }
}

#[async_trait]
impl Ledger for CommandLedger {
    fn name(&self) -> String {
        "lovebird-commands".to_owned()
    }

    async fn leader_and_follower(&self) -> Outcome<[u32; 2]> {
        self.servers.leader_and_follower().await
    }

    async fn connect(&self) -> Outcome<Box<dyn LedgerClient>> {
        Ok(Box::new(self.client.clone()))
    }

    async fn sums(&self) -> Outcome<Sums> {
        Ok(self.client.query((), Read::Linearizable).await?.answer)
    }
}

#[async_trait]
impl LedgerClient for Client<OnDisk<Accounts>> {
    async fn transfer(&self, from: i32, to: i32) -> Outcome<()> {
        self.propose(AccountsCommand::Transfer { from, to }).await?;
        Ok(())
    }
}
