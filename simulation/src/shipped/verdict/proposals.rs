//! Accounts for each command in the log of a group.
//!
//! Commands carry no ids, and two of them may be equal. An acknowledged one is found by its log index. The others are
//! counted: the log must have each delivery of a link, and beyond that only proposals whose outcome is unknown.

use std::collections::BTreeMap;

use bytes::Bytes;
use lovebird::check::engine::Types;
use lovebird::check::engine::diff::abridge;
use lovebird_core::service::outline::Outline;

use super::Breach;
use super::compare::{reply_in, value_of};
use super::links::Delivery;
use crate::check::Invariant;
use crate::shipped::recording::{Fate, History, RecordedGroup};

/// The proposals in a log that are not accounted for, by their log indexes.
type Open<'a> = BTreeMap<u64, &'a Bytes>;

pub(super) fn check(group: &RecordedGroup, deliveries: Vec<Delivery>) -> Result<(), Breach> {
    // A job's log has batches of inputs, and may have some twice. Its state machine drops these.
    if group.family.is_job() {
        return Ok(());
    }
    let history = group.history();
    let proposals =
        history.records.iter().filter_map(|record| Some((record.place.index, history.proposal_of(record)?)));
    let mut open = proposals.collect();
    take_acknowledged(group, &history, &mut open)?;
    count_others(group, &history, open, deliveries)
}

fn take_acknowledged(group: &RecordedGroup, history: &History, open: &mut Open<'_>) -> Result<(), Breach> {
    let types = &group.family.types;
    let mut last_of_session = BTreeMap::new();
    for sent in &history.sent {
        let Fate::Acknowledged { index, reply } = &sent.fate else { continue };
        let breach = |invariant, flaw: &str| {
            let shown = Types::show(types.proposal, &sent.proposal);
            let message = format!(
                "A command was acknowledged as record {index} of {}, but {flaw}.\n  proposed: {shown}",
                group.label()
            );
            Err(Breach::new(invariant, message).at(history, *index))
        };
        if open.remove(index) != Some(&sent.proposal) {
            return breach(Invariant::AcknowledgedIsKept, "that record belongs to another one");
        }
        let mut outputs = history.record(*index).into_iter().flat_map(|record| &record.outputs);
        if !outputs.any(|(_, outputs)| reply_in(outputs).as_ref() == Some(reply)) {
            return breach(
                Invariant::AcknowledgedIsKept,
                &format!("no replica has replied {}", Types::show(types.reply, reply)),
            );
        }
        if *index <= sent.seen_before {
            return breach(
                Invariant::Linearizable,
                &format!("a client had seen record {} before it was sent", sent.seen_before),
            );
        }
        if let Some(earlier) = sent.session.and_then(|session| last_of_session.insert(session, index))
            && earlier > index
        {
            return breach(
                Invariant::SessionOrder,
                &format!("its session had sent record {earlier} before it"),
            );
        }
    }
    Ok(())
}

fn count_others(
    group: &RecordedGroup,
    history: &History,
    open: Open<'_>,
    mut deliveries: Vec<Delivery>,
) -> Result<(), Breach> {
    let value = |proposal: &Bytes| value_of(group.family.types.proposal, proposal);
    let show = |proposal: &Outline| abridge(&format!("{proposal:?}"));
    let mut indexes = BTreeMap::<Outline, Vec<u64>>::new();
    open.into_iter()
        .rev()
        .for_each(|(index, proposal)| indexes.entry(value(proposal)).or_default().push(index));
    let mut take = |proposal: &Outline| indexes.get_mut(proposal).and_then(Vec::pop);

    deliveries.sort_by_key(|delivery| !delivery.is_certain);
    for Delivery { proposal, origin, is_certain } in &deliveries {
        if take(proposal).is_none() && *is_certain {
            let message = format!(
                "The log of {} lacks a command of {origin}.\n  command: {}",
                group.label(),
                show(proposal)
            );
            return Err(Breach::new(Invariant::Subscription, message));
        }
    }
    for sent in history.sent.iter().filter(|sent| sent.fate == Fate::Unknown) {
        take(&value(&sent.proposal));
    }

    let surplus = indexes.iter().filter_map(|(proposal, indexes)| Some((*indexes.last()?, proposal))).min();
    let Some((index, proposal)) = surplus else { return Ok(()) };
    let message = format!(
        "The log of {} has a command more often than clients and links have sent it, or one that was refused.\n  record {index}: {}",
        group.label(),
        show(proposal)
    );
    Err(Breach::new(Invariant::Once, message).at(history, index))
}
