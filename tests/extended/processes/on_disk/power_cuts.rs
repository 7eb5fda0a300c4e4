//! Real processes lose their power under load. Of what a store has not synced, each file keeps nothing, everything, or
//! random sectors or pages. No node may lose a command, apply one twice, or find damage.
//!
//! The cuts go on for `LOVEBIRD_STORE_SECONDS`, and `LOVEBIRD_SEED` chooses them.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, sleep};
use std::time::{Duration, Instant, UNIX_EPOCH};

use lovebird_tests::harness::soak::{Rng, setting};
use lovebird_tests::harness::{Node, shim, until};

use super::ledger::{self, Account, list, store_folders};

/// The place of a file's content at its last sync. See `durable.c`.
fn durable_copy(folder: &Path, file: &Path) -> PathBuf {
    let status = file.metadata().unwrap();
    let birth = status.created().unwrap().duration_since(UNIX_EPOCH).unwrap();
    folder.join(format!("{}-{}", status.ino(), birth.as_nanos()))
}

/// Returns the number of bytes that differ from what the node had written.
fn lose_unsynced_writes(node: &Node, durable: &Path, random: &mut Rng) -> usize {
    let mut undone = 0;
    for file in store_folders(node).iter().flat_map(list) {
        let copy = durable_copy(durable, &file);
        let written = fs::read(&file).unwrap();
        let mut left = fs::read(&copy).unwrap_or_default();
        match random.choose(&[0, 512, 4096, usize::MAX]).unwrap() {
            0 => {}
            usize::MAX => left.clone_from(&written),
            unit => {
                left.resize(left.len().max(written.len()), 0);
                for (number, piece) in written.chunks(unit).enumerate().filter(|_| random.below(2) == 0) {
                    left[number * unit..][..piece.len()].copy_from_slice(piece);
                }
            }
        }
        undone += written.len().abs_diff(left.len())
            + written.iter().zip(&left).filter(|(new, old)| new != old).count();
        fs::write(&file, &left).unwrap();
        fs::write(copy, &left).unwrap();
    }
    undone
}

fn survives_power_cuts(store: &str, size: u64) {
    let length = Duration::from_secs(setting("LOVEBIRD_STORE_SECONDS").unwrap_or(0));
    let mut random = Rng(setting("LOVEBIRD_SEED").unwrap_or(1));
    let mut cluster = ledger::cluster(size, store);
    let durable = cluster.directory().join("durable");
    fs::create_dir(&durable).unwrap();
    let preload = shim::compile("extended/processes/on_disk/durable.c", cluster.directory());
    for node in &mut cluster.nodes {
        node.launcher = vec!["env".into(), preload.clone(), format!("DURABLE={}", durable.display())];
    }
    cluster.start_all();

    let accounts = ["first", "second"].map(Account::new);
    let http = cluster.http(1).clone();
    let (mut cuts, mut undone) = (0, 0);
    thread::scope(|scope| {
        let running = Arc::new(());
        for account in &accounts {
            let (http, running) = (&http, Arc::downgrade(&running));
            scope.spawn(move || {
                while running.strong_count() > 0 {
                    account.try_add(http, 20_000);
                    sleep(Duration::from_millis(20));
                }
            });
        }
        let began = Instant::now();
        while cuts < 3 || undone == 0 || began.elapsed() < length {
            let goal = accounts[0].acknowledged() + 1 + random.below(40) as u32;
            until("the clients make progress", || (accounts[0].acknowledged() >= goal).then_some(()));
            cluster.kill_all();
            undone += cluster
                .nodes
                .iter()
                .map(|node| lose_unsynced_writes(node, &durable, &mut random))
                .sum::<usize>();
            cuts += 1;
            cluster.start_all();
        }
    });

    for account in &accounts {
        // Settles the command whose outcome may be unknown.
        account.add(&http, 100);
        for node in &cluster.nodes {
            assert_eq!(
                until("a node answers", || account.count(&node.http, "linearizable")),
                account.acknowledged()
            );
        }
    }
    for node in &cluster.nodes {
        for sign in ["panicked", "is damaged", "cannot be used", "diverged"] {
            assert_eq!(node.output().lines().find(|line| line.contains(sign)), None, "node {}", node.id);
        }
    }
    println!("{store}, {size} nodes: {cuts} cuts have undone {undone} bytes");
}

#[test]
#[ignore = "slow"]
fn sqlite_survives_power_cuts() {
    [1, 3].into_iter().for_each(|size| survives_power_cuts("sqlite", size));
}

#[test]
#[ignore = "slow"]
fn redb_survives_power_cuts() {
    [1, 3].into_iter().for_each(|size| survives_power_cuts("redb", size));
}
