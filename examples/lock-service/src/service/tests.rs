//! Tests of the rules. They need no cluster.

use super::*;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn time(second: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + seconds(second)
}

/// These tests have one record per second, so the log index is also the time.
fn at(second: u64) -> Context {
    Context::for_test(second, time(second))
}

fn acquire(owner: &str, lease: Duration, wait: Duration) -> Command {
    Command::Acquire { lock: "printer".into(), owner: owner.into(), lease, wait }
}

fn renew(owner: &str) -> Command {
    Command::Renew { lock: "printer".into(), owner: owner.into() }
}

fn release(owner: &str) -> Command {
    Command::Release { lock: "printer".into(), owner: owner.into() }
}

fn owners(locks: &Locks) -> Vec<&str> {
    locks.queue("printer").iter().map(|request| request.owner.as_str()).collect()
}

/// Carol holds the lock until second 11. Bob waits until second 22, and Alice until second 23.
fn three_owners() -> Locks {
    let mut locks = Locks::default();
    for (second, owner) in (1..).zip(["carol", "bob", "alice"]) {
        locks.apply(&at(second), acquire(owner, seconds(10), seconds(20))).unwrap();
    }
    locks
}

#[test]
fn owners_get_the_lock_in_the_order_of_their_requests() {
    let mut locks = three_owners();
    for (id, owner) in (1..).zip(["carol", "bob", "alice"]) {
        let released = locks.apply(&at(3 + id), release(owner)).unwrap();
        assert_eq!((released.token.is_some(), released.id), (true, id));
    }
    assert!(locks.queues.is_empty() && locks.next_wake().is_none());
}

#[test]
fn a_lease_ends_and_the_next_owner_gets_a_full_lease() {
    let mut locks = three_owners();
    assert_eq!(locks.next_wake(), Some(time(11)));
    locks.wake(&at(11));
    assert_eq!(owners(&locks), ["bob", "alice"]);
    assert_eq!(locks.next_wake(), Some(time(21)));
    assert_eq!(locks.apply(&at(12), renew("carol")), Err(Refusal::NotHeld));
}

#[test]
fn only_the_holder_can_renew_and_the_others_give_up() {
    let mut locks = three_owners();
    assert_eq!(locks.apply(&at(9), renew("bob")), Err(Refusal::NotHeld));
    locks.apply(&at(10), renew("carol")).unwrap();
    locks.apply(&at(19), renew("carol")).unwrap();
    locks.wake(&at(23));
    assert_eq!(locks.next_wake(), Some(time(29)));
    assert_eq!(owners(&locks), ["carol"]);
}

#[test]
fn an_owner_that_asks_again_keeps_its_place() {
    let mut locks = three_owners();
    assert_eq!(locks.apply(&at(4), acquire("bob", seconds(1), seconds(1))).unwrap().id, 2);
    assert_eq!(owners(&locks), ["carol", "bob", "alice"]);
}

#[test]
fn hostile_commands_are_refused() {
    let mut locks = Locks::default();
    let (second, long_name) = (seconds(1), "x".repeat(NAME_BYTES_MAX + 1));
    assert_eq!(locks.apply(&at(1), acquire("eve", Duration::MAX, second)), Err(Refusal::TooLong));
    assert_eq!(locks.apply(&at(2), acquire("eve", second, Duration::MAX)), Err(Refusal::TooLong));
    assert_eq!(locks.apply(&at(3), acquire(&long_name, second, second)), Err(Refusal::TooLong));
    assert_eq!(locks.apply(&at(4), release("eve")), Err(Refusal::NotHeld));
    for number in 0..QUEUE_MAX as u64 {
        locks.apply(&at(5 + number), acquire(&number.to_string(), Duration::ZERO, DURATION_MAX)).unwrap();
    }
    assert_eq!(locks.apply(&at(200), acquire("eve", second, second)), Err(Refusal::QueueFull));
    // The first wake is late, so the holder gets a grace.
    locks.wake(&at(201));
    locks.wake(&at(203));
    assert_eq!(locks.next_wake(), None);
}
