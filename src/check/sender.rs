//! What the function that draws a command can know.

use std::fmt;
use std::marker::PhantomData;
use std::time::SystemTime;

use lovebird_core::service::encoding::Values;

use super::engine::{Knowledge, time_of};
use crate::Service;

/// The client for which [`Workload::commands_with`](super::Workload::commands_with) draws a command.
pub struct Sender<'a, S> {
    knowledge: Knowledge<'a>,
    /// Decides the order of [`Sender::earlier`].
    seed: u64,
    service: PhantomData<fn() -> S>,
}

impl<'a, S: Service> Sender<'a, S> {
    pub(super) fn new(knowledge: Knowledge<'a>, seed: u64) -> Self {
        Sender { knowledge, seed, service: PhantomData }
    }

    /// The present log time. Use it in place of the clock: hours pass in a moment.
    pub fn time(&self) -> SystemTime {
        time_of(self.knowledge.time_ns)
    }

    /// Up to 64 recent commands with their replies, in random order. So `find_map` picks a random one that fits.
    pub fn earlier(&self) -> impl Iterator<Item = (S::Proposal, S::Reply)> + use<'a, S> {
        // The previous release cannot read all values of the next one.
        self.knowledge.shuffled(self.seed).into_iter().filter_map(|exchange| {
            Values::<S>::decode(&exchange.proposal).ok().zip(Values::<S>::decode(&exchange.reply).ok())
        })
    }
}

impl<S> fmt::Debug for Sender<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender").finish_non_exhaustive()
    }
}
