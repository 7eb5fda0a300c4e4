//! Wrong clocks, leases across a restart, and distant or slow nodes.

#[path = "../../../examples/leases/service.rs"]
mod service;

mod failover;
mod leader_lease;
mod log_time;
mod outages;
mod slow_nodes;
mod wrong_clock;
