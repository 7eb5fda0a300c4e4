//! A long run of single writes over HTTP, each with a fresh key. None may be refused, and the memory must level off.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::{Request, StatusCode};
use lovebird::OnceKey;
use lovebird_benchmark::{Goal, Table, grouped, mebibytes};
use serde::Deserialize;

use super::KEY_MEMORY_METRIC;
use crate::load::{Value, call_in_all};
use crate::parts::Part;
use crate::parts::goals::at_most;
use crate::process::Memory;
use crate::scale::Scale;
use crate::system::{Outcome, System, Target};
use crate::systems::counted;
use crate::systems::server::{HttpClient, IDEMPOTENCY_KEY, PutText, Servers};

const COLUMNS: [&str; 6] = ["writes", "writes/s", "refused", "memory of the keys", "resident", "window"];

/// Goal for the resident memory at the end, as a multiple of that after half of the run. The memory of the keys swings by a sixth.
const GROWTH_GOAL: f64 = 1.2;

/// A write whose outcome is unknown is repeated under its key, at this interval and for at most this time.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);

/// The answers so far.
#[derive(Default)]
struct Tally {
    acknowledged: Cell<u64>,
    refused: Cell<u64>,
    retries: Cell<u64>,
    /// The highest reply, which is the number of commands that the service has applied.
    applied: Cell<u64>,
}

#[derive(Deserialize)]
struct Success {
    reply: f64,
}

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let count = scale.keys.endurance_writes;
    let flags: Vec<String> =
        scale.keys.memory_mib.iter().map(|mib| format!("--key-memory-mib={mib}")).collect();
    let servers = counted::start(dir, &flags).await?;

    let title = format!("a long run with idempotency keys: {} writes over HTTP", grouped(count as f64));
    let mut table = Table::new(title, &COLUMNS);
    // The run is long, so each row also goes to the progress messages.
    eprintln!("{}", COLUMNS.join(" | "));
    let tally = Tally::default();
    let mut residents = Vec::new();
    for tenth in 1..=10 {
        let done = count * tenth / 10;
        let rate = write_many(&servers, done - count * (tenth - 1) / 10, scale.http_callers, &tally).await?;
        let leader = servers.await_leader().await?;
        let key_bytes = servers.gauge(leader, KEY_MEMORY_METRIC).await?;
        let window = servers.gauge(leader, "lovebird_key_window_seconds").await?;
        let nodes = servers.processes().into_iter().map(Memory::of).collect::<Outcome<Vec<_>>>()?;
        let resident = nodes.iter().map(|node| node.resident_bytes).max().unwrap_or(0) as f64;
        residents.push(resident);
        let row = [
            grouped(done as f64),
            grouped(rate),
            grouped(tally.refused.get() as f64),
            mebibytes(key_bytes),
            mebibytes(resident),
            if window > 0.0 { format!("{} s", grouped(window)) } else { "a day".to_owned() },
        ];
        eprintln!("{}", row.join(" | "));
        table.row(row);
    }
    table.note(match scale.keys.memory_mib {
        Some(mib) => format!("The nodes have `--key-memory-mib {mib}`."),
        None => "The nodes have the default memory for keys.".to_owned(),
    });
    table.note(format!(
        "The resident memory is that of the largest node. {} requests were retries after an unknown outcome.",
        grouped(tally.retries.get() as f64)
    ));

    let goals = vec![
        Goal {
            figure: format!("refusals among {} writes with keys", grouped(count as f64)),
            goal: "none".to_owned(),
            measured: grouped(tally.refused.get() as f64),
            met: tally.refused.get() == 0,
        },
        at_most(
            "resident memory at the end",
            "that after half of the writes",
            GROWTH_GOAL,
            [residents[9], residents[4]],
            mebibytes,
        ),
    ];
    Ok(Part { tables: vec![table], goals })
}

/// Sends `count` writes to the leader, and checks that exactly the acknowledged ones have run. Returns the writes per second.
async fn write_many(servers: &Servers, count: u64, callers: usize, tally: &Tally) -> Outcome<f64> {
    let leader = Target::Node(servers.await_leader().await?);
    let mut connections = Vec::new();
    for key in 0..u16::try_from(callers)? {
        let text = BASE64_STANDARD.encode(Value(1).bytes(key.into(), 100));
        connections.push((servers.connect(leader).await?, serde_json::to_string(&PutText { key, text })?));
    }
    let begun = Instant::now();
    let call = async |caller: usize| {
        let (http, command) = &connections[caller];
        write(http, command, tally).await
    };
    call_in_all(count, callers, call).await?;

    let acknowledged = tally.acknowledged.get();
    let applied = tally.applied.get();
    if applied != acknowledged {
        return Err(format!("{acknowledged} writes were acknowledged, but {applied} have run").into());
    }
    Ok(count as f64 / begun.elapsed().as_secs_f64())
}

/// Sends one command under a fresh key, until its outcome is known.
async fn write(http: &HttpClient, command: &str, tally: &Tally) -> Outcome<()> {
    let key = OnceKey::fresh();
    let begun = Instant::now();
    loop {
        let head = Request::post("/commands").header(IDEMPOTENCY_KEY, key.as_str());
        let (status, body) = http.exchange(head, command.to_owned()).await?;
        if status.is_success() {
            let Success { reply } = serde_json::from_slice(&body)?;
            tally.applied.update(|applied| applied.max(reply as u64));
            tally.acknowledged.update(|count| count + 1);
            return Ok(());
        }
        if status != StatusCode::GATEWAY_TIMEOUT {
            if tally.refused.get() == 0 {
                eprintln!("the first refusal is {status}: {}", body.escape_ascii());
            }
            tally.refused.update(|count| count + 1);
            return Ok(());
        }
        if begun.elapsed() > RETRY_TIME_MAX {
            return Err(format!("the outcome of a write stays unknown: {}", body.escape_ascii()).into());
        }
        tally.retries.update(|count| count + 1);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
