//! Tests of the rules: examples, and a comparison with a model that remembers everything.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::WhenFull::{Forget, Refuse};
use super::table::Kept;
use super::{
    Admission, CLIENTS_MAX, COMMANDS_MAX, GONE_NAMES_MAX, KEY_BYTES, KEY_BYTES_MAX, Number, Opened, Opening,
    Order, REPLY_BYTES_MAX, SESSIONS_MAX_0_1, SessionTable, Sessions,
};
use crate::ports::limits::REQUEST_RECORDS_MAX;
use crate::ports::runtime::Instant;

const SECOND: u64 = 1_000_000_000;

fn opening(name: &str, order: Order) -> Opening {
    Opening { name: name.to_owned(), expiry_ms: 10_000, order }
}

fn open(sessions: &mut Sessions, name: &str, order: Order, time: u64) -> u64 {
    match sessions.open(&opening(name, order), time, Refuse) {
        (Opened::Session(session), _) => session,
        (other, _) => panic!("{name:?} is {other:?}"),
    }
}

fn number(session: u64, sequence: u64, window: u16) -> Number {
    Number { session, sequence, window }
}

#[test]
fn an_ordered_session_takes_one_after_the_other() {
    let mut sessions = Sessions::default();
    let session = open(&mut sessions, "", Order::Ordered, 0);
    assert_eq!(sessions.admit(number(session, 2, 1), Refuse), Admission::Early);
    assert_eq!(sessions.admit(number(session, 1, 0), Refuse), Admission::New);
    sessions.enter(number(session, 1, 0), 0, Refuse);
    assert_eq!(sessions.admit(number(session, 1, 0), Refuse), Admission::Duplicate);
    sessions.enter(number(session, 2, 1), 0, Refuse);
    // The third command says that the client no longer asks for the replies to the first two commands.
    sessions.enter(number(session, 3, 0), 0, Refuse);
    assert_eq!(sessions.admit(number(session, 2, 0), Refuse), Admission::Settled);
    assert_eq!(sessions.admit(number(session, 3, 0), Refuse), Admission::Duplicate);
    // The client may skip sequence numbers if it no longer needs the replies to the skipped commands.
    assert_eq!(sessions.admit(number(session, 9, 5), Refuse), Admission::Early);
    assert_eq!(sessions.admit(number(session, 9, 0), Refuse), Admission::New);
}

#[test]
fn an_unordered_session_takes_each_once() {
    let mut sessions = Sessions::default();
    let session = open(&mut sessions, "alice", Order::Unordered, 0);
    for sequence in [7, 3, 9] {
        assert_eq!(sessions.admit(number(session, sequence, sequence as u16 - 1), Refuse), Admission::New);
        sessions.enter(number(session, sequence, sequence as u16 - 1), 0, Refuse);
        assert_eq!(sessions.admit(number(session, sequence, 0), Refuse), Admission::Duplicate);
    }
    sessions.enter(number(session, 20, 10), 0, Refuse);
    assert_eq!(sessions.admit(number(session, 9, 0), Refuse), Admission::Settled);
    assert_eq!(sessions.admit(number(session, 10, 0), Refuse), Admission::New);
}

#[test]
fn a_session_expires_by_log_time_and_its_id_is_not_used_again() {
    let mut sessions = Sessions::default();
    let session = open(&mut sessions, "", Order::Ordered, 5 * SECOND);
    assert_eq!(sessions.advance(15 * SECOND), []);
    sessions.enter(number(session, 1, 0), 15 * SECOND, Refuse);
    assert_eq!(sessions.advance(25 * SECOND), []);
    assert_eq!(sessions.advance(25 * SECOND + 1), [session]);
    assert_eq!(sessions.admit(number(session, 2, 1), Refuse), Admission::Expired);
    assert_eq!(sessions.admit(number(session + 1, 1, 0), Refuse), Admission::Expired);
    // The id of the expired session is not used again.
    assert_eq!(open(&mut sessions, "", Order::Ordered, 30 * SECOND), session + 1);
}

#[test]
fn a_name_finds_its_session_until_it_expires() {
    let mut sessions = Sessions::default();
    let session = open(&mut sessions, "alice", Order::Unordered, 0);
    // Opening the same name again counts as a use of the session.
    assert_eq!(open(&mut sessions, "alice", Order::Unordered, 9 * SECOND), session);
    assert_eq!(sessions.advance(19 * SECOND), []);
    assert_eq!(sessions.advance(20 * SECOND), [session]);
    assert_eq!(sessions.open(&opening("alice", Order::Unordered), 21 * SECOND, Refuse).0, Opened::Gone);
    assert_ne!(open(&mut sessions, "bob", Order::Unordered, 21 * SECOND), session);
}

#[test]
fn in_release_0_1_the_session_idle_longest_makes_room_whatever_its_expiry() {
    let mut sessions = Sessions::default();
    let long_lived =
        Opening { name: "long_lived".to_owned(), expiry_ms: 24 * 3600 * 1000, order: Order::Unordered };
    let (Opened::Session(long_lived), _) = sessions.open(&long_lived, 0, Forget) else {
        panic!("it is gone")
    };
    for time in 1..SESSIONS_MAX_0_1 as u64 {
        open(&mut sessions, "", Order::Ordered, time);
    }
    let (_, evicted) = sessions.open(&opening("", Order::Ordered), SECOND, Forget);
    assert_eq!(evicted, Some(long_lived));
}

#[test]
fn sessions_and_expired_names_are_limited() {
    let mut sessions = Sessions::default();
    let first = open(&mut sessions, "first", Order::Unordered, 0);
    for time in 1..SESSIONS_MAX_0_1 as u64 {
        open(&mut sessions, "", Order::Ordered, time);
    }
    assert_eq!(sessions.admit(number(first, 1, 0), Forget), Admission::New);
    let (_, evicted) = sessions.open(&opening("", Order::Ordered), SECOND, Forget);
    assert_eq!(evicted, Some(first), "the session that was idle longest makes room");
    assert_eq!(sessions.admit(number(first, 1, 0), Forget), Admission::Expired);
    let mut time = SECOND;
    for name in 0..=GONE_NAMES_MAX {
        open(&mut sessions, &name.to_string(), Order::Unordered, time);
        time += 11 * SECOND;
        sessions.advance(time);
    }
    assert_eq!(sessions.open(&opening("1", Order::Unordered), time, Forget).0, Opened::Gone);
    assert!(matches!(sessions.open(&opening("0", Order::Unordered), time, Forget).0, Opened::Session(_)));
}

#[test]
fn remembered_commands_are_limited() {
    let mut table = SessionTable::default();
    let sessions = COMMANDS_MAX / 65_536 + 1;
    for session in 1..=sessions as u64 {
        table.open(&opening("", Order::Ordered), session, Forget);
    }
    let mut index = 0;
    for session in 1..=sessions as u64 {
        for sequence in 1..=65_536_u64 {
            let admission = table.admit(number(session, sequence, (sequence - 1) as u16), Forget);
            assert_eq!(admission, Admission::New, "command {sequence} of session {session}");
            index += 1;
            table.keep(number(session, sequence, (sequence - 1) as u16), session, index, b"", Forget);
        }
    }
    // The first session was forgotten completely, and its commands are refused as expired.
    assert_eq!(table.admit(number(1, 1, 0), Forget), Admission::Expired);
    assert_eq!(table.kept(number(1, 1, 0), None), Kept::Nothing);
    assert_eq!(table.admit(number(2, 1, 0), Forget), Admission::Duplicate);
}

#[test]
fn replies_are_kept_while_needed_and_within_a_limit() {
    let mut table = SessionTable::default();
    let opened = [
        table.open(&opening("", Order::Ordered), 0, Refuse),
        table.open(&opening("", Order::Ordered), 1, Refuse),
    ];
    assert_eq!(opened, [Opened::Session(1), Opened::Session(2)]);
    table.keep(number(1, 1, 0), 0, 10, b"first", Refuse);
    table.keep(number(1, 2, 1), 0, 11, b"second", Refuse);
    assert_eq!(table.kept(number(1, 1, 0), None), Kept::Reply(10, b"first".to_vec().into()));
    table.keep(number(1, 3, 1), 0, 12, b"third", Refuse);
    assert_eq!(table.kept(number(1, 1, 0), None), Kept::Index(0));
    assert_eq!(table.kept(number(1, 2, 0), None), Kept::Reply(11, b"second".to_vec().into()));
    // The replies of this session are large. To make room for the large replies, the session that was idle for the longest time loses its
    // replies. The idle session still recognises its commands.
    let large = vec![7; REPLY_BYTES_MAX / 4];
    for sequence in 1..=5 {
        table.keep(number(2, sequence, sequence as u16 - 1), 5, 20 + sequence, &large, Refuse);
    }
    assert_eq!(table.kept(number(1, 2, 0), None), Kept::Index(11));
    assert_eq!(table.admit(number(1, 2, 0), Refuse), Admission::Duplicate);
    assert_eq!(table.kept(number(2, 1, 0), None), Kept::Index(21));
    assert_eq!(table.kept(number(2, 5, 0), None), Kept::Reply(25, large.into()));
    // The replies of an expired session are gone.
    table.advance(100 * SECOND);
    assert_eq!(table.kept(number(2, 5, 0), None), Kept::Nothing);
}

#[test]
#[ignore = "slow"]
fn no_name_is_forgotten_before_it_expires() {
    let mut sessions = Sessions::default();
    let first = open(&mut sessions, "first", Order::Unordered, 0);
    sessions.enter(number(first, 1, 0), 0, Refuse);
    let mut names = 0;
    let full = loop {
        match sessions.open(&opening(&format!("{names:0256}"), Order::Unordered), SECOND, Refuse) {
            (Opened::Session(_), None) => names += 1,
            other => break other,
        }
    };
    assert_eq!(full, (Opened::Full, None));
    assert_eq!(
        names,
        KEY_BYTES_MAX / (KEY_BYTES + 2 * 256) - 1,
        "names are refused only when their memory is full"
    );
    assert!(names > 2 * SESSIONS_MAX_0_1);
    assert_eq!(sessions.admit(number(first, 1, 0), Refuse), Admission::Duplicate);
    // Each new command needs memory. But a session can forget an older command to make room for the new command.
    let mut next = 2;
    while sessions.admit(number(first, next, next as u16 - 1), Refuse) == Admission::New {
        sessions.enter(number(first, next, next as u16 - 1), SECOND, Refuse);
        next += 1;
    }
    assert_eq!(sessions.admit(number(first, next, next as u16 - 1), Refuse), Admission::Full);
    assert_eq!(sessions.admit(number(first, next, 0), Refuse), Admission::New);
    let client = open(&mut sessions, "", Order::Ordered, SECOND);
    assert_eq!(sessions.admit(number(client, 1, 0), Refuse), Admission::New, "clients have their own memory");
    assert_eq!(sessions.advance(11 * SECOND + 1).len(), names + 2);
    open(&mut sessions, "another", Order::Unordered, 12 * SECOND);
}

#[test]
fn no_client_is_forgotten_before_it_expires() {
    let mut sessions = Sessions::default();
    for time in 0..CLIENTS_MAX as u64 {
        let session = open(&mut sessions, "", Order::Ordered, time);
        if session != 7 {
            sessions.enter(number(session, 1, 0), time, Refuse);
        }
    }
    // A new session can replace only the session that has no command.
    let next = CLIENTS_MAX as u64 + 1;
    assert_eq!(sessions.open(&opening("", Order::Ordered), SECOND, Refuse), (Opened::Session(next), Some(7)));
    sessions.enter(number(next, 1, 0), SECOND, Refuse);
    assert_eq!(sessions.open(&opening("", Order::Ordered), SECOND, Refuse), (Opened::Full, None));
    assert_eq!(sessions.admit(number(1, 1, 0), Refuse), Admission::Duplicate);
    open(&mut sessions, "a name", Order::Unordered, SECOND);
    // After the first session has expired, a new session can be opened.
    assert_eq!(sessions.advance(10 * SECOND + 1), [1]);
    open(&mut sessions, "", Order::Ordered, 11 * SECOND);
}

#[test]
#[ignore = "slow"]
fn idle_clients_leave_room_for_the_commands_of_others() {
    let mut table = SessionTable::default();
    let window = u64::from(u16::MAX);
    let clients = 2 * COMMANDS_MAX as u64 / window;
    let mut index = 0;
    for session in 1..=clients {
        table.open(&opening("", Order::Ordered), session, Refuse);
        for sequence in 1..=window {
            let number = number(session, sequence, (sequence - 1) as u16);
            assert_eq!(table.admit(number, Refuse), Admission::New);
            index += 1;
            table.keep(number, session, index, b"", Refuse);
        }
    }
    // The first session's replies are gone, but its commands are not carried out again.
    assert_eq!(table.admit(number(1, 1, 0), Refuse), Admission::Duplicate);
    assert_eq!(table.kept(number(1, 1, 0), None), Kept::Index(0));
    assert_eq!(table.kept(number(1, window, 0), None), Kept::Reply(window, Default::default()));
    assert_eq!(table.kept(number(clients, 1, 0), None), Kept::Reply(index - window + 1, Default::default()));
    // A command that was never applied is not a duplicate.
    assert_eq!(table.kept(number(1, window + 1, 0), None), Kept::Nothing);
    let mut bytes = Vec::new();
    crate::format::codec::write_to(&table, &mut bytes).unwrap();
    let mut again: SessionTable = crate::format::codec::read_from(&mut &bytes[..]).unwrap();
    assert_eq!(again, table);
    again.advance(100 * SECOND);
    assert_eq!(again.kept(number(clients, 1, 0), None), Kept::Nothing);
}

/// An unordered session without a name remembers each of its commands, and any client could open many such sessions. So the memory of these
/// sessions needs a limit, too.
#[test]
fn unordered_sessions_without_a_name_are_limited_too() {
    let mut sessions = Sessions::default();
    let window = u64::from(u16::MAX);
    let (mut entered, mut first) = (0, None);
    'full: loop {
        let session = open(&mut sessions, "", Order::Unordered, 0);
        first.get_or_insert(session);
        for sequence in 1..=window {
            let number = number(session, sequence, (sequence - 1) as u16);
            if sessions.admit(number, Refuse) == Admission::Full {
                break 'full;
            }
            sessions.enter(number, 0, Refuse);
            entered += 1;
        }
    }
    assert_eq!(entered, COMMANDS_MAX);
    // A command that replaces an older one still fits.
    let next = |window| number(first.unwrap(), u64::from(u16::MAX) + 1, window);
    assert_eq!(sessions.admit(next(u16::MAX - 1), Refuse), Admission::New);
    // One request can hold this many commands. If each refusal counted the session's commands, the leader would be busy for minutes.
    let begun = Instant::now();
    for _ in 0..REQUEST_RECORDS_MAX {
        assert_eq!(sessions.admit(next(u16::MAX), Refuse), Admission::Full);
        assert!(begun.until(Instant::now()).as_secs() < 20);
    }
}

/// One step of the test: a client opens a session or sends a command, or time passes.
#[derive(Clone, Debug)]
enum Step {
    Open { order: Order },
    Send { session: u64, sequence: u64, window: u16 },
    Pass { millis: u64 },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let order = prop_oneof![Just(Order::Ordered), Just(Order::Unordered)];
    let step = prop_oneof![
        1 => order.prop_map(|order| Step::Open { order }),
        12 => (1_u64..5, 1_u64..12, 0_u16..12).prop_map(|(session, sequence, window)| Step::Send {
            session,
            sequence,
            window: window.min(sequence as u16 - 1),
        }),
        1 => (0_u64..8_000).prop_map(|millis| Step::Pass { millis }),
    ];
    prop::collection::vec(step, 1..200)
}

proptest! {
    /// Clients send commands in any order, and repeat them. The test checks that
    ///
    /// - each command enters the log once,
    /// - the commands of an ordered session enter the log in the order of their sequence numbers,
    /// - a duplicate gets the first reply,
    /// - the leader's copy makes the same decisions as the replica's copy, although the leader's copy has no replies, and
    /// - a snapshot preserves the table.
    #[test]
    fn a_command_enters_once(steps in steps()) {
        let (mut table, mut working) = (SessionTable::default(), Sessions::default());
        let mut entered: BTreeMap<(u64, u64), u64> = BTreeMap::new();
        let mut orders = BTreeMap::new();
        let mut highest: BTreeMap<u64, u64> = BTreeMap::new();
        let (mut time, mut index) = (0, 0);
        for step in steps {
            match step {
                Step::Pass { millis } => time += millis * 1_000_000,
                Step::Open { order } => {
                    table.advance(time);
                    working.advance(time);
                    let name = if order == Order::Unordered { orders.len().to_string() } else { String::new() };
                    let opened = table.open(&opening(&name, order), time, Refuse);
                    prop_assert_eq!(opened, working.open(&opening(&name, order), time, Refuse).0);
                    let Opened::Session(session) = opened else { panic!("a new session is {opened:?}") };
                    prop_assert!(orders.insert(session, order).is_none(), "an id was given twice");
                }
                Step::Send { session, sequence, window } => {
                    let number = number(session, sequence, window);
                    table.advance(time);
                    working.advance(time);
                    let admission = table.admit(number, Refuse);
                    prop_assert_eq!(admission, working.admit(number, Refuse));
                    prop_assert!(orders.contains_key(&session) || admission == Admission::Expired);
                    if admission == Admission::New {
                        index += 1;
                        prop_assert!(entered.insert((session, sequence), index).is_none(), "it entered twice");
                        let before = highest.insert(session, sequence).unwrap_or(0);
                        prop_assert!(orders[&session] == Order::Unordered || sequence > before);
                        table.keep(number, time, index, &index.to_le_bytes(), Refuse);
                        working.enter(number, time, Refuse);
                    }
                    if admission == Admission::Duplicate {
                        let first = entered[&(session, sequence)];
                        prop_assert_eq!(table.kept(number, None), Kept::Reply(first, first.to_le_bytes().to_vec().into()));
                    }
                }
            }
            prop_assert_eq!(table.sessions(), &working);
        }
        let mut bytes = Vec::new();
        crate::format::codec::write_to(&table, &mut bytes).unwrap();
        let again: SessionTable = crate::format::codec::read_from(&mut &bytes[..]).unwrap();
        prop_assert_eq!(again, table);
    }
}
