//! Tests who may take part in a cluster: founders, replaced nodes, copied directories and forged messages.

mod addresses;
mod changes;
mod disk_replacement;
mod embedded;
mod formation;
mod forwarding;
mod hand_overs;
mod impostors;
#[cfg(target_os = "linux")]
mod init;
mod older_releases;
mod lost_majority;
mod older_copies;
mod older_copy_races;
mod restart_after_changes;
mod same_cluster_name;
mod interrupted_changes;
