//! Tells the nodes which records a subscriber still needs.

use std::sync::Arc;
use std::time::Duration;

use super::reader::Reader;
use crate::client::operator::OperatorError;
use crate::client::{Nodes, history};
use crate::history::bookmarks::REPORT_INTERVAL;
use crate::ports::metadata_store::Need;
use crate::ports::runtime::{self, Instant, Task};

/// A subscriber that does not move repeats its report at this interval, for members that have missed it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The name of a subscriber, and its last report.
pub(super) struct Registration {
    name: String,
    need: Need,
    at: Instant,
    sending: Option<Task>,
}

impl Registration {
    /// Reports in the background that the subscriber needs the records from `next` on, if a report is due.
    pub(super) fn report(&mut self, nodes: &Arc<Nodes>, next: u64) {
        let now = Instant::now();
        if self.at.until(now) < if next == self.need.next { REPEAT_INTERVAL } else { REPORT_INTERVAL } {
            return;
        }
        (self.need.next, self.at) = (next, now);
        let (nodes, name, need) = (nodes.clone(), self.name.clone(), self.need);
        self.sending = Some(runtime::spawn(async move {
            if let Err(error) = history::register(&nodes, &name, Some(need), REPORT_INTERVAL).await {
                tracing::debug!(%error, name, "cannot report the place of a subscriber");
            }
        }));
    }
}

/// A late report would register the subscriber again after its removal.
impl Drop for Registration {
    fn drop(&mut self) {
        self.sending.iter().for_each(Task::abort);
    }
}

impl Reader {
    pub(super) async fn register(&mut self, name: &str) -> Result<(), OperatorError> {
        let need = Need { next: self.next.max(1), with_outputs: self.with_outputs };
        history::register(&self.nodes, name, Some(need), REPORT_INTERVAL).await?;
        self.registration =
            Some(Registration { name: name.to_owned(), need, at: Instant::now(), sending: None });
        Ok(())
    }
}
