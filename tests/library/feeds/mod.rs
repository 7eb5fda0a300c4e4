//! Feeds, links and views.

mod declarations;
mod delivery;
mod failures;
mod holds;
mod lag;
mod leader_tasks;
mod one_node;
mod orders;
mod readers;
mod reasons;
mod renamed;
mod views;
