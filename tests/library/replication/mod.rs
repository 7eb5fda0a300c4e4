//! Tests of replicas: logs, snapshots, followers that are behind, and disks that fail.

mod closed_port;
mod crash_during_install;
mod damaged_snapshot;
mod durability;
mod fetched_snapshots;
mod former_leaders;
mod large_states;
mod lazy_followers;
mod log_purge;
mod lost_stream_end;
mod snapshot_catch_up;
mod slow_links;
mod spare_follower;
