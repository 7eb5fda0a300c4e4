//! The ledger in PostgreSQL: a primary, whose commits wait until one of its two standbys has synced them.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use async_trait::async_trait;
use tokio_postgres::{Client, NoTls, Statement};

use super::{CREDIT, DEBIT, Ledger, LedgerClient, RECORD, SUMS, Sums, schema};
use crate::process::{Process, free_ports};
use crate::system::{Outcome, until};

/// Debian has a folder for each major version here.
const VERSIONS: &str = "/usr/lib/postgresql";

/// The buffers hold all data. The connections of one load may still be open when those of the next arrive.
const SETTINGS: &str = "
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
synchronous_standby_names = 'ANY 1 (node1, node2)'
shared_buffers = 256MB
max_connections = 200
";

/// Stops the servers when its standard input ends, even if the benchmark was killed.
const GUARD: &str = r#"trap '' HUP INT TERM; read -r _; for node in 0 1 2; do "$0" stop -D "node$node" -m immediate; done; true"#;

pub(crate) struct Postgres {
    dir: PathBuf,
    /// The port of the primary.
    port: u16,
    version: String,
    guard: Process,
}

impl Postgres {
    /// Returns `None`, and says why, if PostgreSQL cannot run here.
    pub(crate) async fn start(dir: &Path, accounts: i32) -> Outcome<Option<Postgres>> {
        let Some(programs) = Programs::find(dir)? else { return Ok(None) };
        let postgres = tokio::task::spawn_blocking(move || programs.start_servers()).await??;
        let client = postgres.client().await?;
        until("PostgreSQL has both standbys", async || {
            let standbys =
                client.query("SELECT FROM pg_stat_replication WHERE sync_state = 'quorum'", &[]).await?;
            Ok(standbys.len() == 2)
        })
        .await?;

        // A function keeps the plans of its statements, and holds no lock across a round trip.
        let body =
            [DEBIT.replace('?', "$1"), CREDIT.replace('?', "$2"), RECORD.replace("?, ?", "$1, $2")].join(";");
        let function = format!(
            "CREATE FUNCTION transfer(int, int) RETURNS void LANGUAGE plpgsql AS 'BEGIN {body}; END'"
        );
        for statement in [&schema(accounts, "bigserial").join(";"), &function, "VACUUM ANALYZE accounts"] {
            client.batch_execute(statement).await?;
        }
        Ok(Some(postgres))
    }

    async fn client(&self) -> Outcome<Client> {
        let address = format!("host=127.0.0.1 port={} user=postgres", self.port);
        let (client, connection) = tokio_postgres::connect(&address, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }

    fn process(&self, node: usize) -> Outcome<u32> {
        let file = fs::read_to_string(self.dir.join(format!("node{node}/postmaster.pid")))?;
        Ok(file.lines().next().unwrap_or_default().parse()?)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if let Err(error) = self.guard.stop() {
            eprintln!("PostgreSQL may still run: {error}");
        }
    }
}

#[async_trait]
impl Ledger for Postgres {
    fn name(&self) -> String {
        format!("PostgreSQL {}", self.version)
    }

    async fn leader_and_follower(&self) -> Outcome<[u32; 2]> {
        Ok([self.process(0)?, self.process(1)?])
    }

    async fn connect(&self) -> Outcome<Box<dyn LedgerClient>> {
        let client = self.client().await?;
        let transfer = client.prepare("SELECT transfer($1, $2)").await?;
        Ok(Box::new(Session { client, transfer }))
    }

    async fn sums(&self) -> Outcome<Sums> {
        let row = self.client().await?.query_one(SUMS, &[]).await?;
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

/// Runs PostgreSQL's programs in one directory.
struct Programs {
    version: u32,
    dir: PathBuf,
    /// The programs refuse to run as root. For root, these are the user id and the group id of the account `postgres`.
    account: Option<(u32, u32)>,
}

impl Programs {
    fn find(dir: &Path) -> Outcome<Option<Programs>> {
        let folders = fs::read_dir(VERSIONS).into_iter().flatten().flatten();
        let servers = folders.filter(|folder| folder.path().join("bin/initdb").is_file());
        let Some(version) = servers.filter_map(|folder| folder.file_name().to_str()?.parse().ok()).max()
        else {
            eprintln!("PostgreSQL is not installed, and is left out");
            return Ok(None);
        };
        fs::create_dir_all(dir)?;
        let mut account = None;
        if rustix::process::geteuid().is_root() {
            let id = |flag| {
                Outcome::Ok(output(Command::new("id").args([flag, "postgres"]))?.trim().parse::<u32>()?)
            };
            let user = id("-u")?;
            let group = id("-g")?;
            std::os::unix::fs::chown(dir, Some(user), Some(group))?;
            if !Command::new("test").arg("-w").arg(dir).uid(user).gid(group).status()?.success() {
                eprintln!(
                    "PostgreSQL is left out: its account cannot reach {}; choose another --dir",
                    dir.display()
                );
                return Ok(None);
            }
            account = Some((user, group));
        }
        Ok(Some(Programs { version, dir: dir.to_owned(), account }))
    }

    fn path(&self, program: &str) -> String {
        format!("{VERSIONS}/{}/bin/{program}", self.version)
    }

    /// The environment is empty, because its variables could name another server, or change a setting.
    fn command(&self, path: &str) -> Command {
        let mut command = Command::new(path);
        command.env_clear().current_dir(&self.dir);
        if let Some((user, group)) = self.account {
            command.uid(user).gid(group);
        }
        command
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Outcome<()> {
        output(self.command(&self.path(program)).args(arguments)).map(drop)
    }

    fn start_servers(self) -> Outcome<Postgres> {
        let ports = free_ports::<3>()?;
        let mut guard = self.command("/bin/sh");
        guard.args(["-c", GUARD, &self.path("pg_ctl")]);
        let guard = Process::start("the guard", guard, &self.dir.join("guard.log"))?;
        let postgres =
            Postgres { dir: self.dir.clone(), port: ports[0], version: self.version.to_string(), guard };

        // Lovebird's pages have checksums too.
        self.run("initdb", &["--data-checksums", "--auth=trust", "--username=postgres", "node0"])?;
        File::options()
            .append(true)
            .open(self.dir.join("node0/postgresql.conf"))?
            .write_all(SETTINGS.as_bytes())?;
        let primary = format!("host=127.0.0.1 port={} user=postgres", postgres.port);
        for (node, port) in ports.into_iter().enumerate() {
            let name = format!("node{node}");
            if node > 0 {
                self.run(
                    "pg_basebackup",
                    &["-d", &primary, "-D", &name, "--write-recovery-conf", "--checkpoint=fast"],
                )?;
            }
            let options = format!("-p {port} -c cluster_name={name}");
            let log = format!("{name}.log");
            self.run("pg_ctl", &["start", "-D", &name, "-l", &log, "-o", &options]).map_err(|error| {
                format!("{error}{}", fs::read_to_string(self.dir.join(&log)).unwrap_or_default())
            })?;
        }
        Ok(postgres)
    }
}

fn output(command: &mut Command) -> Outcome<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("{command:?} has failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
