//! Compares states on disk.

use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::service::Service;

use super::Cluster;

impl<S: Service> Cluster<S> {
    /// Panics if the stores of these replicas differ. Each message begins with `prefix`.
    pub(super) async fn compare_stores(&self, prefix: &str, replicas: Vec<(NodeId, GroupId)>) {
        let mut common = None;
        for (id, group) in replicas {
            let described = self.node(id).describe_store(group).await;
            let (index, text) =
                described.unwrap_or_else(|error| panic!("{prefix}the store of node {id}: {error}"));
            let (other, other_index, expected) = common.get_or_insert_with(|| (id, index, text.clone()));
            assert!(index == *other_index, "{prefix}commands were proposed while the states were compared");
            let [theirs, own] = [&*expected, &text].map(|text| String::from_utf8_lossy(text));
            let difference = || similar::TextDiff::from_lines(&*theirs, &*own).unified_diff().to_string();
            assert!(
                text == *expected,
                "{prefix}nodes {other} and {id} differ at log index {index}:\n{:.2000}",
                difference()
            );
        }
    }
}
