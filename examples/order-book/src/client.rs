//! The client. Its feed follows the log, and asks the cluster for new reports only after a new record.

use std::collections::VecDeque;
use std::time::Duration;

use lovebird::subscriptions::{SubscribeError, Subscription};
use lovebird::{Client, ProposeError, QueryError, Read};

use crate::service::{Answer, Book, Command, Order, PAGE, Query, Refusal, Report, Side};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the feed is too far behind: it continues with report {first}")]
    Missed { first: u64 },
    #[error("the answer does not fit the query: use the same build for the client and the nodes")]
    WrongAnswer,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error(transparent)]
    Subscribe(#[from] SubscribeError),
}

/// A handle to the order book. Cheap to clone.
#[derive(Clone, Debug)]
pub struct BookClient(Client<Book>);

impl BookClient {
    /// Wraps a client from `lovebird::connect` or from a node.
    pub fn new(client: Client<Book>) -> Self {
        BookClient(client)
    }

    /// Places a limit order. Returns the report of the order itself, and then its immediate trades. Later trades appear in the feed.
    ///
    /// After [`ProposeError::Unknown`], do not place the order again: it may have traded already. Look for it in the feed.
    pub async fn place(
        &self,
        id: &str,
        side: Side,
        quantity: u64,
        price: u64,
        lifetime: Duration,
    ) -> Result<Vec<Report>, Error> {
        Ok(self.0.propose(Command::Place { id: id.into(), side, price, quantity, lifetime }).await?.reply?)
    }

    /// Removes the rest of an order.
    pub async fn cancel(&self, id: &str) -> Result<(), Error> {
        self.0.propose(Command::Cancel { id: id.into() }).await?.reply?;
        Ok(())
    }

    /// Returns the best orders of one side, the best one first.
    pub async fn best(&self, side: Side) -> Result<Vec<Order>, Error> {
        match self.0.query(Query::Best(side), Read::Linearizable).await?.answer {
            Answer::Orders(orders) => Ok(orders),
            Answer::Reports(_) => Err(Error::WrongAnswer),
        }
    }

    /// Follows the events of the book, from the report with this number. The first report has the number 1.
    pub fn feed(&self, from: u64) -> Feed {
        Feed { client: self.0.clone(), next: from.max(1), arrived: VecDeque::new(), seen: 0, log: None }
    }
}

/// Returns each report once, and in order.
#[derive(Debug)]
pub struct Feed {
    client: Client<Book>,
    /// The number of the next report.
    next: u64,
    arrived: VecDeque<Report>,
    /// The feed has fetched all reports up to this log index.
    seen: u64,
    /// `None` until the feed has caught up with the book.
    log: Option<Subscription<Book>>,
}

impl Feed {
    /// Waits for the next report. After an error or a dropped future, you can call this again.
    pub async fn next(&mut self) -> Result<Report, Error> {
        loop {
            if let Some(first) = self.arrived.front().map(|report| report.number)
                && first > self.next
            {
                self.next = first;
                return Err(Error::Missed { first });
            }
            if let Some(report) = self.arrived.pop_front() {
                self.next += 1;
                return Ok(report);
            }
            self.fetch().await?;
        }
    }

    /// Waits for a record that the feed has not seen, and asks for the new reports.
    async fn fetch(&mut self) -> Result<(), Error> {
        let mut index = self.seen;
        if let Some(log) = &mut self.log {
            while log.next_index() - 1 <= self.seen {
                log.next().await?;
            }
            index = log.next_index() - 1;
        }
        let answered = self.client.query(Query::Reports { from: self.next }, Read::AtLeast(index)).await?;
        let Answer::Reports(reports) = answered.answer else { return Err(Error::WrongAnswer) };
        // After a full page, the book may have more reports.
        if reports.len() < PAGE {
            self.seen = answered.index;
            self.log.get_or_insert_with(|| self.client.subscribe(answered.index + 1).or_state());
        }
        self.arrived = reports.into();
        Ok(())
    }
}
