//! Commands for a cluster with many groups.
//!
//! `map` asks all nodes for their replicas, and combines the answers with the directory. All other modules work on this map.

pub(super) mod map;
mod target;
mod list;
mod wait;
mod arrange;
mod delete;
mod rebalance;
mod holds;
mod history;

pub(super) use arrange::{create, lead, limit, recreate};
pub(super) use delete::delete;
pub(super) use history::add_history;
pub(super) use holds::{Holds, run as holds};
pub(super) use list::{Overview, run as list};
pub(super) use map::{GroupMap, GroupState};
pub(super) use rebalance::{rebalance, stop_rebalance};
pub(super) use target::{Target, check_only_group};
