//! Accounts for each command in the log of a group.
//!
//! Commands carry no ids, and two of them may be equal. An acknowledged one is found by its log index. The others are
//! counted: the log must have each delivery of a link, and beyond that only proposals whose outcome is unknown.

use std::collections::BTreeMap;

use bytes::Bytes;
use lovebird::check::engine::Types;
use lovebird::check::engine::diff::abridge;
use lovebird_core::service::detached::Content;
use lovebird_core::service::outline::Outline;

use super::Breach;
use super::compare::{reply_in, value_of};
use super::links::Delivery;
use crate::check::Invariant;
use crate::shipped::recording::{Fate, History, Record, RecordedGroup, Sent};

/// The proposals in a log that are not accounted for, by their log indexes.
type Open<'a> = BTreeMap<u64, &'a Bytes>;

/// Without `deliveries`, it leaves the commands of links out.
pub(super) fn check(group: &RecordedGroup, deliveries: Option<Vec<Delivery>>) -> Result<(), Breach> {
    // A job's log has batches of inputs, and may have some twice. Its state machine drops these.
    if group.family.is_job() {
        return Ok(());
    }
    let history = group.history();
    let counts = |record: &&Record| {
        record.place.index > history.accounted && (deliveries.is_some() || !record.place.is_from_link)
    };
    let proposals = history
        .records
        .iter()
        .filter(counts)
        .filter_map(|record| Some((record.place.index, history.proposal_of(record)?)));
    let mut open = proposals.collect();
    take_acknowledged(group, &history, &mut open)?;
    count_others(group, &history, open, deliveries.unwrap_or_default())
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
        let record = history.record(*index);
        if record.is_some_and(|record| record.risk.is_some() && record.content == Content::Skipped) {
            continue;
        }
        // An earlier attempt with the same key may have taken the record.
        let repeated = record.filter(|_| sent.has_key).and_then(|record| history.proposal_of(record));
        if open.remove(index).or(repeated) != Some(&sent.proposal) {
            return breach(Invariant::AcknowledgedIsKept, "that record belongs to another one");
        }
        if !keeps_fence(history, sent, *index) {
            return breach(Invariant::RefusedIsGone, "that record is from another term than its fence");
        }
        let mut outputs = record.into_iter().flat_map(|record| &record.outputs);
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

fn keeps_fence(history: &History, sent: &Sent, index: u64) -> bool {
    sent.fence.is_none_or(|term| history.record(index).is_some_and(|record| record.place.term == term))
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
    let mut take = |proposal: &Outline, fits: &dyn Fn(u64) -> bool| {
        let indexes = indexes.get_mut(proposal)?;
        Some(indexes.remove(indexes.iter().rposition(|index| fits(*index))?))
    };
    // Links and unfenced proposals fit any record, so they must leave those that only a fenced one can explain.
    let (fenced, unfenced): (Vec<&Sent>, Vec<&Sent>) =
        history.sent.iter().filter(|sent| sent.fate == Fate::Unknown).partition(|sent| sent.fence.is_some());
    for sent in fenced {
        let is_own = |index| history.record(index).is_some_and(|record| !record.place.is_from_link);
        take(&value(&sent.proposal), &|index| is_own(index) && keeps_fence(history, sent, index));
    }

    deliveries.sort_by_key(|delivery| !delivery.is_certain);
    for Delivery { proposal, origin, is_certain } in &deliveries {
        if take(proposal, &|_| true).is_none() && *is_certain {
            let message = format!(
                "The log of {} lacks a command of {origin}.\n  command: {}",
                group.label(),
                show(proposal)
            );
            return Err(Breach::new(Invariant::Subscription, message));
        }
    }
    for sent in unfenced {
        take(&value(&sent.proposal), &|_| true);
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

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use lovebird::check::Workload;
    use lovebird::topics::Topic;
    use lovebird_core::format::reply::push_reply;
    use lovebird_core::service::detached::{Outputs, Place};

    use super::*;
    use crate::check::{Checker, Retention};
    use crate::shipped::recording::Recording;

    const REPLY: Bytes = Bytes::from_static(b"done");

    fn sent(command: u8, fate: Fate) -> Sent {
        Sent {
            id: 0,
            proposal: vec![command].into(),
            session: Some(101),
            has_key: false,
            fence: None,
            seen_before: 0,
            is_previous: false,
            fate,
        }
    }

    fn acknowledged(command: u8, index: u64) -> Sent {
        sent(command, Fate::Acknowledged { index, reply: REPLY })
    }

    /// Each command is one byte.
    fn broken(log: &[u8], sent: Vec<Sent>, linked: &[u8]) -> Option<Invariant> {
        let definition = Workload::of(Topic::<u8>::default).into_definition();
        let group = &Recording::new(definition, Checker::without_values(Retention::Stats)).groups[0];
        let mut reply = BytesMut::new();
        push_reply(&mut reply, Ok(&REPLY));
        let outputs = Outputs { reply: reply.freeze(), ..Outputs::default() };
        group.history().sent = sent;
        group.history().records.extend((1..).zip(log).map(|(index, command)| Record {
            outputs: vec![(1, outputs.clone())],
            ..Record::new(Place { index, ..Place::default() }, Content::Command(vec![*command].into()), 0)
        }));
        let deliveries = linked.iter().map(|command| Delivery {
            proposal: value_of(group.family.types.proposal, &[*command]),
            origin: "a link".to_owned(),
            is_certain: true,
        });
        check(group, Some(deliveries.collect())).err().map(|breach| breach.invariant)
    }

    #[test]
    fn equal_commands_of_clients_and_links_are_counted() {
        let with_copies =
            |count| broken(&vec![7; count], vec![acknowledged(7, 1), sent(7, Fate::Unknown)], &[7]);
        assert_eq!(with_copies(0), Some(Invariant::AcknowledgedIsKept));
        assert_eq!(with_copies(1), Some(Invariant::Subscription));
        assert_eq!(with_copies(2), None);
        assert_eq!(with_copies(3), None);
        assert_eq!(with_copies(4), Some(Invariant::Once));
        assert_eq!(broken(&[7], vec![sent(7, Fate::NotCommitted)], &[]), Some(Invariant::Once));
    }

    #[test]
    fn only_attempts_with_a_key_share_a_record() {
        let keyed = |command, index| Sent { has_key: true, session: None, ..acknowledged(command, index) };
        assert_eq!(broken(&[7], vec![keyed(7, 1), keyed(7, 1)], &[]), None);
        assert_eq!(broken(&[7], vec![keyed(7, 1), keyed(8, 1)], &[]), Some(Invariant::AcknowledgedIsKept));
    }

    #[test]
    fn a_fenced_proposal_explains_only_a_record_of_its_term() {
        let fenced = |term, sent| broken(&[7], vec![Sent { fence: Some(term), ..sent }], &[]);
        assert_eq!(fenced(0, sent(7, Fate::Unknown)), None);
        assert_eq!(fenced(1, sent(7, Fate::Unknown)), Some(Invariant::Once));
        assert_eq!(fenced(1, acknowledged(7, 1)), Some(Invariant::RefusedIsGone));
    }

    #[test]
    fn an_acknowledgement_has_its_own_record_with_its_reply_and_in_order() {
        let with = |first, second| broken(&[7, 7], vec![first, second], &[]);
        assert_eq!(with(acknowledged(7, 1), acknowledged(7, 2)), None);
        assert_eq!(with(acknowledged(7, 1), acknowledged(7, 1)), Some(Invariant::AcknowledgedIsKept));
        assert_eq!(with(acknowledged(7, 2), acknowledged(7, 1)), Some(Invariant::SessionOrder));
        let late = Sent { seen_before: 2, ..acknowledged(7, 2) };
        assert_eq!(with(acknowledged(7, 1), late), Some(Invariant::Linearizable));
        let other_reply = sent(7, Fate::Acknowledged { index: 2, reply: Bytes::new() });
        assert_eq!(with(acknowledged(7, 1), other_reply), Some(Invariant::AcknowledgedIsKept));
    }
}
