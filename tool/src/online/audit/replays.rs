//! Lets the nodes replay their history, and compares the results.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use futures_util::future::try_join_all;
use lovebird::history::difference;
use lovebird::operations::OperatorError;
use lovebird::status::Status;
use lovebird::{NodeId, Operator};
use lovebird_core::ports::transport::{HistoryReply, Question, RecordText};
use serde_json::json;

use crate::online::history::unfit;
use crate::output::{Answer, Output};

/// A node may delete its oldest history during a search. The search then begins again, at most this often.
const ATTEMPTS_MAX: u32 = 3;

pub(super) struct Replays<'a> {
    pub(super) nodes: &'a BTreeMap<NodeId, (Status, Operator)>,
    pub(super) output: Mutex<&'a mut Output>,
}

/// The result of the replays of the records from `first` to `last`.
pub(super) struct Replayed {
    pub(super) nodes: Vec<NodeId>,
    pub(super) first: u64,
    pub(super) last: u64,
    /// The first record that differs, on two nodes. The first node has the more common result.
    pub(super) difference: Option<[(NodeId, RecordText); 2]>,
}

/// How the live state of one node differs from a replay on another node.
pub(super) struct States {
    pub(super) index: u64,
    pub(super) lines: String,
    pub(super) is_cut: bool,
}

enum Interruption {
    /// A node's history now begins at this log index.
    NotKept(NodeId, u64),
    Failed(OperatorError),
}

impl Replays<'_> {
    async fn ask(&self, node: NodeId, question: Question) -> Result<HistoryReply, Interruption> {
        let progress = |index| {
            let text = format!("node {node} replays its history: at log index {index}");
            let progress = Answer { text, json: json!({ "node": node, "index": index }) };
            self.output.lock().unwrap_or_else(PoisonError::into_inner).progress(&progress);
        };
        let silent = || Interruption::Failed(OperatorError::Refused(format!("node {node} does not answer")));
        let (_, operator) = self.nodes.get(&node).ok_or_else(silent)?;
        match operator.history(question, &progress).await.map_err(Interruption::Failed)? {
            HistoryReply::NotKept { first, .. } => Err(Interruption::NotKept(node, first)),
            reply => Ok(reply),
        }
    }

    /// Replays the history that `nodes` have in common, at most up to `last`. `None` if they have none in common.
    pub(super) async fn compare(
        &self,
        nodes: &[NodeId],
        last: Option<u64>,
    ) -> Result<Option<Replayed>, OperatorError> {
        let statuses = || nodes.iter().map(|node| &self.nodes[node].0);
        let mut after = statuses().filter_map(|status| Some(status.history?.first)).max().unwrap_or(0);
        let last = statuses().map(|status| status.applied).chain(last).min().unwrap_or(0);
        for _ in 0..ATTEMPTS_MAX {
            if nodes.len() < 2 || after >= last {
                break;
            }
            match self.first_difference(nodes, after, last).await {
                Ok(difference) => {
                    return Ok(Some(Replayed { nodes: nodes.to_vec(), first: after + 1, last, difference }));
                }
                Err(Interruption::NotKept(_, first)) => after = first,
                Err(Interruption::Failed(error)) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Two nodes that differ in the records after `after`, up to `last`. The first one has the more common result.
    async fn differing(
        &self,
        nodes: &[NodeId],
        after: u64,
        last: u64,
    ) -> Result<Option<[NodeId; 2]>, Interruption> {
        let digest = async |node: &NodeId| match self.ask(*node, Question::Digest { after, last }).await? {
            HistoryReply::Digest(digest) => Ok((*node, digest)),
            _ => Err(Interruption::Failed(unfit())),
        };
        let digests = try_join_all(nodes.iter().map(digest)).await?;
        let votes = |digest: u64| digests.iter().filter(|(_, other)| *other == digest).count();
        let common = digests.iter().rev().max_by_key(|(_, digest)| votes(*digest));
        Ok(common.and_then(|(sound, common)| {
            Some([*sound, digests.iter().find(|(_, digest)| digest != common)?.0])
        }))
    }

    /// Halves the range until one record is left.
    async fn first_difference(
        &self,
        nodes: &[NodeId],
        mut after: u64,
        mut last: u64,
    ) -> Result<Option<[(NodeId, RecordText); 2]>, Interruption> {
        let Some(mut pair) = self.differing(nodes, after, last).await? else { return Ok(None) };
        while last - after > 1 {
            let middle = after + (last - after) / 2;
            match self.differing(nodes, after, middle).await? {
                Some(earlier) => (pair, last) = (earlier, middle),
                None => after = middle,
            }
        }
        let record = async |node| match self.ask(node, Question::Record { index: last }).await? {
            HistoryReply::Record(record) => Ok((node, record)),
            _ => Err(Interruption::Failed(unfit())),
        };
        Ok(Some([record(pair[0]).await?, record(pair[1]).await?]))
    }

    /// Compares the live state of `suspect` with a replay on `sound`. The error says why that is not possible.
    pub(super) async fn states(&self, sound: NodeId, suspect: NodeId) -> Result<States, String> {
        let state = async |node, index| match self.ask(node, Question::State { index }).await {
            Ok(HistoryReply::State { index, text, is_cut }) => Ok((index, text, is_cut)),
            Ok(_) => Err(unfit().to_string()),
            Err(Interruption::Failed(error)) => Err(error.to_string()),
            Err(Interruption::NotKept(node, first)) => Err(format!(
                "the history of node {node} begins only at log index {first}; `NodeBuilder::keep` keeps more"
            )),
        };
        let (index, found, is_found_cut) = state(suspect, None).await?;
        let (_, expected, is_cut) = state(sound, Some(index)).await?;
        Ok(States { index, lines: difference(&expected, &found), is_cut: is_cut || is_found_cut })
    }
}
