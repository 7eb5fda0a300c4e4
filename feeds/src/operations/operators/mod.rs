//! What operators see of the feeds, and what they can order.

mod node;
mod deletion;
mod orders;
mod at_fork;

use futures_util::future::try_join_all;
use lovebird_core::client::operator::{Operator, OperatorError};
use lovebird_core::format::codec::{Bincode, Codec, Data};
use lovebird_core::ports::runtime;
use serde::{Deserialize, Serialize};

use crate::delivery::registry::Order;
use crate::delivery::status::FeedStatus;
use crate::{Kind, Mode, Start};
pub(crate) use deletion::reason_to_keep;
pub(crate) use node::{answer, publish_figures};
pub(crate) use orders::obey;

/// A reset of one group can take a second.
const RESETS_AT_ONCE: usize = 32;

/// A new release adds a variant if it needs another answer.
#[derive(Serialize, Deserialize)]
enum Question {
    Status { is_fresh: bool },
}

#[derive(Serialize, Deserialize)]
struct Change {
    feed: String,
    id: u64,
    order: Order,
}

/// A change with a further field, which an older release refuses for its length.
#[derive(Serialize, Deserialize)]
struct ResetAtFork {
    change: Change,
    is_at_fork: bool,
}

/// Looks at the feeds of a cluster, and changes them. A change is durable when its call returns. Each pump follows it within a moment, after
/// its present delivery.
///
/// All changes fail with [`OperatorError::Refused`] if the feed does not exist, or is a view.
#[derive(Clone, Copy, Debug)]
pub struct FeedOperator<'a>(&'a Operator);

#[allow(clippy::missing_errors_doc, reason = "the type says it")]
impl<'a> FeedOperator<'a> {
    /// Uses this operator's nodes and timeout.
    pub fn new(operator: &'a Operator) -> Self {
        FeedOperator(operator)
    }

    /// All feeds of the cluster, and the views of the first node that answers.
    pub async fn status(self) -> Result<Vec<FeedStatus>, OperatorError> {
        self.ask(true).await
    }

    /// Like [`FeedOperator::status`], but wakes no group. The answer may lack the latest changes.
    pub async fn glance(self) -> Result<Vec<FeedStatus>, OperatorError> {
        self.ask(false).await
    }

    async fn ask(self, is_fresh: bool) -> Result<Vec<FeedStatus>, OperatorError> {
        decode(&self.0.ask_extension(encode(&Question::Status { is_fresh })).await?)
            .map_err(OperatorError::Refused)
    }

    /// Stops the deliveries. The feed still holds the log, up to its cap.
    pub async fn pause(self, feed: &str) -> Result<(), OperatorError> {
        self.order(feed, Order::Pause).await
    }

    /// Ends a pause. A feed that waits after a failure tries again at once.
    pub async fn resume(self, feed: &str) -> Result<(), OperatorError> {
        self.order(feed, Order::Resume).await
    }

    /// Gives up all items of the record at which the feed has stopped. The call is refused for any other record.
    pub async fn skip(self, feed: &str, group: u32, record: u64) -> Result<(), OperatorError> {
        self.order(feed, Order::Skip { group, record }).await
    }

    /// Begins a feed again, in one group or in all in which it is lost. **The destination then gets records a second time, or misses
    /// some.** With [`Start::Now`], it gets every record after this call. [`Start::First`] is refused if a log no longer has its first
    /// record.
    ///
    /// Without a group, the call leaves alone each group that can still deliver all its records once, even if it is paused or failing.
    /// It is refused if no group is lost. A source and a removed feed are always reset as a whole.
    pub async fn reset(self, feed: &str, group: Option<u32>, start: Start) -> Result<(), OperatorError> {
        if group.is_some() {
            return self.order(feed, Order::Reset { group, start }).await;
        }
        let feeds = self.status().await?;
        let Some(status) = feeds.iter().find(|status| status.name == feed && status.kind != Kind::View)
        else {
            return Err(OperatorError::Refused(format!("there is no feed {feed:?} that takes orders")));
        };
        // A source has no groups, and a removed feed has no cursors.
        if status.is_source() || status.mode == Mode::Removed {
            return self.reset_even_healthy(feed, start).await;
        }
        let lost: Vec<u32> = status.groups.iter().filter(|at| at.is_lost).map(|at| at.group).collect();
        if lost.is_empty() {
            return Err(OperatorError::Refused(format!(
                "{feed} is not lost, and a reset makes it skip or repeat records. To accept that, name a shard with --group, or \
                 add --even-healthy for all (in Rust, call `reset_even_healthy`)"
            )));
        }
        if lost.len() == status.groups.len() {
            return self.reset_even_healthy(feed, start).await;
        }
        for groups in lost.chunks(RESETS_AT_ONCE) {
            let reset = |group: u32| self.order(feed, Order::Reset { group: Some(group), start });
            let resets = Vec::from_iter(groups.iter().copied().map(reset));
            try_join_all(resets).await?;
        }
        Ok(())
    }

    /// Like [`FeedOperator::reset`], in all groups. **The healthy ones then skip or repeat records, too.**
    pub async fn reset_even_healthy(self, feed: &str, start: Start) -> Result<(), OperatorError> {
        self.order(feed, Order::Reset { group: None, start }).await
    }

    /// Lets a feed that is lost go on with the first record after the last restore or rescue, in one group or in all in which it is
    /// lost. So it misses no record that was written since. The destination keeps what it has from the records that are gone.
    /// A link that had not come as far as the fork goes on after the last record that any of its targets has.
    pub async fn reset_at_fork(self, feed: &str, group: Option<u32>) -> Result<(), OperatorError> {
        let change = Change::new(feed, Order::Reset { group, start: Start::Now })?;
        self.send(encode(&ResetAtFork { change, is_at_fork: true })).await
    }

    /// Ends a feed, and frees the log that it holds.
    pub async fn remove(self, feed: &str) -> Result<(), OperatorError> {
        self.order(feed, Order::Remove).await
    }

    async fn order(self, feed: &str, order: Order) -> Result<(), OperatorError> {
        self.send(encode(&Change::new(feed, order)?)).await
    }

    async fn send(self, change: bytes::Bytes) -> Result<(), OperatorError> {
        decode::<Result<(), String>>(&self.0.change_extension(change).await?)
            .flatten()
            .map_err(OperatorError::Refused)
    }
}

impl Change {
    fn new(feed: &str, order: Order) -> Result<Change, OperatorError> {
        lovebird_core::format::directory::check_name(feed, 1, None).map_err(OperatorError::Refused)?;
        Ok(Change { feed: feed.to_owned(), id: runtime::random_u64().max(1), order })
    }
}

pub(crate) fn encode(message: &impl Serialize) -> bytes::Bytes {
    Bincode::encode(message).expect("these messages can be encoded").into()
}

pub(crate) fn decode<T: Data>(message: &[u8]) -> Result<T, String> {
    Bincode::decode(message)
        .map_err(|error| format!("the node and its caller run releases whose feeds differ: {error}"))
}
