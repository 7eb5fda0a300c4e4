//! The store of a named group is damaged under a running process, and the scrub makes the replica replace it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use lovebird_tests::harness::until;

use super::ledger::{self, Account, list, store_folders};

const NAME: &str = "a-name-that-shows-in-the-pages";

fn heals_without_a_restart(store: &str) {
    let mut cluster = ledger::cluster(3, store);
    cluster.nodes.iter_mut().for_each(|node| node.flags.push("--groups=1".to_owned()));
    cluster.start_all();
    let account = Account::new(NAME);
    let node = cluster.node(1);
    account.add(&node.http, 100);

    let (file, offsets) = until("the entry is in a file", || {
        store_folders(node).iter().flat_map(list).find_map(|file| {
            let bytes = fs::read(&file).ok()?;
            let offsets =
                Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at..].starts_with(NAME.as_bytes())));
            (!offsets.is_empty()).then_some((file, offsets))
        })
    });
    let pages = File::options().write(true).open(&file).unwrap();
    offsets.into_iter().for_each(|offset| pages.write_all_at(b"A", offset as u64).unwrap());

    node.wait_for_line("copied the store at log index");
    assert!(!file.exists());
    account.add(&node.http, 100);
    until("the replica has both entries", || account.count(&node.http, "stale").filter(|count| *count == 2));
    assert!(!node.output().contains("is stopping"), "{}", node.output());
}

#[test]
#[ignore = "slow"]
fn a_named_group_on_redb_heals_without_a_restart() {
    heals_without_a_restart("redb");
}

#[test]
#[ignore = "slow"]
fn a_named_group_on_sqlite_heals_without_a_restart() {
    heals_without_a_restart("sqlite");
}
