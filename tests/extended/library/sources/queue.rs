//! An outside system that forgets each change as soon as it may.

use std::sync::{Arc, Mutex, MutexGuard};

use lovebird::sources::{Changes, Connector, Incoming, Lost, RowChange, SourceError, SourceFeed, connect};

use lovebird_tests::services::counts::Owners;
use lovebird_tests::services::shop::{AnyShop, sell};

pub const SOURCE: &str = "import";

/// A page and its owner.
pub type Row = (String, u64);

#[derive(Clone, Default)]
pub struct Queue(Arc<Mutex<State>>);

#[derive(Default)]
pub struct State {
    pub changes: Vec<RowChange<Row>>,
    pub forgotten: usize,
    pub is_down: bool,
    /// The connector never says that it is up to date.
    pub is_busy: bool,
    pub is_after_copy: bool,
    /// The connector asks for a fresh copy until it is released.
    pub needs_copy: bool,
    pub keeps_position: bool,
    pub releases: usize,
    /// The next read blocks its thread until the sender is dropped.
    pub blocker: Option<std::sync::mpsc::Receiver<()>>,
    reads: usize,
}

pub fn row(page: &str, owner: u64) -> Row {
    (page.to_owned(), owner)
}

impl Queue {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub fn insert(&self, numbers: std::ops::Range<u64>) {
        self.state().changes.extend(numbers.map(|number| RowChange::Insert((number.to_string(), number))));
    }

    pub fn incoming(&self) -> Incoming<Queue> {
        let queue = self.clone();
        connect(SOURCE, move || queue.clone())
    }

    pub fn to_shops<S: AnyShop>(&self, name: &str) -> SourceFeed {
        self.incoming().into_groups::<S, _>(name, |change| match change {
            RowChange::Insert((_, number)) => Some(sell([number])),
            _ => None,
        })
    }

    pub fn to_owners(&self) -> SourceFeed {
        self.incoming().into_table::<Owners>("owners", |row| row)
    }
}

impl Connector for Queue {
    type Item = RowChange<Row>;
    type Position = usize;

    const REPORTS_END_OF_COPY: bool = true;

    async fn read(
        &mut self,
        after: Option<usize>,
    ) -> Result<Option<Changes<Self::Item, usize>>, SourceError> {
        let after = after.unwrap_or(0);
        let blocker = self.state().blocker.take();
        if let Some(blocker) = blocker {
            blocker.recv().unwrap_err();
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        let mut state = self.state();
        if state.is_down {
            return Err("the queue is down".into());
        }
        if state.needs_copy {
            return Err(Lost::new("the queue was rebuilt").with_fresh_copy().into());
        }
        if after < state.forgotten {
            return Err(Lost::new("the queue has forgotten it").into());
        }
        state.forgotten = after;
        // No two attempts get the same batch.
        state.reads += 1;
        let items: Vec<_> = state.changes[after..].iter().take(10 + state.reads % 7).cloned().collect();
        let end = if state.keeps_position { after } else { after + items.len() };
        let mut changes = Changes::new(items, end);
        changes.has_more = state.is_busy;
        Ok(Some(if state.is_after_copy { changes.after_copy() } else { changes }))
    }

    async fn release(&mut self, _: usize) -> Result<(), SourceError> {
        let mut state = self.state();
        if state.is_down {
            return Err("the queue is down".into());
        }
        state.forgotten = 0;
        state.needs_copy = false;
        state.releases += 1;
        Ok(())
    }
}
