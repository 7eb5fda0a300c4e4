//! Pumps and operators meet in the registry.

use lovebird_core::service::NoService;

use super::*;
use crate::{Feed, commands};

/// The feed `mail`, which reads `orders`, and holds 100 bytes.
pub(crate) fn feed() -> Feed {
    commands::<NoService>("orders").at_least_once("mail", |_, _| async { Ok(()) }).hold_bytes(100)
}

fn apply(registry: &mut Registry, command: Command) -> Result<Option<Lane>, String> {
    let context = Context::new(Default::default(), 1, 1, Default::default()).with_version(2);
    registry.apply(&context, command)
}

fn claim(registry: &mut Registry, node: NodeId) -> Option<Lane> {
    let Feed { name, definition, start, hold_bytes, .. } = feed();
    let claim = Claim {
        feed: name,
        definition,
        start,
        hold_bytes,
        group: 0,
        node: Some(node),
        now: Position::new(1, 20, 0),
    };
    apply(registry, Command::Claim(claim)).unwrap()
}

/// Node 1 reports from the first epoch.
fn report(registry: &mut Registry, index: u64, failing: Option<u64>) {
    let checkpoint = Some(Checkpoint { position: Position::new(1, index, 0), mark: 0 });
    let trouble = failing.map(|_| Trouble { text: String::new(), record: failing, is_lost: false });
    let report = Report { epoch: 0, node: Some(1), checkpoint, trouble, last_error: None };
    apply(registry, Command::Reports(vec![("mail".into(), 0, report)])).unwrap();
}

pub(crate) fn order(registry: &mut Registry, id: u64, order: Order) -> Result<(), String> {
    apply(registry, Command::Order { feed: "mail".into(), id, order }).map(drop)
}

pub(crate) fn delivered_up_to(index: u64) -> Registry {
    let mut registry = Registry::default();
    claim(&mut registry, 1);
    report(&mut registry, index, None);
    registry
}

#[test]
fn a_late_report_neither_moves_the_checkpoint_back_nor_blames_the_new_pump() {
    let mut registry = delivered_up_to(7);
    claim(&mut registry, 2);
    report(&mut registry, 5, Some(6));
    let lane = registry.feeds["mail"].lane(0);
    assert_eq!((lane.index(), &lane.trouble), (7, &None));
}

#[test]
fn a_reset_ignores_earlier_pumps_and_is_safe_to_repeat() {
    let mut registry = delivered_up_to(7);
    let reset = Order::Reset { group: None, start: Start::Now };
    order(&mut registry, 1, reset).unwrap();
    claim(&mut registry, 1);
    report(&mut registry, 30, None);
    order(&mut registry, 1, reset).unwrap();
    assert_eq!(registry.feeds["mail"].lane(0).index(), 20);
}

#[test]
fn only_the_failing_record_can_be_skipped() {
    let mut registry = delivered_up_to(7);
    let skip = |record| Order::Skip { group: 0, record };
    order(&mut registry, 1, skip(8)).unwrap_err();
    report(&mut registry, 7, Some(8));
    order(&mut registry, 2, skip(9)).unwrap_err();
    order(&mut registry, 3, skip(8)).unwrap();
    assert!(claim(&mut registry, 1).unwrap().skips.keys().eq([&8]));
}

#[test]
fn a_paused_feed_gets_no_pump_and_resumes_at_its_checkpoint() {
    let mut registry = delivered_up_to(7);
    order(&mut registry, 1, Order::Pause).unwrap();
    assert!(claim(&mut registry, 1).is_none());
    order(&mut registry, 2, Order::Resume).unwrap();
    assert_eq!(claim(&mut registry, 1).unwrap().index(), 7);
}
