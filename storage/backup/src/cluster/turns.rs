//! Asks the nodes in turn, and does not wait for one that has gone silent.
//!
//! A call may rightly take long, so its timeout is generous. But a node that is paused, or whose machine has vanished, closes no
//! connection, and would hold up an archive for all that time. So a node that is slow to answer is also asked for its status. If it
//! does not even answer that, the next node gets its turn. Only when no other node can help do the silent ones get their full time.

use std::time::Duration;

use lovebird_core::ports::runtime;

use super::Cluster;
use crate::lock;

/// The bounds of the time after which a node counts as silent.
pub(super) const SILENCE_MIN: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Each answer in time shortens that time by this fraction.
const SILENCE_DECAY: u32 = 16;

impl Cluster {
    /// The first answer, or the errors of all nodes.
    pub(super) async fn ask_in_turn<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        addresses: Vec<String>,
        ask: impl Fn(String) -> F,
    ) -> Result<T, Vec<E>> {
        let mut errors = Vec::new();
        let mut silent = Vec::new();
        for address in &addresses {
            let outcome = tokio::select! {
                biased;
                outcome = ask(address.clone()) => Some(outcome),
                () = self.until_silent(address), if addresses.len() > 1 => None,
            };
            match outcome {
                Some(Ok(answer)) => {
                    self.adapt_silence(|time| time - time / SILENCE_DECAY);
                    return Ok(answer);
                }
                Some(Err(error)) => errors.push(error),
                None => {
                    self.suspect(address);
                    silent.push(address);
                }
            }
        }
        for address in silent {
            match ask(address.clone()).await {
                Ok(answer) => {
                    // The node was only slow, or the link to it is.
                    self.adapt_silence(|time| time * 2);
                    return Ok(answer);
                }
                Err(error) => errors.push(error),
            }
        }
        Err(errors)
    }

    /// Returns when the node has let a request for its status go unanswered. An error is an answer, too.
    async fn until_silent(&self, address: &str) {
        loop {
            let silence = *lock(&self.silence);
            runtime::sleep(silence / 2).await;
            if runtime::timeout(silence, self.node(address).status(0)).await.is_err() {
                return;
            }
        }
    }

    fn adapt_silence(&self, change: impl FnOnce(Duration) -> Duration) {
        let mut silence = lock(&self.silence);
        *silence = change(*silence).clamp(SILENCE_MIN, SILENCE_MAX);
    }
}
