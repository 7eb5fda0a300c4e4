//! Slows down the callers whose commands keep being skipped. Each skip holds up all other writes of the group.
//!
//! Many callers may share a client, such as all HTTP connections of a server, so the client cannot slow its session. It delays only the
//! answer that reports the skip. A caller that waits for its answer then sends less often, and no other caller notices. If that is not enough, the
//! leader slows the whole session.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::client::callers::{CallerId, Delivery};
use crate::client::command::Command;
use crate::format::skip::skipped_replies;
use crate::ports::queue::Queue;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::Outcome;
use crate::ports::transport::refusal::Code;
use crate::replica::guard::RATE_PERIOD;

/// The times at which this client has learnt of its recent skips, the oldest first.
#[derive(Default)]
pub(super) struct Penalty(VecDeque<Instant>);

impl Penalty {
    /// Ends a command that was sent at `sent`. Returns its delivery, unless that is delayed.
    #[inline]
    pub(super) fn finish(
        &mut self,
        queue: &Arc<Queue<Command>>,
        command: Command,
        delivery: Delivery,
        sent: Instant,
    ) -> Option<(CallerId, Delivery)> {
        let pause = match &delivery {
            Delivery::Outcome(outcome) if has_skip(outcome) => {
                self.note(sent, Instant::now(), command.deadline)
            }
            _ => Duration::ZERO,
        };
        let finished = command.into_delivery(delivery);
        if pause.is_zero() {
            return Some(finished);
        }
        let queue = queue.clone();
        runtime::spawn(async move {
            runtime::sleep(pause).await;
            queue.deliver([finished]);
        });
        None
    }

    /// Counts a skip, and returns its delay: the time that it has taken, once for each other recent skip.
    fn note(&mut self, sent: Instant, now: Instant, deadline: Instant) -> Duration {
        while self.0.pop_front_if(|at| at.until(now) >= RATE_PERIOD).is_some() {}
        let others = u32::try_from(self.0.len()).unwrap_or(u32::MAX);
        self.0.push_back(now);
        // The caller must learn of the skip before it gives up.
        sent.until(now).saturating_mul(others).min(now.until(deadline) / 2)
    }
}

fn has_skip(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Committed { replies, .. } => skipped_replies(replies).any(|is_skipped| is_skipped),
        // Such a refusal leaves a gap in the session, so the commands behind it must be sent again.
        Outcome::NotCommitted(refusal) => refusal.code == Code::JustSkipped,
        Outcome::Parts(parts) => parts.iter().any(|part| has_skip(&part.outcome)),
        _ => false,
    }
}
