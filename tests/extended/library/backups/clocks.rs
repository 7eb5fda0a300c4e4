//! The clocks were wrong while an archive got a point. These tests run in virtual time.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use lovebird_backup::{Event, RestorePoint, Until, find, rfc3339};
use lovebird_core::format::skip::{seal, unseal};
use lovebird_core::ports::runtime::unix_time;
use lovebird_core::ports::transport::backups::End;
use lovebird_tests::in_memory::{Cluster, List};

use super::remote::{EVERY, Remote, restore};

const YEAR: Duration = Duration::from_hours(365 * 24);
const MOMENT: Duration = Duration::from_millis(10);

/// A point as the archive stores it. It begins with its time.
type Stored = (u64, String, Vec<End>, BTreeMap<String, u64>, u64, u64);

/// Adds a command and its point, as an archiver would whose clock is `ahead`. Returns the time of that point.
async fn add_point(archive: &Remote, cluster: &Cluster<List>, ahead: Duration) -> SystemTime {
    cluster.client().propose(0).await.unwrap();
    archive.catch_up(cluster).await;
    let place = archive.place();
    let point = find(place.clone(), Until::Last).await.unwrap();
    let name = format!("{}/points/{:012}", point.timeline(), point.number());
    let mut stored: Stored = unseal(&place.read(&name).await.unwrap()).unwrap();
    stored.0 += ahead.as_nanos() as u64;
    place.delete(&name).await.unwrap();
    place.create(&name, seal(&stored).into()).await.unwrap();
    point.time() + ahead
}

/// The log index to which a restore goes, or its refusal.
async fn index_at(archive: &Remote, time: SystemTime) -> Result<u64, String> {
    let index = |point: RestorePoint| point.groups()[0].1;
    find(archive.place(), Until::Time(time)).await.map(index).map_err(|error| error.to_string())
}

async fn assert_lists(archive: &Remote, time: SystemTime, candidates: &[SystemTime]) {
    let error = index_at(archive, time).await.unwrap_err();
    assert!(
        error.contains("clock") && candidates.iter().all(|time| error.contains(&rfc3339(*time))),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_jump_of_a_year_affects_only_its_own_points() {
    let cluster = Cluster::start(1, List::default).await;
    let archive = Remote::new();
    let before = add_point(&archive, &cluster, Duration::ZERO).await;
    let wrong = add_point(&archive, &cluster, YEAR).await;
    let after = add_point(&archive, &cluster, Duration::ZERO).await;
    assert!(after < before + EVERY * 10);
    assert_eq!(index_at(&archive, after + MOMENT).await, Ok(3));
    assert_lists(&archive, before + MOMENT, &[before, wrong]).await;
    assert_eq!(index_at(&archive, before).await, Ok(1));
    assert_eq!(index_at(&archive, wrong).await, Ok(2));
    let doubts = archive.check().await.doubts;
    assert!(doubts.len() == 1 && doubts[0].contains("the restore point 2"), "{doubts:?}");
}

#[tokio::test(start_paused = true)]
async fn an_archive_that_ends_in_the_future_gives_no_early_point_in_silence() {
    let cluster = Cluster::start(1, List::default).await;
    let archive = Remote::new();
    let before = add_point(&archive, &cluster, Duration::ZERO).await;
    let wrong = add_point(&archive, &cluster, YEAR).await;
    assert_lists(&archive, wrong - YEAR + MOMENT, &[before, wrong]).await;
    assert_eq!(archive.check().await.doubts.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_time_that_the_clock_has_shown_twice_has_two_candidates() {
    let cluster = Cluster::start(1, List::default).await;
    let archive = Remote::new();
    let first = add_point(&archive, &cluster, EVERY * 6).await;
    let second = add_point(&archive, &cluster, Duration::ZERO).await;
    assert!(second < first);
    assert_lists(&archive, first + MOMENT, &[first, second]).await;
    assert_eq!(index_at(&archive, second).await, Ok(2));

    tokio::time::sleep(EVERY * 6).await;
    let third = add_point(&archive, &cluster, Duration::ZERO).await;
    assert_eq!(index_at(&archive, third + MOMENT).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn log_time_that_is_ahead_of_the_wall_clocks_gives_a_candidate_for_each() {
    let cluster = Cluster::start(1, List::default).await;
    let archive = Remote::new();
    let before = add_point(&archive, &cluster, Duration::ZERO).await;
    let ahead = Duration::from_secs(8);
    cluster.node(1).advance_log_time(unix_time() + ahead.as_nanos() as u64);
    let wanted = add_point(&archive, &cluster, Duration::ZERO).await;
    let wall = SystemTime::UNIX_EPOCH + Duration::from_nanos(unix_time());
    tokio::time::sleep(EVERY).await;
    add_point(&archive, &cluster, Duration::ZERO).await;
    assert_lists(&archive, wall, &[before, wanted]).await;
    assert_eq!(index_at(&archive, wanted).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_cluster_whose_log_time_was_ahead_from_its_first_point_is_found_by_the_wall_clocks() {
    let archive = Remote::new();
    add_point(&archive, &Cluster::start(1, List::default).await, Duration::ZERO).await;
    let restored = archive.restore(Cluster::new(1, |_| List::default())).await;
    restored.leader().await;
    restored.node(1).advance_log_time(unix_time() + Duration::from_secs(30).as_nanos() as u64);
    let wanted = add_point(&archive, &restored, Duration::ZERO).await;
    assert_lists(&archive, SystemTime::UNIX_EPOCH + Duration::from_nanos(unix_time()), &[wanted]).await;
    assert_eq!(index_at(&archive, wanted).await, Ok(2));
}

const HOUR: Duration = Duration::from_hours(1);

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(unix_time())
}

/// Log time has followed the wall clocks, which have returned since.
fn jump(cluster: &Cluster<List>, ahead: Duration) {
    cluster.node(1).advance_log_time(unix_time() + ahead.as_nanos() as u64);
}

#[tokio::test(start_paused = true)]
async fn a_jump_that_log_time_has_followed_does_not_affect_later_points() {
    let cluster = Cluster::start(1, List::default).await;
    let archive = Remote::new();
    let before = add_point(&archive, &cluster, Duration::ZERO).await;
    jump(&cluster, HOUR);
    let after = add_point(&archive, &cluster, Duration::ZERO).await;
    assert!(before < after && after < now());
    let is_ahead = |event: &Event| matches!(event, Event::Point { time, .. } | Event::Unchanged { time, .. } if *time > now() + MOMENT);
    assert_eq!(archive.count(is_ahead), 0);
    assert_eq!(index_at(&archive, after).await, Ok(2));
    let first = find(archive.place(), Until::Time(before + MOMENT)).await.unwrap();
    assert_eq!(first.next_time().await, Some(after));
    assert!(archive.check().await.doubts.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_point_from_within_such_a_jump_is_still_a_candidate_when_its_time_has_passed() {
    let cluster = Cluster::start(1, List::default).await;
    let archive = Remote::new();
    let ahead = Duration::from_secs(8);
    let before = add_point(&archive, &cluster, Duration::ZERO).await;
    let wrong = add_point(&archive, &cluster, ahead).await;
    jump(&cluster, ahead);
    add_point(&archive, &cluster, Duration::ZERO).await;
    tokio::time::sleep(ahead).await;
    assert_lists(&archive, wrong - ahead + MOMENT, &[before, wrong]).await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_cluster_follows_one_whose_log_time_was_ahead() {
    for is_before_jump in [true, false] {
        let old = Cluster::start(1, List::default).await;
        let archive = Remote::new();
        let before = add_point(&archive, &old, Duration::ZERO).await;
        jump(&old, HOUR);
        let after = add_point(&archive, &old, Duration::ZERO).await;
        tokio::time::sleep(EVERY * 10).await;
        add_point(&archive, &old, Duration::ZERO).await;

        let time = if is_before_jump { before } else { after };
        let point = find(archive.place(), Until::Time(time)).await.unwrap();
        let new = restore(&point, Cluster::new(1, |_| List::default())).await;
        add_point(&archive, &new, Duration::ZERO).await;
        let last = find(archive.place(), Until::Last).await.unwrap();
        assert_eq!(last.earlier_timelines(), [point.timeline()]);
    }
}

#[tokio::test(start_paused = true)]
async fn wall_clocks_that_are_behind_after_a_restore_do_not_lead_to_the_old_cluster() {
    let archive = Remote::new();
    add_point(&archive, &Cluster::start(1, List::default).await, Duration::ZERO).await;
    let new = archive.restore(Cluster::new(1, |_| List::default())).await;
    add_point(&archive, &new, Duration::ZERO).await;
    let last = find(archive.place(), Until::Last).await.unwrap();
    let behind = unix_time() - YEAR.as_nanos() as u64;
    let note = format!("{}/wall-times/{:012}-{behind}", last.timeline(), last.number());
    archive.place().create(&note, seal(&()).into()).await.unwrap();
    let error = find(archive.place(), Until::Last).await.err().expect("a refusal").to_string();
    assert!(error.contains("clock") && error.contains(last.timeline()), "{error}");
}
