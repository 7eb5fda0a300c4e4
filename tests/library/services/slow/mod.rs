//! User code that is slow or never returns.

mod apply;
mod blocked_leader;
mod overload;
mod primary;
mod query;
