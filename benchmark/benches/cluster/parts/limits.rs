//! The limits of the machine.

use std::path::Path;
use std::time::Duration;

use lovebird_benchmark::{Latencies, Table, duration, grouped};
use serde_json::{Value, json};

use crate::limits::{Echo, appends, consensus, round_trips, streamed, unary};
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;

/// Numbers of concurrent callers.
const CALLERS: [usize; 2] = [1, 64];

/// The rows of the table, and the same values as JSON.
struct Results {
    table: Table,
    figures: Vec<Value>,
}

impl Results {
    fn add(&mut self, what: &str, rate: f64, latencies: &Latencies, cpu: Option<[Duration; 2]>) {
        let latency = |percent| duration(latencies.percentile(percent));
        let used = cpu.map_or_else(|| ["".to_owned(), "".to_owned()], |cpu| cpu.map(duration));
        let [server, client] = used;
        self.table.row([what.to_owned(), grouped(rate), latency(50.0), latency(99.0), server, client]);
        self.figures.push(json!({
            "what": what,
            "rate": rate,
            "p50_s": latencies.percentile(50.0).as_secs_f64(),
            "p99_s": latencies.percentile(99.0).as_secs_f64(),
        }));
    }
}

/// Measures the disk, sockets, gRPC, and consensus in memory.
pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let time = scale.slice;
    let columns = ["what", "a second", "p50", "p99", "CPU: server", "client"];
    let table = Table::new("limits: what the machine allows", &columns);
    let mut results = Results { table, figures: Vec::new() };
    for writers in [1, 3] {
        eprintln!("limits: {writers} writers");
        let dir = dir.to_owned();
        let latencies = tokio::task::spawn_blocking(move || appends(&dir, writers, time)).await??;
        let rate = latencies.count() as f64 / time.as_secs_f64();
        let what = match writers {
            1 => "append of 4 KiB and fdatasync".to_owned(),
            _ => format!("the same by {writers} at once"),
        };
        results.add(&what, rate, &latencies, None);
    }
    eprintln!("limits: sockets and gRPC");
    let echo_dir = dir.join("echo");
    std::fs::create_dir_all(&echo_dir)?;
    let (echo, trips) = tokio::task::spawn_blocking(move || -> Outcome<_> {
        let echo = Echo::start(&echo_dir)?;
        let trips = round_trips(&echo, time)?;
        Ok((echo, trips))
    })
    .await??;
    results.add("TCP echo", trips.count() as f64 / time.as_secs_f64(), &trips, None);
    for callers in CALLERS {
        let calls = unary(&echo, callers, time).await?;
        let cpu = Some([calls.server_cpu, calls.client_cpu]);
        results.add(&format!("gRPC unary echo, {callers} callers"), calls.rate, &calls.latencies, cpu);
    }
    for callers in CALLERS {
        let calls = streamed(&echo, callers, time).await?;
        let cpu = Some([calls.server_cpu, calls.client_cpu]);
        let what = format!("gRPC stream echo, {callers} messages under way");
        results.add(&what, calls.rate, &calls.latencies, cpu);
    }
    drop(echo);
    for &callers in &scale.consensus_callers {
        eprintln!("limits: consensus in memory, {callers} callers");
        let committed = consensus(callers, time).await?;
        let what = format!("openraft in memory, {callers} empty commands under way");
        results.add(&what, committed.rate, &committed.latencies, None);
    }
    results.table.note(
        "CPU time is per call. openraft runs three nodes in one process, without disk or network, and with one entry per command.",
    );
    let figures = Value::Array(results.figures);
    Ok(Part { name: "limits", tables: vec![results.table], goals: Vec::new(), figures })
}
