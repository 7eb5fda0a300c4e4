//! A restored cluster applies the entries of its backup exactly as the old one did.

use std::time::Duration;

use lovebird::OnceKey;
use lovebird_backup::{Until, find};
use lovebird_core::ports::runtime::unix_time;
use lovebird_tests::in_memory::until;

use super::site::*;
use crate::on_disk::till::{Command, sales, sell};
use lovebird_tests::services::fragile::assert_skipped;

#[tokio::test]
async fn random_numbers_keys_timers_skips_and_migrations_are_as_they_were() {
    let archive = Archive::new();
    let old = Site::new(Program { skips: true, ..MANY }).await;
    archive.catch_up(&old).await;
    let old = old.restart(Program { skips: true, version: 2, ..MANY }).await;
    until("the migration", || (old.node.status().versions.service == 2).then_some(())).await;
    sell(&old.till(), 0..3).await;
    assert_skipped(&old.till().propose(Command::Fail).await.unwrap_err());
    old.till().propose(Command::SellInAMinute(3)).await.unwrap();
    let key = OnceKey::plain("first roll");
    let first = old.dice().await.propose_once(&key, ()).await.unwrap().reply;
    let store = old.store().await;
    let time = archive.catch_up(&old).await;
    let second = old.roll().await;
    archive.catch_up(&old).await;
    old.stop().await;
    assert_eq!(archive.bases(), 1, "all of this must be in the entries");

    let new = archive.restore(Program { version: 2, ..MANY }, 2, Until::Time(time)).await;
    assert_eq!(new.store().await, store);
    assert_eq!(new.dice().await.propose_once(&key, ()).await.unwrap().reply, first);
    assert_eq!(new.numbers().await, [first]);
    assert_ne!(new.roll().await, second, "the new cluster has a seed of its own");
    new.node.advance_log_time(unix_time() + Duration::from_secs(120).as_nanos() as u64);
    sell(&new.till(), 4..5).await;
    assert_eq!(sales(&new.till()).await, [0, 1, 2, 3, 4]);
    new.stop().await;
}

/// A registered subscriber makes each backup begin with the first entry. So the last log has records of three clusters.
#[tokio::test]
async fn a_node_that_joins_after_two_restores_replays_each_record_with_its_own_seed() {
    let mut site = Site::new(MANY).await;
    let mut numbers = Vec::new();
    for round in 0..2 {
        sell(&site.till(), round..round + 1).await;
        numbers.push(site.roll().await);
        site.news().await.propose(round).await.unwrap();
        site.till().outputs::<u64>(1).register("reader").await.unwrap();
        site.dice().await.outputs::<u64>(1).register("reader").await.unwrap();
        let backup = temporary();
        let files = site.back_up(backup.path()).await;
        site.stop().await;
        site = Site::import(MANY, round + 2, &files).await;
    }
    numbers.push(site.roll().await);
    let joined = site.add(9).await;
    assert_eq!(joined.store().await, site.store().await);
    assert_eq!(joined.numbers().await, numbers);
    assert_eq!(joined.headlines().await, [0, 1]);
    let mut outputs = joined.dice().await.outputs::<u64>(1);
    for number in numbers {
        assert_eq!(outputs.next().await.unwrap().reply, Some(number));
    }
    assert_eq!(joined.till().outputs::<u64>(1).next().await.unwrap().events, [0]);
    joined.stop().await;
    site.stop().await;
}

#[tokio::test]
async fn a_lone_group_is_restored_to_each_index_of_a_batch_also_before_a_new_base() {
    let mut archive = Archive::new();
    let site = Site::new(LONE).await;
    sell(&site.till(), 0..2).await;
    archive.catch_up(&site).await;
    site.till().propose_all(&Vec::from_iter((2..5).map(Command::Sell))).await.unwrap();
    archive.settings.base_every = Duration::ZERO;
    let renewing = async {
        until("a new base", || (archive.bases() > 1).then_some(())).await;
        archive.point().await;
    };
    archive.follow(&site, renewing).await;
    site.stop().await;
    // Now the first point with the batch has a state from after it.
    let points = objects(&archive.timeline().join("points"));
    points[1..points.len() - 1].iter().for_each(|point| std::fs::remove_file(point).unwrap());

    let missing = if points.len() == 3 { "the restore point 2" } else { "the restore points 2 to" };
    let problems = archive.problems().await;
    assert!(problems[1].as_ref().unwrap().contains(missing), "{problems:?}");

    for index in 2..=5 {
        let restored = archive.restore(LONE, 2, Until::Index(index)).await;
        assert_eq!(sales(&restored.till()).await, Vec::from_iter(0..index));
        assert_eq!(restored.till().propose(Command::Sell(9)).await.unwrap().index, index + 1);
        restored.stop().await;
    }
    for (index, reason) in [(1, "begins with log index 2"), (6, "ends with log index 5")] {
        let error = find(archive.place(), Until::Index(index)).await.err().unwrap().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn an_archive_adds_the_history_that_a_new_reader_needs() {
    let archive = Archive::new();
    let site = Site::new(MANY).await;
    let mut numbers = vec![site.roll().await];
    site.operator().for_group(DICE).take_snapshot().await.unwrap();
    for _ in 0..3 {
        numbers.push(site.roll().await);
        archive.catch_up(&site).await;
    }
    site.dice().await.outputs::<u64>(2).register("reader").await.unwrap();
    numbers.push(site.roll().await);
    archive.catch_up(&site).await;
    site.stop().await;

    let restored = archive.restore(MANY, 2, Until::Last).await;
    let mut outputs = restored.dice().await.outputs::<u64>(2);
    for number in &numbers[1..] {
        assert_eq!(outputs.next().await.unwrap().reply, Some(*number));
    }
    restored.stop().await;
}
