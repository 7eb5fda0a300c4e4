//! The links between nodes and clients. They decide how long each message takes, and whether the message is lost, arrives twice, or breaks
//! its connection.
//!
//! A link carries the messages from one address to another. The opposite direction is a separate link. The [`Condition`] of a link can
//! change during the run. Random numbers decide what happens to a message, and each sender has its own random numbers. So if one sender
//! sends an additional message, this does not directly affect the messages of other senders.
//!
//! A message takes 0.3 to 3 ms. One message in 64 takes up to 30 ms, and one in 2,048 takes up to a quarter of a second. A node's messages
//! to itself take no time and always arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use lovebird_core::ports::runtime;
use lovebird_transport::{Conditions, Delivery, Envelope};
use madsim::time::{Sleep, TimeHandle};

use crate::lock;

/// If a message arrives twice, this is the longest delay between the two arrivals. An election can happen during this time.
const DUPLICATE_DELAY_MICROS_MAX: u64 = 2_000_000;

/// The condition of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// Whether all messages are lost.
    pub cut: bool,
    /// Number of lost messages per thousand.
    pub loss_per_mille: u32,
    /// Additional delay of each message.
    pub slow: Duration,
    /// Number of calls and append streams that arrive twice, per thousand.
    pub doubling_per_mille: u32,
    /// Number of messages that break their connection, per thousand.
    pub resets_per_mille: u32,
}

/// A message on a link, as an observer sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageEvent {
    /// The sender.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// The kind of message, such as `vote`.
    pub kind: &'static str,
    /// Its size.
    pub bytes: usize,
    /// Time when the message was sent, in true time since the start of the simulation.
    pub sent: Duration,
    /// The arrival times of the message, or the reason why it does not arrive.
    pub fate: Delivery,
}

type Observer = Box<dyn Fn(&MessageEvent) + Send + Sync>;

/// All links of a run. Clones share their state.
#[derive(Clone, Default)]
pub struct Links(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// The links whose condition is not the default.
    conditions: Mutex<BTreeMap<(u64, u64), Condition>>,
    /// The nodes that have crashed while one of their tasks still runs.
    muted: Mutex<BTreeSet<u64>>,
    observer: OnceLock<Observer>,
    has_small_windows: bool,
    /// The narrow links: their bytes a second, and the time until which they are busy.
    narrow: Mutex<BTreeMap<(u64, u64), (u32, Duration)>>,
}

impl Links {
    /// Creates links without faults. They only delay messages.
    pub fn new() -> Links {
        Links::default()
    }

    /// Like [`Links::new`], but a stream's window has at most 1 KiB.
    pub(crate) fn with_small_windows() -> Links {
        Links(Arc::new(Inner { has_small_windows: true, ..Inner::default() }))
    }

    /// The condition of a link.
    pub fn condition(&self, from: u64, to: u64) -> Condition {
        lock(&self.0.conditions).get(&(from, to)).copied().unwrap_or_default()
    }

    /// Changes the condition of a link. Messages in flight are not affected.
    pub fn set(&self, from: u64, to: u64, change: impl FnOnce(&mut Condition)) {
        let mut conditions = lock(&self.0.conditions);
        let condition = conditions.entry((from, to)).or_default();
        change(condition);
        if *condition == Condition::default() {
            conditions.remove(&(from, to));
        }
    }

    /// Loses all messages from one address to another.
    pub fn cut(&self, from: u64, to: u64) {
        self.set(from, to, |link| link.cut = true);
    }

    /// Ends a cut.
    pub fn heal(&self, from: u64, to: u64) {
        self.set(from, to, |link| link.cut = false);
    }

    /// Loses `per_mille` out of every thousand messages. If a stream loses one message, the whole stream is blocked.
    pub fn set_loss(&self, from: u64, to: u64, per_mille: u32) {
        self.set(from, to, |link| link.loss_per_mille = per_mille);
    }

    /// Adds `extra` to the delay of each message.
    pub fn set_slow(&self, from: u64, to: u64, extra: Duration) {
        self.set(from, to, |link| link.slow = extra);
    }

    /// Delivers `per_mille` out of every thousand calls and append streams twice. The second arrival is up to two seconds later.
    pub fn set_doubling(&self, from: u64, to: u64, per_mille: u32) {
        self.set(from, to, |link| link.doubling_per_mille = per_mille);
    }

    /// Breaks the connection of `per_mille` out of every thousand messages.
    pub fn set_resets(&self, from: u64, to: u64, per_mille: u32) {
        self.set(from, to, |link| link.resets_per_mille = per_mille);
    }

    /// Limits the rate of a link. Its messages wait for each other.
    pub(crate) fn set_rate(&self, from: u64, to: u64, bytes_per_second: u32) {
        lock(&self.0.narrow).insert((from, to), (bytes_per_second, Duration::ZERO));
    }

    /// Ends the limit on the rate of a link.
    pub(crate) fn widen(&self, from: u64, to: u64) {
        lock(&self.0.narrow).remove(&(from, to));
    }

    pub(crate) fn is_narrow(&self, from: u64, to: u64) -> bool {
        lock(&self.0.narrow).contains_key(&(from, to))
    }

    /// Whether the link has no fault at all.
    pub(crate) fn is_sound(&self, from: u64, to: u64) -> bool {
        let is_faulty = self.condition(from, to) != Condition::default() || self.is_narrow(from, to);
        !self.is_muted(from) && (from == to || !is_faulty)
    }

    /// Loses all messages from `node`, or ends this. The conditions of its links stay as they are.
    pub(crate) fn set_muted(&self, node: u64, is_muted: bool) {
        let mut muted = lock(&self.0.muted);
        if is_muted {
            muted.insert(node);
        } else {
            muted.remove(&node);
        }
    }

    pub(crate) fn is_muted(&self, node: u64) -> bool {
        lock(&self.0.muted).contains(&node)
    }

    /// Ends all faults on all links.
    pub fn heal_all(&self) {
        lock(&self.0.conditions).clear();
        lock(&self.0.narrow).clear();
    }

    /// Calls `observer` for every message from now on. The observer must not send messages or change links.
    ///
    /// # Panics
    /// If there is already an observer.
    pub fn observe(&self, observer: impl Fn(&MessageEvent) + Send + Sync + 'static) {
        assert!(self.0.observer.set(Box::new(observer)).is_ok(), "the links have an observer already");
    }

    fn decide(&self, from: u64, to: u64, now: Duration, envelope: &Envelope<'_>) -> Delivery {
        if from == to {
            return Delivery::Arrives { at: now, again: None };
        }
        let condition = self.condition(from, to);
        if condition.cut || self.is_muted(from) {
            return Delivery::Lost;
        }
        let left = lock(&self.0.narrow).get_mut(&(from, to)).map_or(now, |(rate, busy)| {
            *busy = now.max(*busy) + Duration::from_secs(envelope.bytes as u64) / *rate;
            *busy
        });
        let at = (left + latency(runtime::random_u64()) + condition.slow).max(envelope.earliest);
        if condition == (Condition { slow: condition.slow, ..Condition::default() }) {
            return Delivery::Arrives { at, again: None };
        }
        // On a link with faults, one random number decides whether the message is lost, breaks its connection, or arrives twice.
        let random = runtime::random_u64();
        // Each decision uses sixteen bits of the random number.
        let per_mille = |shift: u32| ((((random >> shift) & 0xFFFF) * 1000) >> 16) as u32;
        if per_mille(0) < condition.loss_per_mille {
            return Delivery::Lost;
        }
        if per_mille(16) < condition.resets_per_mille {
            return Delivery::Reset;
        }
        let doubled = envelope.repeatable && per_mille(32) < condition.doubling_per_mille;
        let again =
            doubled.then(|| at + Duration::from_micros(runtime::random_u64() % DUPLICATE_DELAY_MICROS_MAX));
        Delivery::Arrives { at, again }
    }
}

/// The delay of a message on a link without faults, from 64 random bits.
fn latency(random: u64) -> Duration {
    let (choice, rest) = (random % 2048, random / 2048);
    let micros = match choice {
        0 => 30_000 + rest % 220_000,
        _ if choice % 64 == 1 => 3_000 + rest % 27_000,
        _ => 300 + rest % 2_700,
    };
    Duration::from_micros(micros)
}

/// The network address of a node or client.
pub(crate) fn address(id: u64) -> String {
    format!("at-{id}")
}

/// Returns the id of the node or client at this address.
fn id_at(address: &str) -> u64 {
    let id = address.strip_prefix("at-").and_then(|id| id.parse().ok());
    id.unwrap_or_else(|| panic!("{address} is not an address in the simulated network"))
}

impl Conditions for Links {
    fn delivery(&self, envelope: &Envelope<'_>) -> Delivery {
        // A further group may have a member whose address this node does not know. gRPC fails such a call at once, too.
        if envelope.to.is_empty() {
            return Delivery::Reset;
        }
        let (from, to) = (id_at(envelope.from), id_at(envelope.to));
        let now = TimeHandle::current().elapsed();
        let fate = self.decide(from, to, now, envelope);
        if let Some(observer) = self.0.observer.get() {
            let Envelope { kind, bytes, .. } = *envelope;
            observer(&MessageEvent { from, to, kind, bytes, sent: now, fate });
        }
        fate
    }

    fn window_divisor(&self) -> u32 {
        if self.0.has_small_windows { 4096 } else { 1 }
    }

    fn until(&self, time: Duration) -> BoxFuture<'static, ()> {
        let handle = TimeHandle::current();
        match time.checked_sub(handle.elapsed()) {
            None => ready(()).boxed(),
            Some(left) => {
                let deadline = handle.now_instant() + left;
                let mut sleep = Box::pin(handle.sleep_until(deadline));
                // madsim rounds the time of a new sleep up to a whole millisecond. But messages must arrive at their exact times, so this
                // code then sets the exact deadline.
                sleep.as_mut().reset(deadline);
                Arrival { sleep, timer_waker: None }.boxed()
            }
        }
    }
}

/// Waits until a given point in true time. Sets only one timer for each waker. In contrast, madsim's own sleep sets a new timer each time
/// it is polled, and cannot cancel the old timers.
struct Arrival {
    sleep: Pin<Box<Sleep>>,
    /// The waker for which the last timer was set.
    timer_waker: Option<Waker>,
}

impl Future for Arrival {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let waker = context.waker();
        if !self.sleep.is_elapsed()
            && self.timer_waker.as_ref().is_some_and(|timer_waker| timer_waker.will_wake(waker))
        {
            return Poll::Pending;
        }
        let polled = self.sleep.as_mut().poll(context);
        self.timer_waker = Some(waker.clone());
        polled
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use lovebird_core::ports::runtime::Simulation;

    use super::*;

    fn envelope(kind: &'static str, earliest: Duration) -> Envelope<'static> {
        let repeatable = kind == "vote";
        Envelope { from: "at-1", to: "at-2", kind, bytes: 100, earliest, repeatable }
    }

    fn recorded(links: &Links) -> Arc<Mutex<Vec<MessageEvent>>> {
        let recorded = Arc::new(Mutex::new(Vec::new()));
        let observed = recorded.clone();
        links.observe(move |message| observed.lock().unwrap().push(*message));
        recorded
    }

    /// Sends a thousand messages over a link with the faults that `change` adds. Returns what happened to each message.
    fn send_thousand(seed: u64, kind: &'static str, change: impl FnOnce(&Links)) -> Vec<MessageEvent> {
        let links = Links::new();
        change(&links);
        let recorded = recorded(&links);
        Simulation::new(seed).block_on(async {
            for _ in 0..1000 {
                links.delivery(&envelope(kind, Duration::ZERO));
                runtime::sleep(Duration::from_millis(1)).await;
            }
        });
        std::mem::take(&mut recorded.lock().unwrap())
    }

    fn count(messages: &[MessageEvent], of: impl Fn(&Delivery) -> bool) -> usize {
        messages.iter().filter(|message| of(&message.fate)).count()
    }

    /// The delays of the messages that arrived, in ascending order.
    fn delays(messages: &[MessageEvent]) -> Vec<Duration> {
        let mut delays: Vec<Duration> = messages
            .iter()
            .filter_map(|message| match message.fate {
                Delivery::Arrives { at, .. } => Some(at - message.sent),
                _ => None,
            })
            .collect();
        delays.sort();
        delays
    }

    #[test]
    fn latency_has_a_long_tail() {
        let delays = delays(&send_thousand(1, "vote", |_| {}));
        assert_eq!(delays.len(), 1000, "a message was lost on a link without faults");
        assert!(
            delays[0] >= Duration::from_micros(300) && delays[500] < Duration::from_millis(3),
            "{delays:?}"
        );
        assert!(
            delays[970] < Duration::from_millis(3) && delays[999] > Duration::from_millis(10),
            "{delays:?}"
        );
    }

    #[test]
    fn a_slow_link_is_slow_in_one_direction() {
        let slow = |links: &Links| links.set_slow(1, 2, Duration::from_secs(1));
        assert!(delays(&send_thousand(1, "vote", slow))[0] >= Duration::from_secs(1));
        let other = |links: &Links| links.set_slow(2, 1, Duration::from_secs(1));
        assert!(delays(&send_thousand(1, "vote", other))[999] < Duration::from_secs(1));
    }

    #[test]
    fn faults_happen_at_their_configured_rates() {
        let about = |count: usize| (50..150).contains(&count);
        let doubled = |fate: &Delivery| matches!(fate, Delivery::Arrives { again: Some(_), .. });
        let lossy = send_thousand(1, "vote", |links| links.set_loss(1, 2, 100));
        assert!(about(count(&lossy, |fate| *fate == Delivery::Lost)));
        let resetting = send_thousand(1, "vote", |links| links.set_resets(1, 2, 100));
        assert!(about(count(&resetting, |fate| *fate == Delivery::Reset)));
        let doubling = send_thousand(1, "vote", |links| links.set_doubling(1, 2, 100));
        assert!(about(count(&doubling, doubled)));
        assert_eq!(delays(&doubling).len(), 1000);
        let unrepeatable = send_thousand(1, "propose", |links| links.set_doubling(1, 2, 100));
        assert_eq!(count(&unrepeatable, doubled), 0);
    }

    #[test]
    fn a_cut_link_carries_nothing_until_it_is_healed() {
        let lost = |fate: &Delivery| *fate == Delivery::Lost;
        assert_eq!(count(&send_thousand(1, "vote", |links| links.cut(1, 2)), lost), 1000);
        let healed = |links: &Links| {
            links.cut(1, 2);
            links.set_slow(1, 2, Duration::from_secs(1));
            links.heal(1, 2);
        };
        assert_eq!(delays(&send_thousand(1, "vote", healed)).len(), 1000);
        let all = |links: &Links| {
            links.cut(1, 2);
            links.set_loss(1, 2, 1000);
            links.heal_all();
            assert_eq!(links.condition(1, 2), Condition::default());
        };
        assert_eq!(delays(&send_thousand(1, "vote", all)).len(), 1000);
    }

    #[test]
    fn same_seed_gives_the_same_deliveries() {
        let bad = |links: &Links| {
            links.set_loss(1, 2, 100);
            links.set_resets(1, 2, 100);
            links.set_doubling(1, 2, 100);
        };
        assert_eq!(send_thousand(1, "vote", bad), send_thousand(1, "vote", bad));
        assert_ne!(send_thousand(1, "vote", bad), send_thousand(2, "vote", bad));
    }

    #[test]
    fn a_message_arrives_on_time_and_behind_the_one_before_it() {
        let links = Links::new();
        Simulation::new(1).block_on(async {
            let now = || TimeHandle::current().elapsed();
            let (mut last, mut quick) = (Duration::ZERO, 0);
            for _ in 0..1000 {
                let sent = now();
                let Delivery::Arrives { at, .. } = links.delivery(&envelope("append", last)) else {
                    panic!("a message was lost on a link without faults");
                };
                assert!(at >= last);
                last = at;
                links.until(at).await;
                let late = now().checked_sub(at).unwrap();
                assert!(late < Duration::from_micros(1), "a message was {late:?} late");
                quick += usize::from(at - sent < Duration::from_millis(1));
            }
            assert!(quick > 100, "no message takes less than a millisecond");
            let held = Duration::from_secs(3600);
            assert_eq!(
                links.delivery(&envelope("append", held)),
                Delivery::Arrives { at: held, again: None }
            );
        });
    }

    #[test]
    fn loopback_has_no_delay_and_no_faults() {
        let links = Links::new();
        links.cut(1, 1);
        Simulation::new(1).block_on(async {
            let own = Envelope { to: "at-1", ..envelope("vote", Duration::ZERO) };
            let now = TimeHandle::current().elapsed();
            assert_eq!(links.delivery(&own), Delivery::Arrives { at: now, again: None });
        });
    }
}
