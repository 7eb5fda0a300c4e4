//! Says what an audit has found.

use std::collections::{BTreeMap, BTreeSet};

use lovebird::NodeId;
use lovebird::status::Divergence;
use lovebird_core::ports::transport::RecordText;
use serde_json::{Value, json};

use super::replays::{Replayed, States};
use crate::output::Answer;
use crate::render;

/// The text shows this many lines of the difference between two states. The JSON has all of them.
const LINES_MAX: usize = 60;

#[derive(Default)]
pub(super) struct Report {
    /// The members that took no part.
    pub(super) silent: BTreeSet<NodeId>,
    /// What the nodes have found while they served.
    pub(super) live: Option<Divergence>,
    pub(super) outvoted: BTreeSet<NodeId>,
    pub(super) stopped: BTreeSet<NodeId>,
    /// The other nodes whose replicas do not serve, with their troubles.
    pub(super) parked: BTreeMap<NodeId, Vec<String>>,
    pub(super) replayed: Option<Replayed>,
    pub(super) states: Option<Result<States, String>>,
    /// The further groups with a divergence. `None` if the audit covers only one group.
    pub(super) groups: Option<Vec<String>>,
}

/// The first difference that is known.
struct Finding {
    first: u64,
    last: u64,
    is_of_state: bool,
    command: Option<String>,
    /// The node with the more common result comes first.
    outcomes: [(NodeId, Option<String>); 2],
}

impl Report {
    pub(super) fn has_differences(&self) -> bool {
        self.finding().is_some()
            || !self.parked.is_empty()
            || self.groups.as_ref().is_some_and(|groups| !groups.is_empty())
    }

    /// The two nodes that differ. The one with the more common result comes first.
    pub(super) fn pair(&self) -> Option<[NodeId; 2]> {
        Some(self.finding()?.outcomes.map(|(node, _)| node))
    }

    fn replayed_difference(&self) -> Option<&[(NodeId, RecordText); 2]> {
        self.replayed.as_ref()?.difference.as_ref()
    }

    fn finding(&self) -> Option<Finding> {
        let replayed = self.replayed_difference().map(|records| {
            let RecordText { index, command, .. } = records[0].1.clone();
            let outcomes = records.clone().map(|(node, record)| (node, Some(outcome(record))));
            Finding { first: index, last: index, is_of_state: false, command, outcomes }
        });
        let live = self.live.clone().map(|found| {
            let Divergence { node, other, first, last, is_of_state, command, outcomes, .. } = found;
            let [own, theirs] = outcomes.map_or([None, None], |both| both.map(Some));
            Finding { first, last, is_of_state, command, outcomes: [(node, own), (other, theirs)] }
        });
        let is_rough = |found: &Finding| found.outcomes[0].1.is_none();
        let mut found = live.into_iter().chain(replayed).min_by_key(|found| (found.last, is_rough(found)))?;
        found.outcomes.sort_by_key(|(node, _)| self.outvoted.contains(node));
        Some(found)
    }

    /// `command_line` runs the audit again.
    pub(super) fn answer(&self, command_line: &str) -> Answer {
        let mut parts = match self.finding() {
            Some(found) => {
                let parts =
                    [Some(found.text()), Some(self.verdict()), self.states_text(&found), self.cause(&found)];
                parts.into_iter().flatten().collect()
            }
            None if self.parked.is_empty() => vec![self.agreement()],
            None => Vec::new(),
        };
        for (node, troubles) in &self.parked {
            parts.push(format!("Node {node} does not serve:\n  {}", troubles.join("\n  ")));
        }
        if !self.silent.is_empty() {
            let nodes = render::nodes(self.silent.iter().copied());
            parts.push(format!("Not compared, for lack of an answer: {nodes}."));
        }
        parts.extend(self.groups.as_ref().map(|groups| match groups.first() {
            Some(first) => format!(
                "That was group 0. The replicas of these groups differ: {}.\nLook: {command_line} --group {first}",
                render::first_few(groups)
            ),
            None => "That was group 0. The nodes have found no difference in the other groups. --group replays one of them.".to_owned(),
        }));
        Answer { text: parts.join("\n\n"), json: self.json() }
    }

    fn agreement(&self) -> String {
        let replays = match &self.replayed {
            Some(Replayed { nodes, first, last, .. }) => format!(
                "Replays of the records {first} to {last} give the same replies and events on {}.",
                render::nodes(nodes.iter().copied())
            ),
            None => "Nothing was replayed, because no two nodes have a record in common in their history."
                .to_owned(),
        };
        format!("The nodes have found no difference since their start.\n{replays}")
    }

    fn verdict(&self) -> String {
        let nodes = |ids: &BTreeSet<NodeId>| render::nodes(ids.iter().copied());
        let serves = |node: &NodeId| !self.parked.contains_key(node);
        let serving: BTreeSet<NodeId> = self.outvoted.iter().copied().filter(serves).collect();
        match (self.stopped.is_empty(), self.outvoted.is_empty()) {
            (false, _) => format!("Outvoted by a majority, and stopped: {}.", nodes(&self.stopped)),
            (true, false) if serving.is_empty() => {
                format!("Outvoted by a majority: {}.", nodes(&self.outvoted))
            }
            (true, false) => format!("Outvoted by a majority, but still serving: {}.", nodes(&serving)),
            (true, true) if self.parked.is_empty() => {
                "No majority has outvoted a node. All nodes still serve.".to_owned()
            }
            (true, true) => "No majority has outvoted a node.".to_owned(),
        }
    }

    fn states_text(&self, found: &Finding) -> Option<String> {
        let [(sound, _), (suspect, _)] = found.outcomes;
        let States { index, lines, is_cut } = match self.states.as_ref()? {
            Ok(states) => states,
            Err(reason) => return Some(format!("The states cannot be compared: {reason}.")),
        };
        let cut =
            if *is_cut { "\nThe states are large, so only their beginnings were compared." } else { "" };
        if lines.is_empty() {
            return Some(format!("The states at log index {index} are equal.{cut}"));
        }
        let mut shown: Vec<&str> = lines.lines().take(LINES_MAX + 1).collect();
        if let Some(line) = shown.get_mut(LINES_MAX) {
            *line = "… --json shows all lines";
        }
        Some(format!(
            "The states at log index {index}:\n--- node {sound}\n+++ node {suspect}\n{}{cut}",
            shown.join("\n")
        ))
    }

    /// The commands that let the stopped replicas serve again. `command_line` adds the options for this cluster.
    pub(super) fn advice(&self, command_line: impl Fn(&str) -> String) -> String {
        let repair = |node: &NodeId| {
            format!(
                "\nTo give node {node} the state of the others: {}",
                command_line(&format!("repair {node}"))
            )
        };
        match self.stopped.is_empty() {
            true => String::new(),
            false => {
                self.stopped.iter().map(repair).collect::<String>()
                    + "\nIf its own state is the right one, add --keep-state instead."
            }
        }
    }

    /// What the replays say about the cause.
    fn cause(&self, found: &Finding) -> Option<String> {
        let replayed =
            self.replayed.as_ref().filter(|replayed| replayed.last >= found.last && !found.is_of_state)?;
        let are_states_equal =
            matches!(&self.states, Some(Ok(states)) if states.lines.is_empty() && !states.is_cut);
        let text = match replayed.difference {
            Some(_) => {
                "Replays differ, too. So `apply` is not deterministic, or the nodes run different builds, or their snapshots differ.\n\
                 Look for a `HashMap`, a clock, random numbers, and state that `snapshot` leaves out."
            }
            None if self.stopped.is_empty() && are_states_equal => {
                "Replays agree, and so do the states of these two nodes now; no other state was compared.\n\
                 A restart or a later command may have repaired the state.\n\
                 Or a new build has changed a rule, or `apply` is not always deterministic."
            }
            None if self.outvoted.is_empty() => {
                "Replays agree. So the live state of one node was damaged, or `apply` is not always deterministic."
            }
            None => {
                "Replays agree. So the live state was damaged, for example in memory, or `apply` is not always deterministic."
            }
        };
        Some(text.to_owned())
    }

    fn json(&self) -> Value {
        let finding = self.finding().map(|Finding { first, last, is_of_state, command, outcomes }| {
            let outcomes = outcomes.map(|(node, outcome)| json!({ "node": node, "outcome": outcome }));
            json!({ "first": first, "last": last, "of_state": is_of_state, "command": command, "outcomes": outcomes })
        });
        let replayed = self.replayed.as_ref().map(|Replayed { nodes, first, last, difference }| {
            json!({ "nodes": nodes, "first": first, "last": last, "agree": difference.is_none() })
        });
        let states = self.states.as_ref().map(|states| match states {
            Ok(States { index, lines, is_cut }) => {
                json!({ "index": index, "difference": lines, "cut": is_cut })
            }
            Err(reason) => json!({ "error": reason }),
        });
        json!({
            "difference": finding,
            "outvoted": self.outvoted,
            "stopped": self.stopped.iter().chain(self.parked.keys()).collect::<BTreeSet<_>>(),
            "silent": self.silent,
            "replayed": replayed,
            "states": states,
            "groups": self.groups,
        })
    }
}

impl Finding {
    fn text(&self) -> String {
        let Finding { first, last, is_of_state, command, outcomes: [(sound, expected), (suspect, found)] } =
            self;
        let place = match (is_of_state, first == last) {
            (true, _) => format!("in their whole states at log index {last}"),
            (false, true) => format!("at record {last}"),
            (false, false) => format!("at one of the records {first} to {last}"),
        };
        let mut text = format!("Node {sound} and node {suspect} first differ {place}.");
        if let (Some(expected), Some(found)) = (expected, found) {
            let command = command.as_deref().unwrap_or("(none)");
            text +=
                &format!("\n  command  {command}\n  node {sound:<3} {expected}\n  node {suspect:<3} {found}");
        }
        text
    }
}

fn outcome(RecordText { reply, events, .. }: RecordText) -> String {
    events
        .iter()
        .fold(reply.unwrap_or_else(|| "(a wake)".to_owned()), |text, event| format!("{text}, event {event}"))
}
