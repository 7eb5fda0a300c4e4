//! `kill -9` under load loses nothing and repeats nothing, and all replicas end equal.
//!
//! Each fault happens once, and random ones follow until `LOVEBIRD_STORE_SECONDS` have passed. `LOVEBIRD_SEED` chooses them. Of two groups,
//! one holds its log for a sink that is down until the end, and the other purges it. With `LOVEBIRD_STORE_GROUPS=0`, the cluster has neither
//! groups nor a feed.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use lovebird_tests::harness::soak::{Rng, setting};
use lovebird_tests::harness::{Cluster, Http, Node, until};
use serde_json::Value;

use super::ledger::{self, Account, list, store_folders};

/// A client's pause after each request.
const PAUSE: Duration = Duration::from_millis(30);
const ENTRY_BYTES: u16 = 100;

/// An unfinished store with a file of this size is an import, not a new and empty store.
const IMPORTED_BYTES: u64 = 200_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    KillOne,
    KillAll,
    /// The node stays away until the others have purged what it needs.
    Outage,
    LoseStores,
    LoseDisk,
}

struct Run<'a> {
    cluster: Cluster,
    accounts: &'a [Account],
    random: Rng,
    kills_in_imports: u32,
}

impl Run<'_> {
    fn inflict(&mut self, fault: Fault) {
        let id = 1 + self.random.below(3);
        match fault {
            Fault::KillAll => self.cluster.kill_all(),
            _ => self.cluster.node(id).kill(),
        }
        let data = self.cluster.node(id).data.clone();
        match fault {
            Fault::KillOne | Fault::KillAll => {}
            Fault::Outage => self.wait_for_entries(20),
            Fault::LoseStores => fs::remove_dir_all(data.join("stores")).unwrap(),
            Fault::LoseDisk => {
                fs::remove_dir_all(data).unwrap();
                let flags = &mut self.cluster.node(id).flags;
                flags.retain(|flag| flag != "--replace");
                flags.push("--replace".to_owned());
            }
        }
        self.cluster.start_all();
        match fault {
            // The next kill may hit a node that is still starting.
            Fault::KillOne => sleep(Duration::from_millis(self.random.below(1500))),
            Fault::KillAll => self.wait_for_entries(3),
            Fault::Outage | Fault::LoseStores | Fault::LoseDisk => self.kill_in_import(id),
        }
        for node in &mut self.cluster.nodes {
            assert_eq!(node.process().ended(), None, "node {} has ended by itself", node.id);
        }
    }

    /// Kills the node if an import shows. Returns when the node has caught up, so that no second loss comes before the first has healed.
    fn kill_in_import(&mut self, id: u64) {
        let node = self.cluster.node(id);
        let (http, accounts) = (node.http.clone(), self.accounts);
        thread::scope(|scope| {
            let waiting = scope.spawn(|| wait_until_caught_up(&http, accounts));
            while !waiting.is_finished() {
                if is_importing(node) {
                    node.kill();
                    self.kills_in_imports += u32::from(is_importing(node));
                    return node.start();
                }
                sleep(Duration::from_millis(2));
            }
        });
    }

    fn wait_for_entries(&self, count: u32) {
        let goals: Vec<_> = self.accounts.iter().map(|account| account.acknowledged() + count).collect();
        for (account, goal) in self.accounts.iter().zip(goals) {
            until("the clients make progress", || (account.acknowledged() >= goal).then_some(()));
        }
    }
}

fn is_importing(node: &Node) -> bool {
    let unfinished = store_folders(node)
        .into_iter()
        .filter(|folder| folder.extension().is_some_and(|end| end == "partial"));
    unfinished.flat_map(list).any(|file| file.metadata().is_ok_and(|file| file.len() > IMPORTED_BYTES))
}

fn wait_until_caught_up(http: &Http, accounts: &[Account]) {
    for account in accounts {
        let goal = account.acknowledged();
        until("a node catches up", || account.count(http, "stale").filter(|count| *count >= goal));
    }
    until("a node is ready", || http.get("/ready").ok().filter(|reply| reply.status == 200));
}

/// Writes for as long as `running` lives, and sometimes reads its own writes from any node.
fn write(account: &Account, nodes: &[Http], mut random: Rng, running: &Weak<()>) {
    let mut node = &nodes[0];
    while running.strong_count() > 0 {
        if account.try_add(node, ENTRY_BYTES).is_none() {
            node = &nodes[random.below(3) as usize];
        } else if random.below(100) == 0
            && let Some(count) = account.count(&nodes[random.below(3) as usize], "linearizable")
        {
            assert_eq!(count, account.acknowledged(), "a read of {} is wrong", account.name);
        }
        sleep(PAUSE);
    }
}

fn check_replicas(nodes: &[Http], groups: u32) {
    let replicas = until("all stores have the same log indexes", || {
        let stores = |http: &Http| http.get("/stores").ok()?.body.as_array().cloned();
        let replicas: Vec<Vec<Value>> = nodes.iter().map(stores).collect::<Option<_>>()?;
        let is_level = |stores: &Vec<Value>| {
            stores.len() == groups as usize + 1
                && stores.iter().zip(&replicas[0]).all(|(own, first)| own["index"] == first["index"])
        };
        replicas.iter().all(is_level).then_some(replicas)
    });
    assert!(replicas.iter().all(|stores| *stores == replicas[0]), "the replicas differ: {replicas:?}");
}

fn check_feed(sink: &Path, accounts: &[Account]) {
    for account in accounts {
        let numbers = until("the feed has delivered the last entry", || {
            let (_, events): (String, Vec<(String, u32)>) =
                serde_json::from_slice(&fs::read(sink.join("events.json")).ok()?).unwrap();
            let own = events.into_iter().filter(|(name, _)| *name == account.name).map(|(_, number)| number);
            Some(own.collect::<Vec<_>>()).filter(|numbers| numbers.contains(&account.acknowledged()))
        });
        assert_eq!(numbers, Vec::from_iter(1..=account.acknowledged()), "the events of {}", account.name);
    }
}

fn survives_kills(store: &str) {
    use Fault::{KillAll, KillOne, LoseDisk, LoseStores, Outage};
    let length = Duration::from_secs(setting("LOVEBIRD_STORE_SECONDS").unwrap_or(0));
    let (seed, groups) =
        (setting("LOVEBIRD_SEED").unwrap_or(1), setting("LOVEBIRD_STORE_GROUPS").unwrap_or(2) as u32);
    let mut cluster = ledger::cluster(3, store);
    let sink = cluster.directory().join("sink");
    for node in cluster.nodes.iter_mut().filter(|_| groups > 0) {
        node.flags.extend([format!("--groups={groups}"), format!("--sink={}", sink.display())]);
    }
    cluster.start_all();
    let nodes: Vec<Http> = cluster.nodes.iter().map(|node| node.http.clone()).collect();
    let two_in = |group| {
        let names = (0..).map(|number| format!("account-{number}"));
        names.filter(move |name| lovebird::shards::group_of(name.as_bytes(), groups.max(1)) == group).take(2)
    };
    let accounts: Vec<_> = (0..groups.max(1)).flat_map(two_in).map(Account::new).collect();
    // Large entries make an import long enough to be hit.
    for account in &accounts {
        (0..6).for_each(|_| account.add(&nodes[0], 60_000));
    }

    let mut run = Run { cluster, accounts: &accounts, random: Rng(seed), kills_in_imports: 0 };
    let (mut counts, started_at) = (BTreeMap::<_, u32>::new(), Instant::now());
    thread::scope(|scope| {
        let running = Arc::new(());
        for account in &accounts {
            let (nodes, random, running) = (&nodes, Rng(run.random.next_u64()), Arc::downgrade(&running));
            scope.spawn(move || write(account, nodes, random, &running));
        }
        let (mut random, mix) =
            (Rng(!seed), [KillOne, KillOne, KillOne, KillAll, KillAll, Outage, LoseStores, LoseDisk]);
        let further = std::iter::from_fn(|| random.choose(&mix).filter(|_| started_at.elapsed() < length));
        for fault in [Outage, LoseDisk, KillOne, LoseStores, KillAll].into_iter().chain(further) {
            println!("{store}: {fault:?} after {:.1?}", started_at.elapsed());
            run.inflict(fault);
            *counts.entry(fault).or_default() += 1;
        }
    });

    fs::create_dir(&sink).unwrap();
    for account in &accounts {
        // Settles the command whose outcome may be unknown.
        account.add(&nodes[0], ENTRY_BYTES);
        assert_eq!(
            until("a node answers", || account.count(&nodes[1], "linearizable")),
            account.acknowledged()
        );
    }
    check_replicas(&nodes, groups);
    if groups > 0 {
        check_feed(&sink, &accounts[..2]);
    }
    // A node repairs itself, so only its output shows that a kill has broken its store.
    for node in &run.cluster.nodes {
        let output = node.output();
        for sign in ["panicked", "the store is damaged", "cannot be used", "diverged"] {
            assert_eq!(output.lines().find(|line| line.contains(sign)), None, "node {}", node.id);
        }
    }
    let entries: u32 = accounts.iter().map(Account::acknowledged).sum();
    println!("{store}: {entries} entries, {counts:?}, {} kills in imports", run.kills_in_imports);
}

#[test]
#[ignore = "slow"]
fn redb_survives_kills_under_load() {
    survives_kills("redb");
}

#[test]
#[ignore = "slow"]
fn sqlite_survives_kills_under_load() {
    survives_kills("sqlite");
}
