//! Starts the nodes of a replicated database, and gives them [`orders`]. A node's *place* is its id minus one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lovebird::operations::{Change, Standing};
use lovebird_benchmark::Latencies;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use super::{Program, orders};
use crate::files::{LargeFile, largest_file, remove};
use crate::process::{Process, free_ports, peak_bytes};
use crate::system::Outcome;

/// Number of nodes at the start.
pub(super) const FOUNDERS: usize = 3;

/// Timeout of each call and of each wait. To count its rows, a node may have to read gigabytes.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(300);

/// The run fails if a new node has not caught up by then.
const FILL_MAX: Duration = Duration::from_secs(1_800);

/// Three nodes with one table, and at times a fourth.
#[derive(Debug)]
pub(crate) struct DiskCluster {
    pub(crate) program: Program,
    dir: PathBuf,
    addresses: Vec<String>,
    nodes: Vec<(Process, BufReader<UnixStream>)>,
    /// The highest resident memory of any node that has been killed.
    peak_bytes: u64,
    /// Ids begin at 0 and have no gaps. So this is also the number of rows, while no insert is in flight.
    pub(super) next_id: Arc<AtomicU64>,
}

impl DiskCluster {
    /// Starts three nodes below `dir`, and creates the table.
    pub(crate) async fn start(dir: &Path, program: Program) -> Outcome<Self> {
        fs::create_dir_all(dir)?;
        let addresses = match program {
            Program::Lovebird(_) | Program::Hashicorp { .. } => {
                free_ports::<FOUNDERS>()?.map(address).to_vec()
            }
            Program::Hiqlite(_) => free_ports::<{ 2 * FOUNDERS }>()?.map(address).to_vec(),
        };
        let mut cluster = DiskCluster {
            program,
            dir: dir.to_owned(),
            addresses,
            nodes: Vec::new(),
            peak_bytes: 0,
            next_id: Arc::default(),
        };
        cluster.nodes = (0..FOUNDERS).map(|place| cluster.spawn(place)).collect::<Outcome<_>>()?;
        let leader = cluster.leader().await?;
        cluster.ask(leader, "create").await?;
        Ok(cluster)
    }

    fn spawn(&self, place: usize) -> Outcome<(Process, BufReader<UnixStream>)> {
        let (file, role) = match &self.program {
            Program::Lovebird(database) => (std::env::current_exe()?, vec!["disk-node", database]),
            Program::Hiqlite(file) | Program::Hashicorp { file, .. } => (file.clone(), Vec::new()),
        };
        let (mut command, id) = (Command::new(file), (place + 1).to_string());
        command.args(role).arg(&id).arg(self.data(place)).args(&self.addresses);
        let (process, socket) = Process::start_connected(&format!("node {id}"), command, &self.log(place))?;
        Ok((process, BufReader::new(socket)))
    }

    /// A node's data directory.
    fn data(&self, place: usize) -> PathBuf {
        self.dir.join((place + 1).to_string())
    }

    fn log(&self, place: usize) -> PathBuf {
        self.data(place).with_extension("log")
    }

    /// The addresses of the first three nodes.
    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses[..FOUNDERS]
    }

    /// The file of the leader's store.
    pub(crate) async fn store(&mut self) -> Outcome<LargeFile> {
        let leader = self.leader().await?;
        largest_file(&self.data(leader).join("stores"))
    }

    /// Number of rows that were inserted.
    pub(crate) fn rows(&self) -> u64 {
        self.next_id.load(Ordering::Relaxed)
    }

    async fn ask(&mut self, place: usize, order: &str) -> Outcome<Vec<u64>> {
        let (socket, mut answer) = (&mut self.nodes[place].1, String::new());
        let exchange = async {
            socket.write_all(format!("{order}\n").as_bytes()).await?;
            socket.read_line(&mut answer).await
        };
        let failure = match tokio::time::timeout(WAIT_MAX, exchange).await {
            Ok(Ok(1..)) => return orders::parse(&answer),
            Ok(_) => "has ended",
            Err(_) => "has timed out",
        };
        let (name, log) = (self.program.name(), fs::read_to_string(self.log(place))?);
        Err(format!("node {} of {name} {failure} at `{order}`: {log}", place + 1).into())
    }

    /// Waits until a node leads, and returns its place.
    pub(crate) async fn leader(&mut self) -> Outcome<usize> {
        let begun = Instant::now();
        for place in (0..FOUNDERS).cycle().take_while(|_| begun.elapsed() < WAIT_MAX) {
            if self.ask(place, "leads").await? == [1] {
                return Ok(place);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Err(format!("no node of {} leads", self.program.name()).into())
    }

    /// Runs a closed loop of single inserts inside the leader's process.
    pub(crate) async fn insert(
        &mut self,
        callers: usize,
        warm_up: Duration,
        time: Duration,
    ) -> Outcome<Latencies> {
        let order = format!("insert {} {callers} {} {}", self.rows(), warm_up.as_millis(), time.as_millis());
        let leader = self.leader().await?;
        let mut answer = self.ask(leader, &order).await?.into_iter();
        self.next_id.store(answer.next().ok_or("the answer lacks the next id")?, Ordering::Relaxed);
        let mut latencies = Latencies::new();
        answer.for_each(|took_ns| latencies.record(Duration::from_nanos(took_ns)));
        Ok(latencies)
    }

    /// Waits until a node has the row with the highest id.
    pub(crate) async fn await_last_row(&mut self, place: usize) -> Outcome<()> {
        self.ask(place, &format!("await {}", self.rows() - 1)).await.map(drop)
    }

    /// Checks that each node comes to hold exactly as many rows as were acknowledged.
    pub(crate) async fn check_rows(&mut self) -> Outcome<()> {
        for place in 0..FOUNDERS {
            self.check_rows_of(place).await?;
        }
        Ok(())
    }

    async fn check_rows_of(&mut self, place: usize) -> Outcome<()> {
        // Concurrent callers may commit the highest id before a lower one. A lone caller's row follows them all.
        self.insert(1, Duration::ZERO, Duration::ZERO).await?;
        self.await_last_row(place).await?;
        let (found, rows) = (self.ask(place, "count").await?, self.rows());
        if found != [rows] {
            let (id, name) = (place + 1, self.program.name());
            return Err(
                format!("node {id} of {name} has {found:?} rows, but {rows} were acknowledged").into()
            );
        }
        Ok(())
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, place: usize) -> Outcome<()> {
        let process = &mut self.nodes[place].0;
        self.peak_bytes = self.peak_bytes.max(peak_bytes(process.id())?);
        process.kill()
    }

    /// Starts a killed node, and waits until it has opened its data.
    pub(crate) async fn restart(&mut self, place: usize) -> Outcome<()> {
        self.nodes[place] = self.spawn(place)?;
        self.ask(place, "leads").await.map(drop)
    }

    /// Starts another node of Lovebird. Returns the time from its admission until it votes and has applied what was committed by then.
    pub(crate) async fn add_node(&mut self) -> Outcome<Duration> {
        let operator = lovebird::operate(self.addresses()).with_timeout(WAIT_MAX);
        let (place, [port]) = (self.nodes.len(), free_ports()?);
        self.addresses.push(address(port));
        self.nodes.push(self.spawn(place)?);
        self.ask(place, "leads").await?;
        let change =
            Change::Add { node: place as u64 + 1, address: address(port), standing: Standing::Voter };
        let begun = Instant::now();
        let added = tokio::time::timeout(FILL_MAX, operator.change(change, None, |_| {})).await;
        added.map_err(|_| format!("the new node has not caught up within {FILL_MAX:?}"))??;
        self.await_last_row(place).await?;
        Ok(begun.elapsed())
    }

    /// Checks the rows of the node that was added last, and removes it with its data.
    pub(crate) async fn remove_added_node(&mut self) -> Outcome<()> {
        let place = self.nodes.len() - 1;
        self.check_rows_of(place).await?;
        self.kill(place)?;
        let operator = lovebird::operate(self.addresses()).with_timeout(WAIT_MAX);
        operator.change(Change::Remove { node: place as u64 + 1 }, None, |_| {}).await?;
        remove(&self.data(place))
    }

    /// Kills the nodes, and frees their disk space. Returns the highest resident memory that any node has ever had.
    pub(crate) fn remove(mut self) -> Outcome<u64> {
        (0..FOUNDERS).try_for_each(|place| self.kill(place))?;
        remove(&self.dir)?;
        Ok(self.peak_bytes)
    }
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}
