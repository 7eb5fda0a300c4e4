//! What cannot work is refused while the old cluster serves. So is a start that would misread the data.

use lovebird::NodeBuilder;
use lovebird::feeds::{FeedOperator, events};
use lovebird::operations::Change;
use lovebird::services::NoService;
use lovebird::topics::Retention;
use wallet::{Payment, WALLETS, in_memory};

use super::site::*;

type Memory = in_memory::Wallet;

async fn assert_refused(site: &Site<NoService>, program: NodeBuilder<NoService>, text: &str) {
    let error = site.try_reshape(program).await.unwrap_err();
    assert!(
        error.to_string().contains(text) && error.to_string().ends_with("Nothing was changed."),
        "{error}"
    );
    assert_eq!(site.operator().drain_status().await.unwrap().0.order.turn, 0, "the cluster was stopped");
    done(&site.groups::<Memory>(WALLETS).await, deposit("ada", 1)).await;
}

#[tokio::test]
async fn a_reshape_that_cannot_work_stops_nothing() {
    let with_news =
        |program: NodeBuilder<NoService>, count| program.topic::<u64>("news", count, Retention::forever());
    let site = Site::new(with_news(wallets(Memory::default, 2), 1), 2).await;
    done(&site.groups::<Memory>(WALLETS).await, deposit("ada", 1)).await;
    site.groups::<NoService>("news").await;

    let late = events::<Memory, Payment>(WALLETS).exactly_once("late", sent());
    let view = events::<Memory, Payment>(WALLETS).view("cache", sent()).feed();
    let cases = [
        (with_news(wallets(Memory::default, 2), 1), "has the shape of this program already"),
        (with_news(wallets(on_disk, 3), 1), "2 groups cannot become 3"),
        (with_news(wallets(on_disk, 1), 1), "2 groups cannot become 1"),
        (with_news(wallets(Memory::default, 4), 1), "retain_keys"),
        (with_news(wallets(on_disk, 4), 2), "news: its records are data"),
        (wallets(on_disk, 4), "the program does not define news"),
        (with_news(wallets(on_disk, 4), 1).feed(late), "the feed late is new"),
        (with_news(wallets(on_disk, 4), 1).feed(view), "the view cache could not rebuild"),
    ];
    for (program, text) in cases {
        assert_refused(&site, program, text).await;
    }

    let pinned =
        site.operator().for_group(site.groups::<Memory>(WALLETS).await.directory().names[WALLETS].first + 1);
    pinned.change(Change::Hold { version: 1 }, None, drop).await.unwrap();
    assert_refused(&site, with_news(wallets(on_disk, 4), 1), "group wallets/1 has a version pin").await;
    pinned.change(Change::Release, None, drop).await.unwrap();

    FeedOperator::new(&site.operator()).pause("credits").await.unwrap();
    assert_refused(&site, with_news(wallets(on_disk, 4), 1), "the feed credits is paused").await;
    site.stop().await;
}

#[tokio::test]
async fn a_reshape_warns_of_a_feed_that_the_new_program_lacks() {
    let report = events::<Memory, Payment>(WALLETS).exactly_once("report", sent());
    let site = Site::new(wallets(Memory::default, 1).feed(report), 3).await;
    let warnings = site.try_reshape(wallets(on_disk, 2)).await.unwrap().warnings;
    assert!(matches!(&warnings[..], [warning] if warning.contains("the feed report")), "{warnings:?}");
    site.stop().await;
}

#[tokio::test]
async fn an_unfit_data_directory_is_refused_before_the_stop() {
    let site = Site::new(wallets(Memory::default, 1), 2).await;
    done(&site.groups::<Memory>(WALLETS).await, deposit("ada", 1)).await;
    // Not even root can write into `/proc`.
    let cases = [
        ("data", "choose an empty one"),
        ("data/four", "is a data directory"),
        ("lovebird-reshape/1", "is temporary"),
        ("/proc/new", "cannot write into"),
    ];
    for (path, text) in cases {
        let reshape =
            wallets(on_disk, 2).data_dir(site.folder.path().join(path)).reshape().scratch(site.folder.path());
        let error = reshape.run([&site.address]).await.unwrap_err();
        assert!(error.to_string().contains(text) && !error.leaves_cluster_stopped(), "{error}");
    }
    done(&site.groups::<Memory>(WALLETS).await, deposit("ada", 1)).await;
    site.stop().await;
}

#[tokio::test]
async fn a_state_does_not_move_back_into_memory() {
    let site = Site::new(wallets(on_disk, 1), 2).await;
    let error = site.try_reshape(wallets(Memory::default, 1)).await.unwrap_err().to_string();
    assert!(error.contains("memory") && error.ends_with("Nothing was changed."), "{error}");
    site.stop().await;
}

#[tokio::test]
async fn a_switch_between_memory_and_a_store_works_before_the_first_snapshot() {
    let site = Site::new(NodeBuilder::new(Memory::default), 0).await;
    site.node.client().propose(deposit("ada", 1)).await.unwrap();

    let site = site.stop().await.run(NodeBuilder::new(on_disk)).start().await;
    let answer = site.node.client().query("ada".into(), lovebird::Read::Linearizable).await.unwrap().answer;
    assert_eq!(answer.unwrap().cents, 1);
    let stopped = site.stop().await;

    let site = stopped.run(NodeBuilder::new(Memory::default)).start().await;
    let answer = site.node.client().query("ada".into(), lovebird::Read::Linearizable).await.unwrap().answer;
    assert_eq!(answer.unwrap().cents, 1);
    site.stop().await;
}

#[tokio::test]
async fn a_start_with_another_number_of_groups_names_the_reshape() {
    let site = Site::new(wallets(on_disk, 2), 2).await;
    let refusal = site.stop().await.run(wallets(on_disk, 4)).refusal().await;
    assert!(refusal.contains("reshape"), "{refusal}");
}
