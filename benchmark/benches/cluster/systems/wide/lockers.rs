//! A sharded service in memory with timers and events, through the Rust client, HTTP and the tool.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use futures_util::future::{try_join, try_join_all};
use hyper::Request;
use lovebird::{Context, Event, Events, GroupClient, Keyed, OnceKey, Read, StateMachine, Timers};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{ITEMS, STATE, WideSystem, Work, expect, key};
use crate::files;
use crate::system::{Outcome, System, Target, until};
use crate::systems::groups::WAIT_MAX;
use crate::systems::server::{Servers, with_fresh_key};
use crate::systems::tool::Tool;

/// The name of the service, of its cluster, and of its groups.
pub(crate) const LOCKERS: &str = "lockers";

/// Each long poll needs a connection, so there are fewer of them than of other items.
const LONG_POLLS: u64 = 5;

/// A number for each key. A timer sets it to 0.
#[derive(Default)]
pub(crate) struct Lockers(BTreeMap<String, u64>, Timers<String>);

#[derive(Serialize, Deserialize)]
pub(crate) struct Put {
    key: String,
    number: u64,
    expires: bool,
}

impl Keyed for Put {
    fn key(&self) -> &[u8] {
        self.key.as_bytes()
    }
}

#[derive(Serialize, Deserialize)]
struct Changed(String);

impl Event for Changed {
    fn keys(&self) -> Vec<String> {
        vec![self.0.clone()]
    }
}

impl StateMachine for Lockers {
    type Command = Put;
    type Reply = ();
    type Query = String;
    type Answer = u64;
    type Snapshot = (BTreeMap<String, u64>, Timers<String>);

    const EVENTS: Events = Events::of::<Changed>();

    fn apply(&mut self, context: &Context, Put { key, number, expires }: Put) {
        if expires {
            self.1.set(context, key.clone(), Duration::ZERO);
        }
        context.emit(&Changed(key.clone()));
        self.0.insert(key, number);
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.1.next_wake()
    }

    fn wake(&mut self, context: &Context) {
        while let Some(key) = self.1.pop_due(context) {
            self.0.insert(key, 0);
        }
    }

    fn query(&self, _: &Context, key: String) -> u64 {
        self.0.get(&key).copied().unwrap_or(0)
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        (self.0.clone(), self.1.clone())
    }

    fn restore(&mut self, _version: u32, (numbers, timers): Self::Snapshot) {
        *self = Lockers(numbers, timers);
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Task {
    Commands,
    CommandsWithKeys,
    Queries,
    Timers,
    Waiters,
    Batch,
    LongPolls,
    Backup,
}

pub(crate) struct LockerCluster {
    servers: Servers,
    client: GroupClient<Lockers>,
    dir: PathBuf,
    /// Each run stores a new number.
    runs: Cell<u64>,
}

impl WideSystem for LockerCluster {
    type Task = Task;

    const WORKS: &[Work<Task>] = &[
        Work::new(Task::Commands, "Rust", "propose", "100 commands"),
        Work::new(Task::CommandsWithKeys, "Rust", "propose with a key each", "100 commands"),
        Work::new(Task::Queries, "Rust", "query", "100 queries"),
        Work::new(Task::Timers, "Rust", "set a timer, and let it fire", "100 timers"),
        Work::new(Task::Waiters, "Rust", "wait, and be woken", "100 waiters"),
        Work::new(Task::Batch, "HTTP", "a batch with a key", "100 commands"),
        Work::new(Task::LongPolls, "HTTP", "a long poll, and its command", "5 connections"),
        Work::new(Task::Backup, "tool", "back up and restore", "1,000 keys"),
    ];

    async fn start(dir: &Path, shards: u32) -> Outcome<Self> {
        let flag = format!("--groups={shards}");
        let servers = Servers::start(dir, LOCKERS, |program| Command::new(program), &[&flag]).await?;
        let connect = || lovebird::shards::connect_groups(LOCKERS, &servers.grpc_addresses, LOCKERS);
        until("the shards exist", async || Ok(connect().await.is_ok())).await?;
        let client: GroupClient<Lockers> = connect().await?.with_timeout(WAIT_MAX);
        Ok(LockerCluster { servers, client, dir: dir.to_owned(), runs: Cell::new(0) })
    }

    fn processes(&self) -> Vec<u32> {
        self.servers.processes()
    }

    async fn fill(&self, keys: u64) -> Outcome<()> {
        self.propose(&self.puts(keys, false)).await
    }

    async fn run(&self, task: Task, factor: u64) -> Outcome<u64> {
        let count = factor * if matches!(task, Task::LongPolls) { LONG_POLLS } else { ITEMS };
        let puts = self.puts(count, matches!(task, Task::Timers));
        let client = &self.client;
        match task {
            Task::Commands => self.propose(&puts).await?,
            Task::CommandsWithKeys => {
                let propose = async |put| client.propose_once(&OnceKey::fresh(), put).await;
                try_join_all(puts.into_iter().map(propose)).await?;
            }
            Task::Queries => _ = self.sum(&puts).await?,
            Task::Timers => {
                self.propose(&puts).await?;
                // The timers of a shard fire in the order of their deadlines, and then of their keys.
                let mut last: Vec<&Put> = puts.iter().collect();
                last.sort_by_key(|put| &put.key);
                while self.sum(last.iter().rev().take(ITEMS as usize).copied()).await? > 0 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
            Task::Waiters => {
                let begin = async |put: &Put| {
                    let mut waiter = client.waiter(&put.key, put.key.clone()).await?;
                    waiter.next().await.map(|_| waiter)
                };
                let mut waiters = try_join_all(puts.iter().map(begin)).await?;
                self.propose(&puts).await?;
                let answers = try_join_all(waiters.iter_mut().map(|waiter| waiter.next())).await?;
                let woken = answers.iter().filter(|answered| answered.answer == self.runs.get());
                expect("new answers", woken.count(), count)?;
            }
            Task::Batch => {
                let http = self.servers.http(Target::Node(0)).await?;
                let head = with_fresh_key(Request::post("/batch"));
                let answer: Value =
                    serde_json::from_slice(&http.send(head, serde_json::to_string(&puts)?).await?)?;
                let replies = answer["results"].as_array().into_iter().flatten();
                expect("replies", replies.filter(|result| result["index"].is_u64()).count(), count)?;
            }
            Task::LongPolls => {
                try_join(try_join_all(puts.iter().map(|put| self.poll(put))), self.propose(&puts)).await?;
            }
            Task::Backup => {
                let [backup, data] = ["backup", "restored"].map(|name| self.dir.join(name));
                Tool::back_up_and_restore(&self.servers.grpc_addresses[0], &backup, &data).await?;
                [backup, data].iter().try_for_each(|folder| files::remove(folder))?;
                return Ok(STATE * factor);
            }
        }
        Ok(count)
    }
}

impl LockerCluster {
    fn puts(&self, count: u64, expires: bool) -> Vec<Put> {
        self.runs.update(|runs| runs + 1);
        (0..count).map(|number| Put { key: key(number), number: self.runs.get(), expires }).collect()
    }

    async fn propose(&self, puts: &[Put]) -> Outcome<()> {
        Ok(self.client.propose_all(puts).await.into_iter().try_for_each(|outcome| outcome.map(drop))?)
    }

    async fn sum(&self, puts: impl IntoIterator<Item = &Put>) -> Outcome<u64> {
        let queries = puts.into_iter().map(|put| self.client.query(put.key.clone(), Read::Linearizable));
        Ok(try_join_all(queries).await?.iter().map(|answered| answered.answer).sum())
    }

    async fn poll(&self, put: &Put) -> Outcome<()> {
        let request = json!({"event_key": put.key, "query": put.key, "until": {"is": put.number}});
        let answer =
            self.servers.http(Target::Node(0)).await?.post("/queries:wait", request.to_string()).await?;
        match serde_json::from_slice::<Value>(&answer)?["answer"] == put.number {
            true => Ok(()),
            false => Err(format!("a long poll has ended with {}", answer.escape_ascii()).into()),
        }
    }
}
