//! Runs a primary of PostgreSQL. If it has standbys, a commit waits until one of them has synced it.

use std::env;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use tokio_postgres::{Client, NoTls};

use crate::process::{Process, free_ports};
use crate::system::{Outcome, until};

/// Debian has a folder for each major version here.
const VERSIONS: &str = "/usr/lib/postgresql";

/// The buffers hold the whole ledger. The connections of one load may still be open when those of the next arrive.
const SETTINGS: &str = "
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
shared_buffers = 256MB
max_connections = 200
";

/// Stops the servers when its standard input ends, even if the benchmark was killed.
const GUARD: &str = r#"trap '' HUP INT TERM; read -r _; for node in node*/; do "$0" stop -D "$node" -m immediate; done; true"#;

pub(crate) struct PostgresServers {
    dir: PathBuf,
    /// The connection string of the primary.
    pub(super) primary: String,
    pub(crate) name: String,
    guard: Process,
}

impl PostgresServers {
    /// Returns `None`, and says why, if PostgreSQL cannot run here.
    pub(crate) async fn start(dir: &Path, standbys: usize) -> Outcome<Option<PostgresServers>> {
        let Some(programs) = Programs::find(dir)? else { return Ok(None) };
        let postgres = tokio::task::spawn_blocking(move || programs.start_servers(standbys)).await??;
        let client = postgres.client().await?;
        until("PostgreSQL has its standbys", async || {
            let found =
                client.query("SELECT FROM pg_stat_replication WHERE sync_state = 'quorum'", &[]).await?;
            Ok(found.len() == standbys)
        })
        .await?;
        Ok(Some(postgres))
    }

    pub(super) async fn client(&self) -> Outcome<Client> {
        let (client, connection) = tokio_postgres::connect(&self.primary, NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }

    /// The main process of a server. Node 0 is the primary.
    pub(super) fn process(&self, node: usize) -> Outcome<u32> {
        let file = fs::read_to_string(self.dir.join(format!("node{node}/postmaster.pid")))?;
        Ok(file.lines().next().unwrap_or_default().parse()?)
    }
}

impl Drop for PostgresServers {
    fn drop(&mut self) {
        if let Err(error) = self.guard.stop() {
            eprintln!("PostgreSQL may still run: {error}");
        }
    }
}

/// Runs PostgreSQL's programs in one directory.
struct Programs {
    /// The folder above `bin`.
    installation: String,
    dir: PathBuf,
    /// The programs refuse to run as root. For root, these are the user id and the group id of the account `postgres`.
    account: Option<(u32, u32)>,
}

impl Programs {
    fn find(dir: &Path) -> Outcome<Option<Programs>> {
        let Some(installation) = env::var("BENCHMARK_POSTGRES").ok().or_else(newest_of_debian) else {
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
        Ok(Some(Programs { installation, dir: dir.to_owned(), account }))
    }

    fn path(&self, program: &str) -> String {
        format!("{}/bin/{program}", self.installation)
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

    fn start_servers(self, standbys: usize) -> Outcome<PostgresServers> {
        let ports = (0..=standbys).map(|_| free_ports().map(|[port]| port)).collect::<Outcome<Vec<_>>>()?;
        let mut guard = self.command("/bin/sh");
        guard.args(["-c", GUARD, &self.path("pg_ctl")]);
        let guard = Process::start("the guard", guard, &self.dir.join("guard.log"))?;
        // For example, "postgres (PostgreSQL) 18.6".
        let version = output(self.command(&self.path("postgres")).arg("--version"))?;
        let postgres = PostgresServers {
            dir: self.dir.clone(),
            primary: format!("host=127.0.0.1 port={} user=postgres", ports[0]),
            name: format!("PostgreSQL {}", version.split_whitespace().nth(2).unwrap_or_default()),
            guard,
        };

        // Lovebird's pages have checksums too.
        self.run(
            "initdb",
            &["--data-checksums", "--encoding=UTF8", "--auth=trust", "--username=postgres", "node0"],
        )?;
        let mut settings = File::options().append(true).open(self.dir.join("node0/postgresql.conf"))?;
        settings.write_all(SETTINGS.as_bytes())?;
        if standbys > 0 {
            writeln!(settings, "synchronous_standby_names = 'ANY 1 (*)'")?;
        }
        for (node, port) in ports.into_iter().enumerate() {
            let name = format!("node{node}");
            if node > 0 {
                self.run(
                    "pg_basebackup",
                    &["-d", &postgres.primary, "-D", &name, "--write-recovery-conf", "--checkpoint=fast"],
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

fn newest_of_debian() -> Option<String> {
    let folders = fs::read_dir(VERSIONS).ok()?.flatten();
    let servers = folders.filter(|folder| folder.path().join("bin/initdb").is_file());
    let version: u32 = servers.filter_map(|folder| folder.file_name().to_str()?.parse().ok()).max()?;
    Some(format!("{VERSIONS}/{version}"))
}

fn output(command: &mut Command) -> Outcome<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("{command:?} has failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
