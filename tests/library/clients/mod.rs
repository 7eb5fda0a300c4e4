//! Tests of clients: sessions, retries, queries, and batches of commands.

mod batching;
mod command_retries;
mod discovery;
mod error_statuses;
mod failover_and_limits;
mod key_budgets;
mod key_memory;
mod keyed_batches;
mod local_reads;
mod named_calls;
mod once_keys;
mod permissions;
mod propose_all;
mod query_retries;
mod raft_groups;
mod reads;
mod sessions;
mod refusals;
mod read_rounds;

/// A program can run an operator's calls in a task.
const _: fn(&lovebird::Operator, lovebird::shards::Arrangement) = |operator, arrangement| {
    fn is_send(_: impl Send) {}
    is_send((operator.statuses(), operator.reports(), operator.groups(), operator.directory()));
    is_send((operator.key_usage(), operator.raise_key_budgets(Default::default())));
    is_send((
        operator.hand_over(None),
        operator.arrange(arrangement),
        operator.take_snapshot(),
        operator.export(),
    ));
};
