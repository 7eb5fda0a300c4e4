//! A process that sends back everything that it receives, over TCP and over gRPC.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::thread;

use futures_util::StreamExt;

use super::raw_grpc;
use crate::process::{Process, free_ports};
use crate::system::Outcome;
use crate::systems::until_input_ends;

/// A running echo process.
#[derive(Debug)]
pub(crate) struct Echo {
    process: Process,
    pub(super) tcp: u16,
    pub(super) grpc: u16,
}

/// Arguments of the echo process.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct EchoOptions {
    /// The port that echoes bytes.
    #[arg(long)]
    tcp: u16,
    /// The port that echoes messages.
    #[arg(long)]
    grpc: u16,
}

impl Echo {
    /// Starts the process. The process writes its output to a file below `dir`.
    pub(crate) fn start(dir: &Path) -> Outcome<Echo> {
        let [tcp, grpc] = free_ports()?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("echo").arg("--tcp").arg(tcp.to_string()).arg("--grpc").arg(grpc.to_string());
        Ok(Echo { process: Process::start("the echo", command, &dir.join("echo.log"))?, tcp, grpc })
    }

    /// Id of the process.
    pub(super) fn id(&self) -> u32 {
        self.process.id()
    }
}

/// Runs in the echo process until its standard input ends.
pub(crate) async fn run(options: EchoOptions) -> Outcome<()> {
    let listener = TcpListener::bind(("127.0.0.1", options.tcp))?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // Ignores connection errors, because the benchmark process at the other end reports them.
            thread::spawn(move || echo(stream));
        }
    });
    tokio::select! {
        served = raw_grpc::serve(options.grpc, StreamExt::boxed) => served,
        ended = until_input_ends() => Ok(ended?),
    }
}

/// Uses one thread for each connection. For a single connection, this is the fastest way.
fn echo(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut bytes = [0; 4 << 10];
    loop {
        let read = stream.read(&mut bytes)?;
        if read == 0 {
            return Ok(());
        }
        stream.write_all(&bytes[..read])?;
    }
}
