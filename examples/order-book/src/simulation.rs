//! The scenario for the simulator: traders place and cancel orders around one price.
//!
//! An auditor keeps a plain list of orders, and updates it only from the reports. It checks each report against the rules. After each
//! record, its list must equal the book.

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use lovebird::{Context, StateMachine};
use lovebird_simulation::plan::Rng;
use lovebird_simulation::run::Scenario;
use lovebird_simulation::workload::{CheckInput, WakeInput, Workload};
use order_book::service::{Answer, Book, Command, Event, Order, Query, Side};

pub fn main() -> ExitCode {
    lovebird_simulation::command::main(&[Scenario::replicated::<Traders>("order-book")])
}

struct Traders;

impl Workload for Traders {
    type Machine = Book;
    type Proposal = Command;
    type Notes = Auditor;

    fn machine() -> Book {
        Book::default()
    }

    fn next(_client: u64, rng: &mut Rng) -> Command {
        // With so few ids, cancels often find their order, and the whole book fits into one answer.
        let id = format!("order-{}", rng.below(20));
        if rng.once_in(4) {
            return Command::Cancel { id };
        }
        let (price, quantity) = (rng.between(98, 103), rng.below(10));
        let lifetime = *rng.one_of(&[0, 5, 300, 1000, 5000, u64::MAX]);
        let side = *rng.one_of(&[Side::Buy, Side::Sell]);
        Command::Place { id, side, price, quantity, lifetime: Duration::from_millis(lifetime) }
    }

    fn query(_client: u64, rng: &mut Rng) -> Query {
        Query::Best(*rng.one_of(&[Side::Buy, Side::Sell]))
    }

    fn check(input: &CheckInput<'_, Self>, auditor: &mut Auditor) -> Result<(), String> {
        auditor.audit(input.machine, input.context)
    }

    fn check_wake(input: &WakeInput<'_, Self>, auditor: &mut Auditor) -> Result<(), String> {
        auditor.audit(input.machine, input.context)
    }
}

#[derive(Default)]
struct Auditor {
    /// The open orders, the oldest one first.
    orders: Vec<Order>,
    last_report: u64,
}

impl Auditor {
    fn audit(&mut self, book: &Book, context: &Context) -> Result<(), String> {
        let Answer::Reports(reports) = book.query(context, Query::Reports { from: self.last_report + 1 })
        else {
            return Err("expected reports".into());
        };
        for report in reports {
            self.last_report += 1;
            if report.number != self.last_report || self.follow(&report.event, context.time()).is_none() {
                return Err(format!("{report:?} breaks the rules; the open orders are {:?}", self.orders));
            }
        }
        let [buys, sells] = [Side::Buy, Side::Sell].map(|side| self.ranked(side));
        if buys.first().zip(sells.first()).is_some_and(|(buy, sell)| buy.price >= sell.price) {
            return Err(format!("{:?} and {:?} should have traded", buys[0], sells[0]));
        }
        for (side, expected) in [(Side::Buy, buys), (Side::Sell, sells)] {
            let answer = book.query(context, Query::Best(side));
            if !matches!(&answer, Answer::Orders(orders) if *orders == expected) {
                return Err(format!("the book has {answer:?}, but the reports lead to {expected:?}"));
            }
        }
        if book.next_wake() != self.orders.iter().map(|order| order.expires).min() {
            return Err("the timer is not set to the first expiry".into());
        }
        Ok(())
    }

    /// Updates the list. Returns `None` if the event breaks a rule.
    fn follow(&mut self, event: &Event, now: SystemTime) -> Option<()> {
        match event {
            Event::Placed(order) => self.orders.push(order.clone()),
            Event::Traded { maker, taker, price, quantity } => {
                let taker = self.orders.last().filter(|order| order.id == *taker)?.clone();
                let (best, is_within_limit) = match taker.side {
                    Side::Buy => (self.ranked(Side::Sell), *price <= taker.price),
                    Side::Sell => (self.ranked(Side::Buy), *price >= taker.price),
                };
                best.first()
                    .filter(|best| best.id == *maker && best.price == *price && best.expires > now)?;
                is_within_limit.then_some(())?;
                for order in self.orders.iter_mut().filter(|order| order.id == *maker || order.id == taker.id)
                {
                    order.quantity = order.quantity.checked_sub(*quantity)?;
                }
                self.orders.retain(|order| order.quantity > 0);
            }
            Event::Cancelled { id } => {
                self.orders.remove(self.orders.iter().position(|order| order.id == *id)?);
            }
            Event::Expired { id } => {
                self.orders
                    .remove(self.orders.iter().position(|order| order.id == *id && order.expires <= now)?);
            }
        }
        Some(())
    }

    /// The orders of one side, the best price first. The sort is stable, so older orders stay in front.
    fn ranked(&self, side: Side) -> Vec<Order> {
        let mut orders: Vec<Order> = self.orders.iter().filter(|order| order.side == side).cloned().collect();
        orders.sort_by(|a, b| if side == Side::Buy { b.price.cmp(&a.price) } else { a.price.cmp(&b.price) });
        orders
    }
}
