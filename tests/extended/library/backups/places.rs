//! An archive's place loses requests and answers, stalls, and fails. These tests run in virtual time.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::topics::{Retention, Topic};
use lovebird_backup::{Event, Until, find};
use lovebird_tests::in_memory::{Cluster, LONG, List, quick};
use tokio::time::sleep;

use super::remote::{EVERY, Fate, Remote};

async fn write_point(archive: &Remote, cluster: &Cluster<List>) {
    let index = cluster.client().propose(0).await.unwrap().index;
    archive.point().await;
    assert_eq!(find(archive.place(), Until::Last).await.unwrap().groups()[0].1, index);
}

fn troubles(archive: &Remote) -> usize {
    archive.count(|event| matches!(event, Event::Failed(_) | Event::Warning(_)))
}

/// The first request with one of these verbs meets this fate, for each object.
async fn assert_harmless(verbs: &'static [&str], fate: fn() -> Fate) {
    let cluster = Cluster::start(1, List::default).await;
    cluster.client().propose(0).await.unwrap();
    let archive = Remote::new();
    let mut seen = BTreeSet::new();
    archive.set_faults(move |verb, name| {
        if verbs.contains(&verb) && seen.insert(format!("{verb} {name}")) { fate() } else { Fate::Served }
    });
    for _ in 0..2 {
        archive.follow(&cluster, write_point(&archive, &cluster)).await;
    }
    assert_eq!(troubles(&archive), 0);
    assert_eq!(archive.bases(), 1);
    archive.check().await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_meets_its_own_object_has_succeeded() {
    assert_harmless(&["create"], || Fate::Unconfirmed(ErrorKind::AlreadyExists)).await;
}

#[tokio::test(start_paused = true)]
async fn a_reset_a_timeout_or_a_conflict_without_an_object_costs_only_its_request() {
    let all = &["create", "read", "list"];
    assert_harmless(all, || Fate::Refused(ErrorKind::ConnectionReset)).await;
    assert_harmless(all, || Fate::Unconfirmed(ErrorKind::TimedOut)).await;
    assert_harmless(&["create"], || Fate::Refused(ErrorKind::AlreadyExists)).await;
}

#[tokio::test(start_paused = true)]
async fn the_next_point_after_a_failure_waits_for_no_listing() {
    for fate in [Fate::Refused, Fate::Unconfirmed] {
        let cluster = Cluster::start(1, List::default).await;
        let archive = Remote::new();
        let story = async {
            write_point(&archive, &cluster).await;
            let before = troubles(&archive);
            let mut failure = Some(fate(ErrorKind::Other));
            archive.set_faults(move |verb, name| match verb {
                "list" => Fate::Delayed(LONG * 10),
                "create" if name.contains("/points/") => failure.take().unwrap_or(Fate::Served),
                _ => Fate::Served,
            });
            write_point(&archive, &cluster).await;
            write_point(&archive, &cluster).await;
            assert_eq!(troubles(&archive), before + 1);
        };
        archive.follow(&cluster, story).await;
        archive.check().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_point_after_a_start_waits_for_no_listing_of_old_objects() {
    const OLD_POINTS: u32 = 24;
    let cluster = Cluster::new(1, |_| List::default()).with_topic::<u64>("news", 1, Retention::forever());
    let cluster = cluster.started().await;
    let news = cluster.groups::<Topic<u64>>("news").await.group(0).with_timeout(LONG);
    let mut archive = Remote::new();
    archive.settings.base_every = EVERY * OLD_POINTS;
    let ageing = async {
        while archive.bases() < 2 {
            cluster.client().propose(0).await.unwrap();
            news.propose(0).await.unwrap();
            sleep(EVERY).await;
        }
        archive.point().await;
    };
    archive.follow(&cluster, ageing).await;

    let listed = archive.listed();
    listed.store(0, Ordering::SeqCst);
    let (sender, before_points) = mpsc::channel();
    archive.set_faults(move |verb, name| {
        if verb == "create" && name.contains("/points/") {
            sender.send(listed.load(Ordering::SeqCst)).unwrap();
        }
        Fate::Served
    });
    cluster.client().propose(0).await.unwrap();
    archive.catch_up(&cluster).await;
    let names = before_points.try_recv().unwrap();
    assert!(names < OLD_POINTS as usize, "{names} names were listed");
    assert_eq!(archive.bases(), 2);
    archive.check().await;
}

/// The next point reaches the place only after this many intervals.
fn delay_next_point(archive: &Remote, intervals: u32) {
    let mut delay = Some(Fate::Delayed(EVERY * intervals));
    archive.set_faults(move |verb, name| {
        delay.take_if(|_| verb == "create" && name.contains("/points/")).unwrap_or(Fate::Served)
    });
}

#[tokio::test(start_paused = true)]
async fn a_stalled_writer_does_not_bring_an_expired_number_back() {
    let cluster = Cluster::start(1, List::default).await;
    let mut archive = Remote::new();
    archive.settings.keep = Some(EVERY * 4);
    let overtaking = async {
        for _ in 0..8 {
            write_point(&archive, &cluster).await;
        }
    };
    let story = async {
        write_point(&archive, &cluster).await;
        delay_next_point(&archive, 40);
        cluster.client().propose(0).await.unwrap();
        sleep(EVERY * 2).await;
        archive.follow(&cluster, overtaking).await;
        let overtaken = archive.check().await.last;
        archive.events.take();
        write_point(&archive, &cluster).await;
        let is_old = |event: &Event| matches!(event, Event::Point { number, .. } if *number <= overtaken);
        assert!(!archive.events.borrow().iter().any(is_old));
    };
    archive.follow(&cluster, story).await;
    archive.check().await;
}

#[tokio::test(start_paused = true)]
async fn a_place_that_is_emptied_in_the_middle_of_a_point_gets_a_new_base() {
    let cluster = Cluster::start(1, List::default).await;
    let archive = Remote::new();
    let story = async {
        write_point(&archive, &cluster).await;
        delay_next_point(&archive, 4);
        cluster.client().propose(0).await.unwrap();
        sleep(EVERY * 2).await;
        let place = archive.place();
        let timeline = place.list("").await.unwrap().remove(0);
        for folder in place.list(&timeline).await.unwrap() {
            for name in place.list(&format!("{timeline}/{folder}")).await.unwrap() {
                place.delete(&format!("{timeline}/{folder}/{name}")).await.unwrap();
            }
        }
        write_point(&archive, &cluster).await;
    };
    archive.follow(&cluster, story).await;
    archive.check().await;
}

#[tokio::test(start_paused = true)]
async fn an_archive_whose_place_fails_lets_the_log_go_and_later_takes_a_new_base() {
    let cluster = Cluster::start_with(1, Config { keep_records: 0, ..quick() }, |_| List::default()).await;
    let archive = Remote::new();
    let is_log_held = async || {
        let index = cluster.client().propose(0).await.unwrap().index;
        cluster.operator().take_snapshot().await.unwrap();
        sleep(Duration::from_secs(3)).await;
        cluster.node(1).status().first <= index
    };
    let story = async {
        write_point(&archive, &cluster).await;
        archive.set_faults(|_, _| Fate::Refused(ErrorKind::StorageFull));
        assert!(is_log_held().await, "a hiccup must not cost a base");
        sleep(Duration::from_secs(40)).await;
        assert!(!is_log_held().await);
        archive.set_faults(|_, _| Fate::Served);
        write_point(&archive, &cluster).await;
    };
    archive.follow(&cluster, story).await;
    assert_eq!(archive.bases(), 2);
    archive.check().await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_base_after_a_failure_keeps_its_hold() {
    let cluster = Cluster::start_with(1, Config { keep_records: 0, ..quick() }, |_| List::default()).await;
    let archive = Remote::new();
    // The first upload fails, and each later one takes longer than a failing archive holds the log.
    let mut first = Some(Fate::Refused(ErrorKind::StorageFull));
    archive.set_faults(move |verb, name| match verb == "create" && name.contains("/snapshots/") {
        true => first.take().unwrap_or(Fate::Delayed(Duration::from_secs(55))),
        false => Fate::Served,
    });
    let purging = async {
        while archive.count(|event| matches!(event, Event::Point { .. })) == 0 {
            cluster.client().propose(0).await.unwrap();
            cluster.operator().take_snapshot().await.unwrap();
            sleep(Duration::from_secs(2)).await;
        }
    };
    archive.follow(&cluster, purging).await;
    assert_eq!(archive.bases(), 1);
}
