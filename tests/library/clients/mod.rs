//! Tests of clients: sessions, retries, queries, and batches of commands.

mod batching;
mod command_retries;
mod discovery;
mod error_statuses;
mod failover_and_limits;
mod permissions;
mod propose_all;
mod query_retries;
mod raft_groups;
mod reads;
mod sessions;
mod refusals;
mod read_rounds;
