//! A rehearsal gives a service the same calls as a node did. The tool's tests check its reports.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::history::Debugger;
use lovebird::topics::Topic;
use lovebird_backup::{Event, Until, find};
use lovebird_tests::in_memory::until;

use super::site::*;
use crate::on_disk::till::{Command, Service, Till, sell, service};

const PASSED: u8 = 0;
const FAILED: u8 = 1;
const INCOMPLETE: u8 = 3;

fn deployed() -> Till {
    Till { draws_in_migrations: true, ..Till::default() }
}

fn rehearse(till: Till, newest: u32, source: &Path, digests: Option<(&str, &Path)>) -> u8 {
    let debugger = Debugger::new(move || Service { newest, ..service(&till) })
        .groups("dice", |_| Dice::default())
        .groups("news", |_| Topic::<u64>::default());
    let digests = digests.map(|(flag, file)| format!("--{flag}={}", file.display()));
    debugger.run(["rehearse".to_owned(), source.display().to_string()].into_iter().chain(digests))
}

async fn two_bases(archive: &Archive) {
    for _ in 0..2 {
        archive.next_event("a base", |event| matches!(event, Event::Base { .. }).then_some(())).await;
    }
    archive.point().await;
}

/// The archive has the whole log, so its later bases show whether each random number and each migration was the same.
#[tokio::test]
async fn a_whole_log_with_a_skip_a_rollback_and_an_upgrade_leads_to_the_state_of_the_cluster() {
    let program = Program { skips: true, ..MANY };
    let site = Site::new(program).await;
    let mut archive = Archive::new();
    archive.catch_up(&site).await;
    sell(&site.till(), 0..3).await;
    site.till().propose(Command::Ruin).await.unwrap();
    site.till().propose(Command::Fail).await.unwrap_err();
    site.roll().await;
    site.news().await.propose(7).await.unwrap();
    archive.catch_up(&site).await;
    archive.settings.base_every = Duration::from_millis(300);
    let site = site.restart(Program { version: 2, ..program }).await;
    until("the migration", || (site.node.status().versions.service == 2).then_some(())).await;
    sell(&site.till(), 3..5).await;
    site.roll().await;
    archive.follow(&site, two_bases(&archive)).await;
    site.stop().await;

    let (source, folder) = (archive.root.path(), temporary());
    let digests = folder.path().join("digests");
    let counting = deployed();
    assert_eq!(rehearse(counting.clone(), 2, source, None), INCOMPLETE);
    assert!(counting.calls.load(Ordering::SeqCst) >= 6, "five sales and the ruin are replayed");
    assert_eq!(rehearse(deployed(), 2, source, Some(("write-digests", &digests))), PASSED);
    let compare = |till, newest| rehearse(till, newest, source, Some(("digests", &digests)));
    assert_eq!(compare(deployed(), 2), PASSED);
    assert_eq!(compare(deployed(), 3), PASSED);
    assert_eq!(compare(deployed(), 1), FAILED, "this build lacks the version in force");
    let miscounting = Till { error: Arc::new(AtomicU64::new(1)), ..deployed() };
    assert_eq!(compare(miscounting.clone(), 2), FAILED);
    assert_eq!(rehearse(miscounting, 2, source, None), FAILED, "a later base differs");
    assert_eq!(rehearse(Till::default(), 2, source, None), FAILED, "the migration to version 2 differs");
}

#[tokio::test]
async fn a_migration_that_fails_on_the_real_data_fails_the_rehearsal() {
    let site = Site::new(LONE).await;
    let (sound, unsound) = (temporary(), temporary());
    site.till().propose(Command::SellInAMinute(5)).await.unwrap();
    site.back_up(sound.path()).await;
    site.till().propose(Command::SellInAMinute(0)).await.unwrap();
    site.back_up(unsound.path()).await;
    site.stop().await;

    assert_eq!(rehearse(deployed(), 2, sound.path(), None), INCOMPLETE);
    assert_eq!(rehearse(deployed(), 1, unsound.path(), None), INCOMPLETE);
    assert_eq!(rehearse(deployed(), 2, unsound.path(), None), FAILED);
}

/// The nodes purge their logs while nobody follows them.
#[tokio::test]
async fn an_archive_with_a_gap_is_rehearsed_on_both_sides_of_it() {
    let site = Site::new(Program { purges: true, ..LONE }).await;
    let archive = Archive::new();
    archive
        .follow(&site, async {
            archive.point().await;
            sell(&site.till(), 0..3).await;
            archive.point().await;
        })
        .await;
    let site = site.restart(Program { purges: true, ..LONE }).await;
    sell(&site.till(), 3..6).await;
    site.operator().take_snapshot().await.unwrap();
    until("the log is purged", || (site.node.status().first > 6).then_some(())).await;
    archive
        .follow(&site, async {
            archive.point().await;
            sell(&site.till(), 6..8).await;
            archive.point().await;
        })
        .await;
    site.stop().await;

    let (till, folder) = (deployed(), temporary());
    let digests = folder.path().join("digests");
    assert_eq!(rehearse(till.clone(), 1, archive.root.path(), Some(("write-digests", &digests))), PASSED);
    assert_eq!(till.calls.load(Ordering::SeqCst), 3 + 2);
    assert_eq!(rehearse(till, 1, archive.root.path(), Some(("digests", &digests))), PASSED);
}

#[tokio::test]
async fn points_that_expire_during_a_rehearsal_are_an_error_and_not_its_end() {
    let site = Site::new(LONE).await;
    let mut archive = Archive::new();
    archive.settings.base_every = Duration::from_millis(300);
    archive.catch_up(&site).await;
    sell(&site.till(), 0..1).await;
    archive.follow(&site, two_bases(&archive)).await;
    site.stop().await;

    let scratch = temporary();
    let mut stretches = find(archive.place(), Until::Last).await.unwrap().stretches().await.unwrap();
    assert!(!stretches.fetch_next(&folder(scratch.path()), &|_| true).await.unwrap().unwrap().is_last);
    std::fs::remove_dir_all(archive.timeline().join("points")).unwrap();
    let error = stretches.fetch_next(&folder(scratch.path()), &|_| true).await.unwrap_err();
    assert!(error.to_string().contains("have expired"), "{error}");
}
