//! Tests of the rules. They need no cluster.

use super::*;

fn time(second: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(second)
}

/// These tests have at most one record per second, so the log index is also the time.
fn at(second: u64) -> Context {
    Context::for_test(second, time(second))
}

fn add(name: &str, priority: u8, attempts_max: u32) -> Command {
    Command::Add { name: name.into(), task: "some work".into(), priority, attempts_max }
}

fn take(worker: &str) -> Command {
    Command::Take { worker: worker.into(), timeout: Duration::from_secs(10) }
}

fn finish(worker: &str) -> Command {
    Command::Finish { name: "mail".into(), worker: worker.into() }
}

fn fail(worker: &str) -> Command {
    Command::Fail { name: "mail".into(), worker: worker.into() }
}

#[test]
fn workers_get_jobs_by_priority_and_then_by_age() {
    let mut queue = Queue::default();
    for (second, (name, priority)) in (1..).zip([("low", 1), ("old", 5), ("new", 5), ("urgent", 9)]) {
        queue.apply(&at(second), add(name, priority, 1)).unwrap();
    }
    for (second, name) in (5..).zip(["urgent", "old", "new", "low"]) {
        assert_eq!(queue.apply(&at(second), take("alice")).unwrap().name, name);
    }
    assert_eq!(queue.apply(&at(9), take("alice")), Err(Refusal::NothingReady));
}

#[test]
fn a_worker_loses_its_job_after_the_timeout() {
    let mut queue = Queue::default();
    queue.apply(&at(1), add("mail", 0, 2)).unwrap();
    queue.apply(&at(2), take("alice")).unwrap();
    assert_eq!(queue.next_wake(), Some(time(12)));
    queue.wake(&at(12));
    queue.wake(&at(13));
    assert_eq!(queue.apply(&at(14), take("bob")).unwrap().attempts, 2);
    assert_eq!(queue.apply(&at(15), finish("alice")), Err(Refusal::NotRunning));
    queue.apply(&at(16), finish("bob")).unwrap();
    assert!(queue.jobs.is_empty() && queue.timers.is_empty());
}

#[test]
fn the_back_off_doubles_up_to_its_limit() {
    let mut queue = Queue::default();
    queue.apply(&at(1), add("mail", 0, u32::MAX)).unwrap();
    let mut now = 1;
    for back_off in (0..12).map(|power| 1 << power).chain([3600; 100]) {
        queue.apply(&at(now + 1), take("alice")).unwrap();
        queue.apply(&at(now + 2), fail("alice")).unwrap();
        now += 2 + back_off;
        assert_eq!(queue.next_wake(), Some(time(now)));
        queue.wake(&at(now));
    }
}

#[test]
fn a_job_is_dead_after_its_last_attempt_until_it_is_revived_or_discarded() {
    let mut queue = Queue::default();
    let dead = |queue: &Queue, after: Option<&str>| {
        queue.query(&at(0), Query::Dead { after: after.map(Into::into) })
    };
    queue.apply(&at(1), add("mail", 0, 1)).unwrap();
    assert_eq!(queue.apply(&at(2), Command::Discard { name: "mail".into() }), Err(Refusal::NotDead));
    queue.apply(&at(3), take("alice")).unwrap();
    let job = queue.apply(&at(4), fail("alice")).unwrap();
    assert_eq!(dead(&queue, None), [job]);
    assert_eq!(dead(&queue, Some("mail")), []);

    queue.apply(&at(5), Command::Revive { name: "mail".into() }).unwrap();
    assert_eq!(queue.apply(&at(6), take("alice")).unwrap().attempts, 1);
    queue.wake(&at(16));
    queue.apply(&at(17), Command::Discard { name: "mail".into() }).unwrap();
    assert!(queue.jobs.is_empty() && queue.dead.is_empty());
}

#[test]
fn hostile_commands_are_refused() {
    let mut queue = Queue::default();
    queue.apply(&at(1), add("mail", 0, 0)).unwrap();
    assert_eq!(queue.apply(&at(2), add("mail", 1, 1)), Err(Refusal::Duplicate));
    assert_eq!(queue.apply(&at(3), add(&"x".repeat(TEXT_BYTES_MAX + 1), 0, 1)), Err(Refusal::TooLong));
    let endless = Command::Take { worker: "eve".into(), timeout: Duration::MAX };
    assert_eq!(queue.apply(&at(4), endless), Err(Refusal::TooLong));
    assert_eq!(queue.apply(&at(5), fail("eve")), Err(Refusal::NotRunning));
}
