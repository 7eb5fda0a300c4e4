//! An archive survives failures of its place and of its writers, and stays small.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, fs, io};

use async_trait::async_trait;
use bytes::Bytes;
use lovebird_backup::{Event, Place, Until, find};
use lovebird_core::ports::runtime::random_u64;
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::rescue::verify_groups;
use lovebird_tests::in_memory::{LONG, until};

use super::site::*;
use crate::on_disk::till::{sales, sell};

fn size(folder: &Path) -> u64 {
    objects(folder).iter().map(|path| path.metadata().unwrap().len()).sum()
}

/// Hangs for ever after some changes, as if its process were killed.
struct Faulty {
    place: Arc<dyn Place>,
    changes_left: AtomicU64,
    /// Any deletion makes room.
    is_full: AtomicBool,
    killed: tokio::sync::Notify,
    is_refusing: bool,
    /// While this is set, the part of a snapshot is stored, but its writer is not told.
    is_slow: AtomicBool,
    unconfirmed: Mutex<Vec<String>>,
}

impl Faulty {
    fn killed_after(changes: u64, archive: &Archive) -> Faulty {
        Faulty {
            place: archive.place(),
            changes_left: changes.into(),
            is_full: false.into(),
            killed: Default::default(),
            is_refusing: false,
            is_slow: false.into(),
            unconfirmed: Mutex::default(),
        }
    }

    async fn count(&self) {
        if self
            .changes_left
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1))
            .is_err()
        {
            self.killed.notify_one();
            std::future::pending().await
        }
    }
}

impl fmt::Display for Faulty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.place.fmt(f)
    }
}

#[async_trait]
impl Place for Faulty {
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.count().await;
        if self.is_refusing || self.is_full.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.place.create(name, bytes).await?;
        if name.contains("/snapshots/") && self.is_slow.load(Ordering::SeqCst) {
            self.unconfirmed.lock().unwrap().push(name.to_owned());
            until("the place is quick again", || (!self.is_slow.load(Ordering::SeqCst)).then_some(())).await;
        }
        Ok(())
    }

    async fn read(&self, name: &str) -> io::Result<Bytes> {
        self.place.read(name).await
    }

    async fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        self.place.list(folder).await
    }

    async fn delete(&self, name: &str) -> io::Result<()> {
        self.count().await;
        self.is_full.store(false, Ordering::SeqCst);
        self.place.delete(name).await
    }
}

async fn write_one(site: &Site) {
    let number = site.roll().await;
    site.news().await.propose(number).await.unwrap();
    tokio::time::sleep(Duration::from_millis(10)).await;
}

async fn assert_restores_all(archive: &Archive, site: Site) {
    archive.catch_up(&site).await;
    assert_eq!(archive.problems().await, [None]);
    let restored = archive.restore(MANY, 2, Until::Last).await;
    assert_eq!(restored.numbers().await, site.numbers().await);
    assert_eq!(restored.headlines().await, site.headlines().await);
    restored.stop().await;
    site.stop().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_kill_after_any_write_or_deletion_leaves_only_whole_points() {
    let mut archive = Archive::new();
    archive.settings.keep = Some(Duration::from_millis(100));
    let site = Site::new(MANY).await;
    archive.catch_up(&site).await;
    for changes in 0..24 {
        let place = Arc::new(Faulty::killed_after(changes, &archive));
        let writing = async {
            loop {
                write_one(&site).await;
            }
        };
        tokio::select! {
            () = archive.follow_into(place.clone(), &site, place.killed.notified()) => {}
            () = writing => {}
        }
        assert_eq!(archive.problems().await, [None], "after {changes} changes");
    }
    write_one(&site).await;
    archive.settings.keep = None;
    assert_restores_all(&archive, site).await;
}

#[tokio::test]
async fn two_writers_are_told_of_each_other_and_do_no_harm() {
    let mut archive = Archive::new();
    archive.settings.keep = Some(Duration::from_millis(300));
    let site = Site::new(MANY).await;
    let is_told = |event: &&Event| format!("{event:?}").contains("another export also writes");
    let writing = async {
        while archive.events.borrow().iter().filter(is_told).count() < 3 {
            write_one(&site).await;
        }
    };
    let both = archive.follow(&site, archive.follow(&site, writing));
    tokio::time::timeout(LONG * 4, both).await.unwrap();
    archive.settings.keep = None;
    assert_restores_all(&archive, site).await;
}

#[tokio::test]
async fn a_second_writer_without_a_point_spares_the_unfinished_base_of_the_first() {
    let mut archive = Archive::new();
    let site = Site::new(MANY).await;
    archive.catch_up(&site).await;
    archive.settings.keep = Some(Duration::from_millis(100));
    let first = Arc::new(Faulty { is_slow: true.into(), ..Faulty::killed_after(u64::MAX, &archive) });
    let second = Arc::new(Faulty { is_refusing: true, ..Faulty::killed_after(u64::MAX, &archive) });
    let write_until = async |condition: &dyn Fn() -> bool| {
        while !condition() {
            write_one(&site).await;
        }
    };
    let count =
        |is_wanted: fn(&Event) -> bool| archive.events.borrow().iter().filter(|e| is_wanted(e)).count();
    let points = || count(|event| matches!(event, Event::Point { .. }));
    let expiries = || count(|event| matches!(event, Event::Expired { .. }));

    let story = async {
        // The first writer begins a base, and its points overtake that base.
        write_until(&|| !first.unconfirmed.lock().unwrap().is_empty()).await;
        let before = points();
        write_until(&|| points() > before + 1).await;

        // The second writer fails, and makes room. The first one has no upkeep during a base.
        let before = expiries();
        archive.follow_into(second, &site, write_until(&|| expiries() > before)).await;
        for part in first.unconfirmed.lock().unwrap().iter() {
            assert!(archive.root.path().join(part).exists(), "{part} was deleted");
        }

        first.is_slow.store(false, Ordering::SeqCst);
        archive.point().await;
    };
    tokio::time::timeout(LONG, archive.follow_into(first.clone(), &site, story)).await.unwrap();
    archive.settings.keep = None;
    assert_restores_all(&archive, site).await;
}

#[tokio::test]
async fn old_points_and_entries_expire_and_a_topic_is_copied_once() {
    let mut archive = Archive::new();
    let site = Site::new(MANY).await;
    site.news().await.propose_all(&Vec::from_iter((0..5000).map(|_| random_u64()))).await.unwrap();
    archive.catch_up(&site).await;
    write_one(&site).await;
    let first = archive.catch_up(&site).await;
    let records = archive.timeline().join("records-3");
    let record_bytes = size(&records);
    let first_piece = objects(&archive.timeline().join("entries")).remove(0);

    archive.settings.keep = Some(Duration::from_millis(100));
    let expiring = async {
        for round in 0.. {
            write_one(&site).await;
            archive.point().await;
            if archive.bases() > 3 && !first_piece.exists() {
                break;
            }
            assert!(round < 100, "nothing expires");
        }
    };
    archive.follow(&site, expiring).await;
    assert!((record_bytes..record_bytes * 3 / 2).contains(&size(&records)));
    let error = find(archive.place(), Until::Time(first)).await.err().unwrap().to_string();
    assert!(error.contains("no restore point that early"), "{error}");
    archive.settings.keep = None;
    assert_restores_all(&archive, site).await;
}

#[tokio::test]
async fn a_missing_piece_costs_only_the_points_until_the_writer_notices() {
    let archive = Archive::new();
    let site = Site::new(LONE).await;
    for amount in 0..3 {
        sell(&site.till(), amount..amount + 1).await;
        archive.catch_up(&site).await;
    }
    let piece = objects(&archive.timeline().join("entries")).pop().unwrap();
    fs::remove_file(&piece).unwrap();
    archive.catch_up(&site).await;
    site.stop().await;
    assert_eq!(archive.problems().await, [None, Some(format!("{} is missing", piece.display())), None]);
    let restored = archive.restore(LONE, 2, Until::Last).await;
    assert_eq!(sales(&restored.till()).await, [0, 1, 2]);
    restored.stop().await;
}

#[tokio::test]
async fn nodes_hold_their_logs_for_a_killed_writer_and_a_gap_gets_a_new_base() {
    let program = Program { purges: true, ..LONE };
    let archive = Archive::new();
    let site = Site::new(program).await;
    sell(&site.till(), 0..1).await;
    archive.catch_up(&site).await;
    for amount in 1..4 {
        sell(&site.till(), amount..amount + 1).await;
        site.operator().take_snapshot().await.unwrap();
    }
    archive.catch_up(&site).await;
    assert_eq!(archive.bases(), 1);

    // A node forgets its holds.
    let site = site.restart(program).await;
    sell(&site.till(), 4..6).await;
    site.operator().take_snapshot().await.unwrap();
    until("the purge", || (site.node.status().first > 6).then_some(())).await;
    archive.catch_up(&site).await;
    site.stop().await;
    assert_eq!(archive.bases(), 2);
    assert_eq!(archive.problems().await, [None]);
}

#[tokio::test]
async fn a_restored_cluster_gets_a_timeline_of_its_own() {
    let archive = Archive::new();
    let old = Site::new(LONE).await;
    sell(&old.till(), 0..1).await;
    let before = archive.catch_up(&old).await;
    sell(&old.till(), 1..3).await;
    let after = archive.catch_up(&old).await;
    let new = archive.restore(LONE, 2, Until::Time(before)).await;
    sell(&new.till(), 1..2).await;
    archive.catch_up(&new).await;
    new.stop().await;
    let last_index = async |until| find(archive.place(), until).await.map(|point| point.groups()[0].1);
    assert_eq!(last_index(Until::Last).await, Ok(2));
    assert_eq!(last_index(Until::Time(after)).await, Ok(3));
    assert!(last_index(Until::Index(2)).await.unwrap_err().to_string().contains("name the newest"));

    sell(&old.till(), 3..4).await;
    archive.catch_up(&old).await;
    old.stop().await;
    assert!(last_index(Until::Last).await.unwrap_err().to_string().contains("side by side"));
}

#[tokio::test]
async fn a_cluster_that_was_formed_anew_does_not_hide_the_lost_one() {
    let archive = Archive::new();
    let lost = Site::new(LONE).await;
    sell(&lost.till(), 0..2).await;
    let before = archive.catch_up(&lost).await;
    lost.stop().await;
    let empty = Site::new(LONE).await;
    let after = archive.catch_up(&empty).await;
    empty.stop().await;
    for until in [Until::Last, Until::Time(after)] {
        let error = find(archive.place(), until).await.err().expect("a refusal").to_string();
        let is_named = |folder: &std::path::PathBuf| error.contains(folder.to_str().unwrap());
        assert_eq!(objects(archive.root.path()).into_iter().filter(is_named).count(), 2, "{error}");
    }
    assert_eq!(find(archive.place(), Until::Time(before)).await.unwrap().groups()[0].1, 2);
}

#[tokio::test]
async fn an_expired_time_does_not_lead_to_the_cluster_before_a_restore() {
    let mut archive = Archive::new();
    let old = Site::new(LONE).await;
    sell(&old.till(), 0..1).await;
    let before_mistake = archive.catch_up(&old).await;
    sell(&old.till(), 1..2).await;
    let after_mistake = archive.catch_up(&old).await;
    old.stop().await;
    let new = archive.restore(LONE, 2, Until::Time(before_mistake)).await;
    let expired = archive.catch_up(&new).await;
    sell(&new.till(), 1..4).await;
    archive.catch_up(&new).await;
    archive.settings.keep = Some(Duration::from_millis(1));
    let is_expiry = |event: &Event| matches!(event, Event::Expired { .. }).then_some(());
    sell(&new.till(), 4..5).await;
    archive.follow(&new, archive.next_event("an expiry", is_expiry)).await;
    new.stop().await;

    let last_index = async |until| find(archive.place(), until).await.map(|point| point.groups()[0].1);
    let error = last_index(Until::Time(expired)).await.unwrap_err().to_string();
    assert!(error.contains("have expired"), "{error}");
    assert_eq!(last_index(Until::Time(before_mistake)).await, Ok(1));
    assert_eq!(last_index(Until::Last).await, Ok(5));
    // The error names the folder that has the old cluster's last point.
    let old_folder = error.rsplit_once("name ").unwrap().1.trim_end_matches(" as the place");
    let point = find(Arc::new(folder(Path::new(old_folder))), Until::Time(after_mistake)).await.unwrap();
    assert_eq!(point.groups()[0].1, 2);
    assert_eq!(last_index(Until::Time(point.time())).await, Ok(2), "the time of a point leaves no doubt");
}

#[tokio::test]
async fn an_idle_writer_fills_an_emptied_place_again() {
    let archive = Archive::new();
    let site = Site::new(MANY).await;
    write_one(&site).await;
    let trash = temporary();
    let emptying = async {
        archive.point().await;
        let is_idle =
            || archive.events.borrow().iter().rev().take(5).all(|e| matches!(e, Event::Unchanged { .. }));
        until("the writer is idle", || is_idle().then_some(())).await;
        fs::rename(archive.timeline(), trash.path().join("timeline")).unwrap();
        until("a new base", || (archive.bases() > 1).then_some(())).await;
        archive.point().await;
    };
    archive.follow(&site, emptying).await;
    site.stop().await;
    assert_eq!(archive.problems().await.last(), Some(&None));
}

#[tokio::test]
async fn a_full_place_gets_room_from_its_old_points() {
    let mut archive = Archive::new();
    let site = Site::new(LONE).await;
    for amount in 0..3 {
        archive.catch_up(&site).await;
        sell(&site.till(), amount..amount + 1).await;
    }
    archive.settings.keep = Some(Duration::from_millis(1));
    let place = Faulty { is_full: true.into(), ..Faulty::killed_after(u64::MAX, &archive) };
    archive.follow_into(Arc::new(place), &site, archive.point()).await;
    site.stop().await;
    assert_eq!(find(archive.place(), Until::Last).await.unwrap().groups()[0].1, 3);
}

#[tokio::test]
async fn a_missing_piece_costs_only_the_groups_that_have_entries_in_it() {
    let archive = Archive::new();
    let site = Site::new(MANY).await;
    archive.catch_up(&site).await;
    site.roll().await;
    archive.catch_up(&site).await;
    let piece = objects(&archive.timeline().join("entries")).pop().unwrap();
    sell(&site.till(), 0..1).await;
    archive.catch_up(&site).await;
    site.stop().await;
    fs::remove_file(piece).unwrap();
    let fetched = temporary();
    let point = find(archive.place(), Until::Last).await.unwrap();
    let files = point.salvage(&folder(fetched.path())).await.unwrap();
    assert_eq!(files, [0, 1, 3].map(|group| fetched.path().join(format!("group-{group}.snapshot"))));

    fs::remove_dir_all(archive.timeline().join("entries")).unwrap();
    let error = point.salvage(&folder(temporary().path())).await.unwrap_err().to_string();
    assert!(error.contains("group 0 is missing or damaged"), "{error}");
}

#[tokio::test]
async fn the_other_groups_survive_the_loss_of_a_topics_records() {
    let archive = Archive::new();
    let site = Site::new(MANY).await;
    write_one(&site).await;
    archive.catch_up(&site).await;
    site.stop().await;
    fs::remove_dir_all(archive.timeline().join("records-3")).unwrap();
    let point = find(archive.place(), Until::Last).await.unwrap();
    let fetched = temporary();
    assert!(point.fetch(&folder(fetched.path())).await.unwrap_err().to_string().contains("is missing"));
    let files = point.salvage(&folder(fetched.path())).await.unwrap();
    assert_eq!(files, [0, 1, 2].map(|group| fetched.path().join(format!("group-{group}.snapshot"))));
}

#[tokio::test]
async fn records_that_cannot_be_read_are_not_called_damaged() {
    let site = Site::new(LONE).await;
    let backup = temporary();
    let files = site.back_up(backup.path()).await;
    site.stop().await;
    let records = files[0].with_extension("records");
    fs::remove_file(&records).unwrap();
    fs::create_dir(&records).unwrap();
    let error = verify_groups(&ReadOnlyDisk, &files).unwrap_err().to_string();
    assert!(error.contains("cannot read") && !error.contains("damaged"), "{error}");
}
