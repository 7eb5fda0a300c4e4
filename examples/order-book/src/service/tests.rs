//! Tests of the rules. They need no cluster.

use super::Side::{Buy, Sell};
use super::*;

fn time(second: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(second)
}

/// These tests have one record per second, so the log index is also the time.
fn at(second: u64) -> Context {
    Context::for_test(second, time(second))
}

/// An order that lives for a day.
fn place(id: &str, side: Side, quantity: u64, price: u64) -> Command {
    Command::Place { id: id.into(), side, price, quantity, lifetime: Duration::from_secs(DAY) }
}

const DAY: u64 = 24 * 3600;

fn trades(reply: Reply) -> Vec<String> {
    let describe = |report: Report| match report.event {
        Event::Traded { maker, price, quantity, .. } => Some(format!("{maker}: {quantity} at {price}")),
        _ => None,
    };
    reply.unwrap().into_iter().filter_map(describe).collect()
}

#[test]
fn the_best_price_trades_first_and_then_the_oldest_order() {
    for (makers, takers, [best, second, too_far]) in
        [(Sell, Buy, [99, 100, 101]), (Buy, Sell, [101, 100, 99])]
    {
        let mut book = Book::default();
        for (index, (id, price)) in
            (1..).zip([("far", too_far), ("old", second), ("new", second), ("best", best)])
        {
            book.apply(&at(index), place(id, makers, 5, price)).unwrap();
        }
        let reply = book.apply(&at(5), place("first", takers, 7, 100));
        assert_eq!(trades(reply), [format!("best: 5 at {best}"), "old: 2 at 100".into()]);
        // The rest of `old` has kept its place.
        let reply = book.apply(&at(6), place("second", takers, 10, 100));
        assert_eq!(trades(reply), ["old: 3 at 100", "new: 5 at 100"]);
        let left: Vec<_> = book.orders.values().map(|order| (order.id.as_str(), order.quantity)).collect();
        assert_eq!(left, [("far", 5), ("second", 2)]);
    }
}

#[test]
fn a_cancelled_order_does_not_trade_and_has_no_timer() {
    let mut book = Book::default();
    book.apply(&at(1), place("a", Sell, 5, 100)).unwrap();
    book.apply(&at(2), Command::Cancel { id: "a".into() }).unwrap();
    assert_eq!(book.next_wake(), None);
    assert_eq!(book.apply(&at(3), Command::Cancel { id: "a".into() }), Err(Refusal::NoSuchOrder));
    assert!(trades(book.apply(&at(4), place("b", Buy, 5, 100))).is_empty());
}

#[test]
fn an_order_expires_even_if_a_command_overtakes_its_wake() {
    let mut book = Book::default();
    book.apply(&at(1), place("a", Sell, 5, 100)).unwrap();
    assert_eq!(book.next_wake(), Some(time(DAY + 1)));
    assert!(trades(book.apply(&at(DAY + 1), place("b", Buy, 5, 100))).is_empty());
    assert_eq!(book.reports[&2].event, Event::Expired { id: "a".into() });
}

#[test]
fn hostile_commands_do_no_harm() {
    let mut book = Book::default();
    let endless =
        Command::Place { id: "a".into(), side: Buy, price: 1, quantity: 1, lifetime: Duration::MAX };
    assert_eq!(book.apply(&at(1), endless), Err(Refusal::TooLong));
    assert_eq!(book.apply(&at(2), place("a", Buy, 0, 1)), Err(Refusal::NoQuantity));
    book.apply(&at(3), place("a", Buy, u64::MAX, u64::MAX)).unwrap();
    assert_eq!(book.apply(&at(4), place("a", Sell, 1, 1)), Err(Refusal::Duplicate));
    assert_eq!(trades(book.apply(&at(5), place("b", Sell, u64::MAX, 0))).len(), 1);
    for number in 0..ORDERS_MAX as u64 {
        book.apply(&at(6 + number), place(&number.to_string(), Buy, 1, 1)).unwrap();
    }
    assert_eq!(book.apply(&at(DAY), place("c", Buy, 1, 1)), Err(Refusal::Full));
}

#[test]
fn the_book_keeps_only_its_latest_reports() {
    let mut book = Book::default();
    for _ in 0..=REPORTS_KEPT {
        book.report(Event::Cancelled { id: String::new() });
    }
    assert_eq!((book.reports.len(), book.reports.keys().next()), (REPORTS_KEPT, Some(&2)));
}
