//! The state machine. A new order trades with the best orders of the other side, at their prices. Its rest stays in the book.
//!
//! A subscriber of the log sees the commands, but not their effects. So the book also keeps its latest events, and clients ask for them.
//!
//! Prices and quantities are whole numbers, such as cents and pieces. The book never adds or multiplies them, so they cannot overflow.

use std::time::{Duration, SystemTime};

use imbl::OrdMap;
use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

/// The longest lifetime. Without a limit, `time + duration` could panic, and a panic in `apply` stops every node.
pub const LIFETIME_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The longest id of an order.
pub const ID_BYTES_MAX: usize = 64;
/// The most orders on one side. This also limits the trades of one command, and so the size of its reply.
pub const ORDERS_MAX: usize = 5_000;
/// The number of events that the book keeps.
pub const REPORTS_KEPT: usize = 20_000;
/// The number of orders or reports in one answer.
pub const PAGE: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Side {
    Buy,
    Sell,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Places a limit order. No other order in the book may have this id.
    Place { id: String, side: Side, price: u64, quantity: u64, lifetime: Duration },
    /// Removes the rest of an order.
    Cancel { id: String },
}

/// The events that the command has caused.
pub type Reply = Result<Vec<Report>, Refusal>;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("the id or the lifetime is too long")]
    TooLong,
    #[error("the quantity must be at least 1")]
    NoQuantity,
    #[error("an order with this id is already in the book")]
    Duplicate,
    #[error("this side of the book is full")]
    Full,
    #[error("no order with this id is in the book")]
    NoSuchOrder,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    /// The best orders of one side, the best one first.
    Best(Side),
    /// The oldest reports whose number is at least `from`.
    Reports { from: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    Orders(Vec<Order>),
    Reports(Vec<Report>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Order {
    pub id: String,
    pub side: Side,
    pub price: u64,
    /// The quantity that has not traded yet.
    pub quantity: u64,
    /// The log index of the `Place`.
    pub placed: u64,
    pub expires: SystemTime,
}

/// An event with its number: 1, 2, 3, … without gaps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub number: u64,
    pub event: Event,
}

/// The trades of a new order follow its `Placed`. The new order is the `taker`, and the order from the book is the `maker`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    Placed(Order),
    Traded { maker: String, taker: String, price: u64, quantity: u64 },
    Cancelled { id: String },
    Expired { id: String },
}

/// The state. Each order is in `orders`, in `expiries`, and in `buys` or `sells`. Only `insert` and `remove` change these four.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Book {
    orders: OrdMap<String, Order>,
    buys: OrdMap<Rank, String>,
    sells: OrdMap<Rank, String>,
    expiries: OrdMap<(SystemTime, u64), String>,
    reports: OrdMap<u64, Report>,
}

/// The layout of a snapshot. A later version can add another layout.
#[derive(Serialize, Deserialize)]
pub enum Saved {
    V1(Book),
}

/// Sorts the orders of one side: the best price first, and then the oldest order.
type Rank = (u64, u64);

impl Order {
    fn rank(&self) -> Rank {
        match self.side {
            Side::Buy => (u64::MAX - self.price, self.placed),
            Side::Sell => (self.price, self.placed),
        }
    }
}

impl Book {
    fn side(&self, side: Side) -> &OrdMap<Rank, String> {
        if side == Side::Buy { &self.buys } else { &self.sells }
    }

    fn side_mut(&mut self, side: Side) -> &mut OrdMap<Rank, String> {
        if side == Side::Buy { &mut self.buys } else { &mut self.sells }
    }

    /// Puts the rest of an order into the book, if there is a rest.
    fn insert(&mut self, order: Order) {
        if order.quantity > 0 {
            self.side_mut(order.side).insert(order.rank(), order.id.clone());
            self.expiries.insert((order.expires, order.placed), order.id.clone());
            self.orders.insert(order.id.clone(), order);
        }
    }

    fn remove(&mut self, id: &str) -> Option<Order> {
        let order = self.orders.remove(id)?;
        self.side_mut(order.side).remove(&order.rank());
        self.expiries.remove(&(order.expires, order.placed));
        Some(order)
    }

    /// Removes the best order of the other side, if `taker` accepts its price.
    fn remove_match(&mut self, taker: &Order) -> Option<Order> {
        let (other_side, prices) = match taker.side {
            Side::Buy => (Side::Sell, 0..=taker.price),
            Side::Sell => (Side::Buy, taker.price..=u64::MAX),
        };
        let (_, id) = self.side(other_side).get_min().cloned()?;
        if prices.contains(&self.orders[&id].price) { self.remove(&id) } else { None }
    }

    fn place(&mut self, mut taker: Order) -> Vec<Report> {
        let mut reports = vec![self.report(Event::Placed(taker.clone()))];
        while taker.quantity > 0
            && let Some(mut maker) = self.remove_match(&taker)
        {
            let (price, quantity) = (maker.price, maker.quantity.min(taker.quantity));
            maker.quantity -= quantity;
            taker.quantity -= quantity;
            let trade = Event::Traded { maker: maker.id.clone(), taker: taker.id.clone(), price, quantity };
            reports.push(self.report(trade));
            self.insert(maker);
        }
        self.insert(taker);
        reports
    }

    fn report(&mut self, event: Event) -> Report {
        let number = self.reports.get_max().map_or(1, |(last, _)| last + 1);
        let report = Report { number, event };
        self.reports.insert(number, report.clone());
        self.reports.remove(&number.saturating_sub(REPORTS_KEPT as u64));
        report
    }
}

impl StateMachine for Book {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;
    type Snapshot = Saved;

    fn apply(&mut self, context: &Context, command: Command) -> Reply {
        // A command can overtake the wake of a very short-lived order. An order must never trade after its end, so handle that timer first.
        self.wake(context);
        match command {
            Command::Place { id, side, price, quantity, lifetime } => {
                if id.len() > ID_BYTES_MAX || lifetime > LIFETIME_MAX {
                    return Err(Refusal::TooLong);
                }
                if quantity == 0 {
                    return Err(Refusal::NoQuantity);
                }
                if self.orders.contains_key(&id) {
                    return Err(Refusal::Duplicate);
                }
                if self.side(side).len() >= ORDERS_MAX {
                    return Err(Refusal::Full);
                }
                let (placed, expires) = (context.index(), context.time() + lifetime);
                Ok(self.place(Order { id, side, price, quantity, placed, expires }))
            }
            Command::Cancel { id } => {
                self.remove(&id).ok_or(Refusal::NoSuchOrder)?;
                Ok(vec![self.report(Event::Cancelled { id })])
            }
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.expiries.get_min().map(|((expires, _), _)| *expires)
    }

    fn wake(&mut self, context: &Context) {
        while let Some(((expires, _), id)) = self.expiries.get_min().cloned()
            && expires <= context.time()
        {
            self.remove(&id);
            self.report(Event::Expired { id });
        }
    }

    fn query(&self, _: &Context, query: Query) -> Answer {
        match query {
            Query::Best(side) => Answer::Orders(
                self.side(side).values().take(PAGE).map(|id| self.orders[id].clone()).collect(),
            ),
            Query::Reports { from } => Answer::Reports(
                self.reports.range(from..).take(PAGE).map(|(_, report)| report.clone()).collect(),
            ),
        }
    }

    fn snapshot(&self, _version: u32) -> Saved {
        Saved::V1(self.clone())
    }

    fn restore(&mut self, _version: u32, Saved::V1(book): Saved) {
        *self = book;
    }
}

#[cfg(test)]
mod tests;
