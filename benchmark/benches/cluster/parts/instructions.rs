//! The instructions that a write costs three servers together.
//!
//! Each load is a fixed number of *waves* of concurrent writes. So the batches have the same sizes on any machine.
//! What the nodes do in the same time without any load is subtracted. It would count for more on a slow machine.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lovebird_benchmark::{Spread, Table, grouped};

use crate::meter::Callgrind;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::{Client, Outcome, System, Target};
use crate::systems::server::{NAME, PutText, Servers, Texts};

/// Under callgrind, a node is some fifty times slower. With the usual times, its heartbeats would weigh as much more.
const SLOW_TIMERS: [&str; 2] = ["--election-ms=4000", "--heartbeat-ms=1000"];

/// Covers whole periods of those timers.
const IDLE_TIME: Duration = Duration::from_secs(8);

const TIMEOUT: Duration = Duration::from_secs(180);
const VALUE_BYTES: usize = 100;

struct Load {
    label: &'static str,
    waves: u32,
    writes_per_wave: u16,
}

const LONE: Load = Load { label: "a round: 1 group, 1 caller", waves: 150, writes_per_wave: 1 };
const OVER_HTTP: Load = Load { label: "the same with JSON over HTTP", ..LONE };
const GROUPS: Load = Load { label: "a round: 64 groups, 1 caller each", waves: 5, writes_per_wave: 64 };
const COMMANDS: Load = Load { label: "a command: 1 group, 1,024 callers", waves: 8, writes_per_wave: 1_024 };

/// The profiles stay in `profiles`, if it is given.
pub(crate) async fn measure(dir: &Path, scale: &Scale, profiles: Option<&Path>) -> Outcome<Part> {
    let profiles = profiles.unwrap_or(dir);
    let mut counted = in_one_group(Counter::start(&dir.join("one"), profiles, &[], scale).await?).await?;
    let groups = format!("--groups={}", GROUPS.writes_per_wave);
    counted
        .push(in_many_groups(Counter::start(&dir.join("many"), profiles, &[&groups], scale).await?).await?);

    let title = format!("instructions of three nodes together, {} rounds", scale.rounds);
    let mut table = Table::new(title, &["for", "instructions", "min to max"]);
    for (label, Spread { median, min, max }) in counted {
        table.row([label.to_owned(), grouped(median), format!("{} to {}", grouped(min), grouped(max))]);
    }
    Ok(Part { tables: vec![table], goals: Vec::new() })
}

/// The label of a load, and its instructions for each write.
type Counted = (&'static str, Spread);

async fn in_one_group(mut counter: Counter) -> Outcome<Vec<Counted>> {
    let leader = &counter.servers.grpc_addresses[counter.servers.await_leader().await?];
    let client = lovebird::connect::<Texts>(NAME, [leader]).with_timeout(TIMEOUT);
    let lone = counter.count(LONE, async |key| put(&client, key).await).await?;
    let http = counter.servers.connect(Target::Leader).await?;
    let post = async |key: u16| http.write(key.into(), Bytes::from_static(&[7; VALUE_BYTES])).await;
    let over_http = counter.count(OVER_HTTP, post).await?;
    let commands = counter.count(COMMANDS, async |key| put(&client, key).await).await?;
    Ok(vec![lone, over_http, commands])
}

async fn in_many_groups(mut counter: Counter) -> Outcome<Counted> {
    let addresses = &counter.servers.grpc_addresses;
    let connecting = async {
        // The nodes create the groups after their first election.
        loop {
            match lovebird::shards::connect_groups::<Texts>(NAME, addresses, NAME).await {
                Ok(groups) => return groups.with_timeout(TIMEOUT),
                Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
            }
        }
    };
    let groups = tokio::time::timeout(TIMEOUT, connecting).await.map_err(|_| "the groups do not start")?;
    counter.count(GROUPS, async |number| put(&groups.group(number.into()), 0).await).await
}

async fn put(client: &lovebird::Client<Texts>, key: u16) -> Outcome<()> {
    client.propose(PutText { key, text: "x".repeat(VALUE_BYTES) }).await?;
    Ok(())
}

/// Three servers under callgrind.
struct Counter {
    servers: Servers,
    callgrind: Callgrind,
    rounds: usize,
}

impl Counter {
    async fn start(dir: &Path, profiles: &Path, flags: &[&str], scale: &Scale) -> Outcome<Counter> {
        let callgrind = Callgrind::new(profiles)?;
        let flags = [&SLOW_TIMERS[..], flags].concat();
        let servers = Servers::start(dir, NAME, |program| callgrind.launch(program), &flags).await?;
        Ok(Counter { servers, callgrind, rounds: scale.rounds })
    }

    async fn count(&mut self, load: Load, write: impl AsyncFn(u16) -> Outcome<()>) -> Outcome<Counted> {
        eprintln!("instructions for {}", load.label);
        let write = &write;
        let run = async || {
            for _ in 0..load.waves {
                try_join_all((0..load.writes_per_wave).map(|number| async move { write(number).await }))
                    .await?;
            }
            Outcome::Ok(())
        };
        // The first run opens sessions and streams.
        run().await?;
        let mut busy = Vec::new();
        for _ in 0..self.rounds {
            busy.push(self.count_and_time(run()).await?);
        }
        let (idle, idle_seconds) = self.count_and_time(tokio::time::sleep(IDLE_TIME).map(Ok)).await?;
        let writes = f64::from(load.waves) * f64::from(load.writes_per_wave);
        let counts: Vec<f64> =
            busy.iter().map(|(all, seconds)| (all - idle * seconds / idle_seconds) / writes).collect();
        Ok((load.label, Spread::of(&counts)))
    }

    /// The instructions during `work`, and its seconds.
    async fn count_and_time(&mut self, work: impl Future<Output = Outcome<()>>) -> Outcome<(f64, f64)> {
        let (instructions, time) = self.callgrind.count(&self.servers.processes(), work).await?;
        Ok((instructions as f64, time.as_secs_f64()))
    }
}
