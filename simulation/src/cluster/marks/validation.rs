//! Refuses a fault that could never happen. A run with such a fault would pass, and prove nothing.

use std::collections::BTreeSet;
use std::fmt;

use lovebird_core::sometimes::points;

use crate::plan::Plan;

#[derive(Debug)]
pub(crate) enum InvalidFault {
    UnknownMark { mark: String, closest: &'static str },
    UnknownAddress { mark: String, address: u64 },
    ZoneOutOfRange,
}

impl fmt::Display for InvalidFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InvalidFault::ZoneOutOfRange => {
                write!(f, "`leader_zone` must be a position in `zones`, counted from 0")
            }
            InvalidFault::UnknownMark { mark, closest } => write!(
                f,
                "unknown mark {mark:?}: no `sometimes!` in this program has this text. The closest is {closest:?}. \
                 The command `coverage --seeds 1` lists all marks"
            ),
            InvalidFault::UnknownAddress { mark, address } => {
                write!(f, "the fault at the mark {mark:?} names node {address}, which the plan does not have")
            }
        }
    }
}

impl std::error::Error for InvalidFault {}

/// Checks that the marks, nodes and clients of a plan's faults exist, and its preferred zone.
pub(crate) fn check_faults(plan: &Plan) -> Result<(), InvalidFault> {
    if plan.leader_zone.is_some_and(|zone| zone >= plan.zones.len()) {
        return Err(InvalidFault::ZoneOutOfRange);
    }
    let nodes = plan.all_nodes();
    let clients = plan.client_addresses();
    for fault in &plan.at_marks {
        check_mark(&fault.mark)?;
        let is_peer = |address: &u64| clients.contains(address) && fault.node != Some(*address);
        let unknown = fault.addresses().find(|address| !nodes.contains(address) && !is_peer(address));
        if let Some(address) = unknown {
            return Err(InvalidFault::UnknownAddress { mark: fault.mark.clone(), address });
        }
    }
    Ok(())
}

/// Checks that this program has a mark with this text.
pub(crate) fn check_mark(mark: &str) -> Result<(), InvalidFault> {
    let known = points().into_iter().map(|point| point.what());
    if known.clone().any(|text| text == mark) {
        return Ok(());
    }
    let closest = known.max_by_key(|text| similarity_percent(text, mark)).unwrap_or_default();
    Err(InvalidFault::UnknownMark { mark: mark.to_owned(), closest })
}

/// The share of the trigrams that occur in both texts.
fn similarity_percent(one: &str, other: &str) -> usize {
    let one: BTreeSet<&[u8]> = one.as_bytes().windows(3).collect();
    let other: BTreeSet<&[u8]> = other.as_bytes().windows(3).collect();
    100 * one.intersection(&other).count() / one.union(&other).count().max(1)
}
