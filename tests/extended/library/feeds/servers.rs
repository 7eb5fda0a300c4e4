//! A PostgreSQL server of the test's own, from Debian's package `postgresql`.

use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use lovebird_postgres::tokio_postgres::{Client, NoTls, connect};
use lovebird_tests::harness::ports;
use lovebird_tests::harness::process::{Process, Signal};
use lovebird_tests::in_memory::LONG;

/// The server refuses to run as root.
const NOBODY: u32 = 65534;

pub struct PostgresServer {
    folder: tempfile::TempDir,
    port: u16,
    process: Option<Process>,
}

impl PostgresServer {
    pub async fn new() -> PostgresServer {
        let mut server =
            PostgresServer { folder: tempfile::tempdir().unwrap(), port: ports::free(), process: None };
        if server.folder.path().metadata().unwrap().uid() == 0 {
            chown(server.folder.path(), Some(NOBODY), None).unwrap();
        }
        let output = server
            .command("initdb")
            .args(["--no-sync", "--auth=trust", "--username=test", "--locale=C", "-E", "UTF8"])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        server.start().await;
        server
    }

    fn command(&self, program: &str) -> Command {
        let versions = std::fs::read_dir("/usr/lib/postgresql").expect("the package postgresql is installed");
        let folder: PathBuf = versions.map(|version| version.unwrap().path()).max().unwrap();
        let mut command = Command::new(folder.join("bin").join(program));
        command.current_dir(&self.folder).env("PGDATA", self.folder.path().join("data"));
        if self.folder.path().metadata().unwrap().uid() == NOBODY {
            command.uid(NOBODY);
        }
        command
    }

    /// Runs a shell command as the server's user, in the folder that has `data`.
    pub fn shell(&self, line: &str) -> Command {
        let mut command = self.command("/bin/sh");
        command.args(["-ec", line]).env("PGPORT", self.port.to_string()).stderr(Stdio::null());
        command
    }

    pub fn folder(&self) -> &std::path::Path {
        self.folder.path()
    }

    pub fn url(&self) -> String {
        format!("postgres://test@127.0.0.1:{}/postgres", self.port)
    }

    pub async fn start(&mut self) {
        let mut command = self.command("postgres");
        command.args(["-h", "127.0.0.1", "-k", "", "-p", &self.port.to_string()]);
        command.args(["-c", "shared_buffers=16MB"]).stderr(Stdio::null());
        self.process = Some(Process::spawn(&mut command));
        self.client().await;
    }

    /// Ends all its processes at once, without a checkpoint. The next start recovers as after a crash.
    pub fn crash(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.signal(Signal::QUIT);
            process.wait();
        }
    }

    pub async fn client(&self) -> Client {
        let connecting = async {
            loop {
                match connect(&self.url(), NoTls).await {
                    Ok(connected) => return connected,
                    Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        };
        let (client, connection) = tokio::time::timeout(LONG, connecting).await.expect("PostgreSQL starts");
        tokio::spawn(connection);
        client
    }
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        self.crash();
    }
}
