//! The context of a record or a query: its place in the log. A record has the same context on every replica and in every replay.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::BytesMut;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use serde::Serialize;

use super::allowance::Allowance;
#[doc(hidden)]
pub use super::events::EventMark;
use super::events::Events;
use super::machine::nanos_of;
use super::wakes::{Claim, Wake, Waking};
use crate::format::codec::{CodecError, Data, Encoding};
use crate::format::identity::ClusterId;
use crate::format::link::LinkId;
use crate::format::record::Number;
use crate::format::versions::{LIBRARY_VERSION, Versions};
use crate::planted::{self, Bug};
use crate::ports::runtime;

/// The place of a command in the log. A state machine must not read a clock or create random numbers itself. This context provides both.
///
/// A wake gets a context in the same way as a command.
///
/// A query gets a context, too. The context of a query describes the state that the query reads. Its log index is the log index of the last
/// applied record, or 0 if no record was applied yet.
#[derive(Clone, Debug)]
pub struct Context {
    index: u64,
    term: u64,
    time: Duration,
    /// Is set when the service reads the time or the term.
    has_read_time: Option<Arc<AtomicBool>>,
    origin: ClusterId,
    version: u32,
    library: u32,
    is_from_link: bool,
    allowance: Option<Arc<Allowance>>,
    /// `None` where events do not count.
    events: Option<Arc<Events>>,
    waking: Option<Waking>,
}

impl Context {
    /// Creates the context of the record with log index `index`. The leader of `term` proposed this record at log time `time` (since the
    /// Unix epoch). `origin` is the cluster's first id ([`crate::format::identity::Identity::origin`]).
    pub fn new(origin: ClusterId, index: u64, term: u64, time: Duration) -> Self {
        let time =
            if planted::is(Bug::LocalTime) { Duration::from_nanos(runtime::unix_time()) } else { time };
        let Versions { library, service } = Versions::default();
        Context {
            index,
            term,
            time,
            has_read_time: None,
            origin,
            version: service,
            library,
            is_from_link: false,
            allowance: None,
            events: None,
            waking: None,
        }
    }

    pub(super) fn origin(&self) -> ClusterId {
        self.origin
    }

    /// The version of the library's rules that is in force at this record.
    #[doc(hidden)]
    pub fn library_version(&self) -> u32 {
        self.library
    }

    /// Returns the same context, with another version of the library's rules.
    #[doc(hidden)]
    pub fn with_library_version(self, library: u32) -> Self {
        Context { library, ..self }
    }

    /// The local limits of this call. They differ between replicas, so only a store may read them.
    #[doc(hidden)]
    pub fn allowance(&self) -> Option<&Arc<Allowance>> {
        self.allowance.as_ref()
    }

    /// Returns the same context, with these local limits.
    #[doc(hidden)]
    pub fn with_allowance(self, allowance: Arc<Allowance>) -> Self {
        Context { allowance: Some(allowance), ..self }
    }

    /// Returns the same context, whose events go to `events`.
    pub(crate) fn emitting_to(self, events: &Arc<Events>) -> Self {
        Context { events: Some(events.clone()), ..self }
    }

    /// Returns the same context, but drops the events that are emitted with it. For a service that wraps another one.
    #[doc(hidden)]
    pub fn without_events(self) -> Self {
        Context { events: None, ..self }
    }

    /// The context in which a store repeats this call. The record has passed, so no limit may fail it, and its events are known.
    pub(super) fn for_repeat(&self) -> Self {
        Context {
            allowance: None,
            events: None,
            has_read_time: None,
            waking: self.wake().map(Waking::new),
            ..*self
        }
    }

    /// Gives this context another index and time. For a service that wraps another one.
    #[doc(hidden)]
    pub fn move_to(&mut self, index: u64, time: Duration) {
        (self.index, self.time) = (index, time);
        self.has_read_time = None;
        self.waking = None;
    }

    /// Makes this the context of a wake, or of something else.
    pub(crate) fn set_wake(&mut self, wake: Option<Wake>) {
        self.waking = wake.map(Waking::new);
    }

    /// What this record asks of the service, if it is a wake.
    #[doc(hidden)]
    pub fn wake(&self) -> Option<Wake> {
        self.waking.as_ref().map(|waking| waking.wake)
    }

    /// Begins a wake, and returns whether the service gets it. `next_wake` asks the service.
    pub(super) fn begin_wake(&self, next_wake: impl FnOnce() -> Option<SystemTime>) -> bool {
        self.waking.iter().for_each(Waking::begin);
        match self.wake() {
            Some(Wake::Further) => next_wake().is_some_and(|due| due <= self.time()),
            wake => wake != Some(Wake::Void),
        }
    }

    /// Says what must become of the first timer of a set, which has this deadline in nanoseconds. `None` leaves it as it is.
    #[doc(hidden)]
    pub fn claim_timer(&self, deadline: u64) -> Option<Claim> {
        let now = nanos_of(self.time());
        match &self.waking {
            Some(waking) => waking.claim(deadline, now),
            None => (deadline <= now).then_some(Claim::Fire),
        }
    }

    /// Whether this is a wake that has reached a ready-made timer.
    #[doc(hidden)]
    pub fn has_claimed_timer(&self) -> bool {
        self.waking.as_ref().is_some_and(Waking::has_claimed)
    }

    /// Calls `apply` with this context. Also returns the events that it emits, as text. For the simulator.
    #[doc(hidden)]
    pub fn describing_events<T>(self, apply: impl FnOnce(&Context) -> T) -> (T, Vec<String>) {
        let events = Arc::<Events>::default();
        events.describing(|| apply(&self.emitting_to(&events)))
    }

    /// Notes how far the events of this record have come. A store calls this when it sets a savepoint.
    #[doc(hidden)]
    pub fn mark_events(&self) -> EventMark {
        self.events.as_ref().map(|events| events.mark()).unwrap_or_default()
    }

    /// Drops the events that were emitted after `mark`.
    #[doc(hidden)]
    pub fn undo_events_since(&self, mark: EventMark) {
        if let Some(events) = &self.events {
            events.undo_since(mark);
        }
    }

    pub(super) fn encode_events_as(&self, encoding: Encoding) {
        if let Some(events) = &self.events {
            events.set_encoding(encoding);
        }
    }

    /// Lets `change` see and change the encoded events of the current record.
    pub(super) fn with_events(&self, change: impl FnOnce(&mut BytesMut)) {
        match &self.events {
            Some(events) => events.change(change),
            None => change(&mut BytesMut::new()),
        }
    }

    /// Makes this the context of another record of the same entry.
    pub(crate) fn set_record(&mut self, index: u64, number: Number) {
        self.index = index;
        self.is_from_link = LinkId::of(number).is_some();
    }

    /// For a time and a term that may be wrong: `flag` tells afterwards whether the service has used them.
    pub(crate) fn reporting_reads_of_time(self, flag: Arc<AtomicBool>) -> Self {
        Context { has_read_time: Some(flag), ..self }
    }

    fn report_read_of_time(&self) {
        if let Some(flag) = &self.has_read_time {
            flag.store(true, Ordering::Relaxed);
        }
    }

    /// Creates a context for a unit test that calls `apply` or `query` itself. The version in force is 1.
    ///
    /// ```
    /// # use lovebird_core::service::context::Context;
    /// use std::time::{Duration, SystemTime};
    ///
    /// let context = Context::for_test(1, SystemTime::UNIX_EPOCH + Duration::from_secs(60));
    /// assert_eq!(context.index(), 1);
    /// assert_eq!(context.with_version(2).version(), 2);
    /// ```
    pub fn for_test(index: u64, time: SystemTime) -> Self {
        let time = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Context::new(ClusterId::default(), index, 1, time)
            .with_library_version(LIBRARY_VERSION)
            .emitting_to(&Arc::new(Events::for_test()))
    }

    /// Takes the events that were emitted with a context from [`Context::for_test`]. Do not call this in a service.
    ///
    /// ```
    /// # use lovebird_core::service::context::Context;
    /// let context = Context::for_test(1, std::time::SystemTime::UNIX_EPOCH);
    /// context.emit(&"sold out");
    /// assert_eq!(context.take_events::<String>().unwrap(), ["sold out"]);
    /// ```
    ///
    /// # Errors
    /// Fails if an event does not have the type `E`.
    pub fn take_events<E: Data>(&self) -> Result<Vec<E>, CodecError> {
        self.events.as_ref().map_or(Ok(Vec::new()), |events| events.take_decoded())
    }

    /// Returns the same context with another version in force. For tests.
    pub fn with_version(mut self, version: u32) -> Self {
        self.version = version;
        self
    }

    /// Returns the same context under the leader of another term. For tests, such as that of
    /// a grace after an election.
    pub fn with_term(self, term: u64) -> Self {
        Context { term, ..self }
    }

    /// Returns the same context for a command that a link has brought, or for one that a client has sent. For tests.
    pub fn with_link(self, is_from_link: bool) -> Self {
        Context { is_from_link, ..self }
    }

    /// Whether a link has brought this command from another group. It is `false` for the command of a client, for a
    /// wake and for a query.
    ///
    /// Use it to refuse the commands that only your links may send, such as the second half of a transfer. No HTTP
    /// request and no [`Client`](crate::client::Client) can set it. A program that may propose on the nodes' own
    /// port can still run a link of its own.
    ///
    /// ```
    /// # use lovebird_core::service::context::Context;
    /// let context = Context::for_test(1, std::time::SystemTime::UNIX_EPOCH);
    /// assert!(!context.is_from_link());
    /// assert!(context.with_link(true).is_from_link());
    /// ```
    pub fn is_from_link(&self) -> bool {
        self.is_from_link
    }

    /// The command's log index: 1, 2, 3, … without gaps. For a query: the log index of the last applied record.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The version of the service's rules that is in force for this command. For a query: the version in force now.
    ///
    /// This version is never higher than [`StateMachine::VERSION`](crate::service::state_machine::StateMachine::VERSION) of this build. It
    /// is the same in every replay. If a build changes the effect of a command, `apply` must keep the old effect for older versions.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// The term of the leader that proposed the command. For a query: the term of the latest leader in the part of the log that this
    /// replica has applied.
    pub fn term(&self) -> u64 {
        self.report_read_of_time();
        self.term
    }

    /// Log time at which the leader proposed the command. Commands that were proposed together have the same time. For a query: the log
    /// time of the last applied entry. So for queries, time does not advance while nothing is written. Two replicas at the same log
    /// index may give a query different times, because some entries hold no records. Use a linearizable read if the time must not go back.
    ///
    /// Log time never goes back. While the cluster is available, log time runs as fast as real time, even if the wall clock of a node is
    /// wrong. Log time moves towards the leader's wall clock by at most 3.6 s an hour. After all nodes were stopped, log time continues
    /// from the lower median of their wall clocks. If the log already contains a later time than this median, log time continues from that
    /// later time.
    pub fn time(&self) -> SystemTime {
        self.report_read_of_time();
        SystemTime::UNIX_EPOCH + self.time
    }

    /// Emits an event: a fact that this record has caused, such as "order 17 was filled". Subscribers get the events of each record in
    /// order, with [`Client::outputs`](crate::client::Client::outputs). Give all events of a service the same type, usually an enum, and
    /// name it in [`StateMachine::EVENTS`](super::state_machine::StateMachine::EVENTS).
    ///
    /// Events are not stored. A replay computes them again, so they must be deterministic, like the reply. They count only in `apply` and
    /// `wake`. In `query` and `execute`, this method does nothing.
    ///
    /// An event may take up to 8 MiB when encoded, and all events of one record 1 GiB. If they take more, or cannot be encoded, subscribers
    /// get an error for this record. The command still takes effect.
    pub fn emit(&self, event: &impl Serialize) {
        if let Some(events) = &self.events {
            events.push(event);
        }
    }

    /// Returns a generator of random numbers that is the same on every replica. Its seed follows from the log index and the cluster's
    /// first id. After a restore, a rescue or a reshape, new records get other numbers than the lost ones had.
    ///
    /// Each call returns a new generator, which starts with the same numbers again. So call this once for each command, and keep the
    /// generator while `apply` runs.
    ///
    /// ```
    /// # use lovebird_core::service::context::Context;
    /// # let context = Context::for_test(1, std::time::SystemTime::UNIX_EPOCH);
    /// let mut random = context.random();
    /// let dice = [random.below(6) + 1, random.below(6) + 1];
    /// # assert!(dice.iter().all(|eyes| (1..=6).contains(eyes)));
    /// ```
    pub fn random(&self) -> Random {
        Random(Xoshiro256PlusPlus::seed_from_u64(
            self.origin.0 ^ self.index.wrapping_mul(0x9E37_79B9_7F4A_7C15),
        ))
    }
}

/// A generator of random numbers that is the same on every replica: xoshiro256++ by Blackman and Vigna. Anybody who reads the log can
/// compute the numbers, so do not use them for secrets.
#[derive(Clone, Debug)]
pub struct Random(Xoshiro256PlusPlus);

impl Random {
    /// The next random number. All values are equally likely.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A random number from 0 to `bound - 1`. All values are equally likely.
    ///
    /// # Panics
    /// Panics if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "no number is below 0");
        // The method is from Lemire, "Fast random integer generation in an interval" (2019). It rejects some random numbers, so that all
        // results are equally likely.
        let threshold = bound.wrapping_neg() % bound;
        loop {
            let product = u128::from(self.next_u64()) * u128::from(bound);
            if product as u64 >= threshold {
                return (product >> 64) as u64;
            }
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::format::identity::{Identity, RaftId};
    use crate::format::model::Model;

    #[test]
    fn a_rescued_cluster_draws_the_same_random_numbers() {
        let initial_members = BTreeSet::from([1, 2, 3]);
        let before = Identity {
            cluster: ClusterId::of("doves", &initial_members),
            cluster_name: "doves".to_owned(),
            initial_members,
            id: RaftId::new(2, 7),
            model: Model::StateMachine,
            starts: 4,
        };
        let rescued = Identity { cluster: ClusterId(0xfeed), ..before.clone() };
        assert_eq!(
            before.origin(),
            before.cluster,
            "a cluster that was never rescued has the id it began with"
        );
        let draw =
            |identity: &Identity| Context::new(identity.origin(), 9, 3, Duration::ZERO).random().next_u64();
        assert_eq!(draw(&rescued), draw(&before));
        // An older build drew this number, before clusters could be rescued. Newer builds must draw the same number. Otherwise, a replay of
        // an existing log would give another state.
        assert_eq!(draw(&before), 4_610_858_134_364_866_602);
    }
}
