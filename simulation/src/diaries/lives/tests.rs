use std::time::UNIX_EPOCH;

use super::*;

const FIRST: Row = Row {
    cause: Cause::Client(1),
    action: Action::Forward,
    index: 1,
    time: UNIX_EPOCH,
    random: 7,
    position: 0,
    before: 0,
};
const SECOND: Row = Row { cause: Cause::Client(2), action: Action::Nothing, ..FIRST };

fn at(second: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(second)
}

fn delivery() -> Row {
    Row { cause: Cause::Link(FIRST.digest()), ..SECOND }
}

fn after(row: Row, cause: Cause) -> Row {
    Row { cause, index: row.index + 1, position: row.position + 1, before: row.digest(), ..row }
}

/// Group 2 writes `FIRST` in second 3, and group 3 writes `next` in second 5.
fn lives_with(next: Row, second_sent_at: u64) -> Lives {
    let mut lives = Lives::new();
    lives.on_send(2, FIRST.cause, at(1));
    lives.on_send(3, SECOND.cause, at(second_sent_at));
    assert!(lives.on_row(2, FIRST, at(3)).is_ok());
    assert!(lives.on_row(3, next, at(5)).is_ok());
    lives
}

#[test]
fn repeated_foreign_refused_and_misplaced_rows_are_found() {
    let mut lives = lives_with(delivery(), 2);
    let ticket = lives.on_send(2, Cause::Client(3), at(6));
    assert!(lives.on_refusal(ticket, Cause::Client(3)).is_ok());
    assert!(lives.on_refusal(ticket, FIRST.cause).is_err());
    for number in 1..=4 {
        assert!(lives.on_row(2, after(FIRST, Cause::Client(number)), at(7)).is_err(), "{number}");
    }
    lives.on_send(2, Cause::Client(4), at(7));
    let next = after(FIRST, Cause::Client(4));
    assert!(lives.on_row(2, Row { before: 1, ..next }, at(8)).is_err());
    assert!(lives.on_row(2, next, at(8)).is_ok());
}

#[test]
fn wrong_replies_answers_and_events_are_found() {
    let mut lives = lives_with(SECOND, 2);
    let ticket = lives.ticket(2);
    assert!(lives.on_reply(ticket, FIRST.cause, &Committed { index: 1, reply: FIRST }).is_ok());
    assert!(
        lives
            .on_reply(ticket, FIRST.cause, &Committed { index: 1, reply: Row { random: 8, ..FIRST } })
            .is_err()
    );
    let empty =
        |index| Answered { index, answer: Summary { rows: 0, digest: 0, poisons: Vec::new(), version: 1 } };
    assert!(lives.on_answer(ticket, 0, &empty(0)).is_ok());
    assert!(lives.on_answer(ticket, 1, &empty(0)).is_err());
    assert!(lives.on_answer(ticket, 0, &empty(1)).is_err());
    assert!(lives.on_output(2, 1..=1, Some(FIRST), &[FIRST]).is_ok());
    assert!(lives.on_output(2, 1..=2, None, &[]).is_err());
}

#[test]
fn a_point_may_lack_a_concurrent_row_but_not_an_earlier_one() {
    let check = |lives: Lives, time| lives.present().check_instant(&Ends::from([(3, 1)]), Some(at(time)));
    assert!(check(lives_with(SECOND, 2), 9).is_ok());
    assert!(check(lives_with(SECOND, 2), 1).is_err());
    assert!(check(lives_with(SECOND, 4), 9).is_err());
    assert!(check(lives_with(delivery(), 2), 9).is_err());
}

#[test]
fn a_restored_cluster_repeats_its_rows_and_owes_their_effects_once() {
    let mut lives = lives_with(delivery(), 2);
    lives.begin(lives.present().restored(&Ends::from([(2, 1)]), 1));
    assert!(lives.on_row(2, FIRST, at(6)).is_ok());
    assert!(lives.on_row(2, Row { random: 8, ..FIRST }, at(6)).is_err());
    assert_eq!(lives.present().missing_effect(), Some(delivery().cause));
    assert!(lives.on_row(3, delivery(), at(6)).is_err());
    let again = Row { random: 8, ..delivery() };
    assert!(lives.on_row(3, again, at(6)).is_ok());
    assert!(lives.on_row(3, after(again, again.cause), at(6)).is_err());
}

#[test]
fn a_group_without_its_majority_forks_once_and_keeps_what_the_survivors_had() {
    let mut lives = lives_with(SECOND, 2);
    lives.may_lose(2, 1);
    lives.may_lose(3, 0);
    assert!(lives.on_row(2, Row { random: 8, ..FIRST }, at(6)).is_err());
    assert!(lives.on_row(3, delivery(), at(6)).is_ok());
    assert!(lives.on_row(3, SECOND, at(6)).is_err());
}
