//! Asks the nodes for an answer that any of them can give, without waiting long for a silent one.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{KnownNode, Nodes};
use crate::collections::{SharedSort, SmallMap};
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::request_stream::no_answer;
use crate::ports::transport::{Endpoint, TransportResult};

/// Timeout for one node's answer. It is longer than the node waits for its leader.
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);

/// After this time without an answer, the next node is asked, too.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

/// A node that has been silent for that long is asked last for this time.
const AVOIDED_FOR: Duration = Duration::from_secs(10);

/// The addresses of the nodes that are asked last, and until when.
#[derive(Default)]
pub(super) struct SlowNodes(Mutex<SmallMap<String, Instant>>);

impl SlowNodes {
    fn put_last(&self, mut nodes: Vec<KnownNode>) -> Vec<KnownNode> {
        let mut slow = lock(&self.0);
        slow.retain(|_, until| *until > Instant::now());
        nodes.shared_sort_by_key(|(address, _)| slow.contains_key(address));
        nodes
    }
}

impl Nodes {
    /// Asks each node once, the preferred one first, until one answers. The error is a sentence.
    pub(in crate::client) async fn first_answer<T, F: Future<Output = TransportResult<T>>>(
        &self,
        call: impl Fn(Arc<dyn Endpoint>) -> F,
    ) -> Result<T, String> {
        let mut unasked = self.slow.put_last(self.all()).into_iter().enumerate();
        let mut asked = FuturesUnordered::new();
        let mut reasons = SmallMap::new();
        loop {
            let mut newest = None;
            if let Some((place, (address, node))) = unasked.next() {
                let calling = call(node.clone());
                asked.push(async move {
                    let answer = runtime::timeout(REPLY_TIMEOUT, self.checked(&*node, calling)).await;
                    (place, answer.unwrap_or_else(|_| Err(no_answer())))
                });
                newest = Some(address);
            }
            let next = match unasked.len() {
                0 => Ok(asked.next().await),
                _ => runtime::timeout(HEDGE_DELAY, asked.next()).await,
            };
            match next {
                Ok(Some((_, Ok(answer)))) => return Ok(answer),
                Ok(Some((place, Err(error)))) => drop(reasons.insert(place, error.to_string())),
                // The later nodes may only say that they do not hold the group.
                Ok(None) => return Err(reasons.into_values().next().unwrap_or_default()),
                Err(_) => lock(&self.slow.0).extend(newest.zip(Some(Instant::now() + AVOIDED_FOR))),
            }
        }
    }
}
