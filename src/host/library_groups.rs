//! Tells the engine how to treat the groups that the library adds for feeds, jobs and Kafka's clients.

use lovebird_core::format::directory::{FEEDS_NAME, JOBS_NAME, KAFKA_NAME};
use lovebird_core::format::identity::NodeId;
use lovebird_core::node::groups::{GroupDefinition, LibraryGroup};

/// A node learns of these groups at its start. So it lacks one only if the cluster has created it since, or no contact has answered.
fn restart_it(node: NodeId) -> String {
    format!("the cluster has had feeds or jobs, but node {node} did not learn that at its start: restart it")
}

const FEEDS: LibraryGroup =
    LibraryGroup { is_created_last: true, is_optional: false, missing_on: restart_it };

const JOBS: LibraryGroup = LibraryGroup { is_created_last: false, ..FEEDS };

const KAFKA: LibraryGroup = LibraryGroup {
    is_created_last: true,
    is_optional: true,
    missing_on: |node| {
        format!(
            "the cluster stores offsets for Kafka's clients, but node {node} cannot: start it with --kafka"
        )
    },
};

/// Marks the definition if it is one of the library's own.
pub(super) fn describe(definition: &mut GroupDefinition) {
    definition.library = match definition.name.as_str() {
        FEEDS_NAME => Some(FEEDS),
        JOBS_NAME => Some(JOBS),
        KAFKA_NAME => Some(KAFKA),
        _ => None,
    };
}
