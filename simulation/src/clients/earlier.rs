//! The acknowledged proposals of one client with their replies. The workload creates later proposals and queries from them.

use std::collections::BTreeSet;

use crate::plan::Rng;
use crate::service::TaggedCommand;
use crate::workload::{QueryOf, ReplyOf, Workload};

pub(super) struct Earlier<W: Workload> {
    client: u64,
    replies: Vec<(W::Proposal, ReplyOf<W>)>,
    /// The numbers of these proposals. A proposal with a key may be acknowledged several times.
    numbers: BTreeSet<u64>,
}

impl<W: Workload> Earlier<W> {
    pub(super) fn new(client: u64) -> Self {
        Earlier { client, replies: Vec::new(), numbers: BTreeSet::new() }
    }

    pub(super) fn add(&mut self, proposal: TaggedCommand<W::Proposal>, reply: ReplyOf<W>) {
        if self.numbers.insert(proposal.name.number) {
            self.replies.push((proposal.content, reply));
        }
    }

    pub(super) fn next(&self, rng: &mut Rng) -> W::Proposal {
        W::next_after(self.client, &self.replies, rng)
    }

    pub(super) fn query(&self, rng: &mut Rng) -> QueryOf<W> {
        W::query_after(self.client, &self.replies, rng)
    }
}
