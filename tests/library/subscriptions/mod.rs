//! Subscribers that follow the log.

mod delivery;
mod purged_records;
mod whole_state;
mod failover;
mod unreadable_state;
mod unread;
