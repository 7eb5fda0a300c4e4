//! Timers for a state in memory.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, SystemTime};

use lovebird_core::service::context::Context;
use lovebird_core::service::wakes::report_failed;
use serde::{Deserialize, Serialize, Serializer};

use super::timer::{Due, Timer, time_of};

/// Timers and leases, at most one for each key. Make this a field of your state and of its snapshot.
///
/// Return [`Timers::next_wake`] from the service's `next_wake`, and call [`Timers::pop_due`] in its `wake`. If `wake` panics at a timer,
/// the cluster undoes that call and sets this timer aside. All other timers and commands go on.
///
/// ```
/// use std::time::{Duration, SystemTime};
///
/// use lovebird::{Context, Timers};
///
/// let at = |second| Context::for_test(second, SystemTime::UNIX_EPOCH + Duration::from_secs(second));
/// let mut timers = Timers::default();
/// let token = timers.lease(&at(1), "printer", Duration::from_secs(10)).unwrap();
/// assert_eq!(timers.lease(&at(2), "printer", Duration::from_secs(10)), None);
/// assert!(timers.renew(&at(5), "printer", token));
/// assert_eq!(timers.pop_due(&at(11)), None);
/// assert_eq!(timers.pop_due(&at(15)), Some("printer"));
/// ```
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "Saved<Vec<(K, Timer)>>", bound = "K: Deserialize<'de> + Ord + Clone")]
pub struct Timers<K> {
    timers: BTreeMap<K, Timer>,
    /// The deadline and the key of each timer that is not set aside.
    queue: BTreeSet<(u64, K)>,
    pub(super) last_token: u64,
}

/// The form in a snapshot. The timers are a list of pairs, so that every encoding takes every type of key.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename = "Timers")]
struct Saved<List> {
    last_token: u64,
    timers: List,
}

impl<K: Ord + Clone> Timers<K> {
    /// Sets a timer that is due after `delay`. It replaces the key's timer or lease. No delay is too long.
    pub fn set(&mut self, context: &Context, key: K, delay: Duration) {
        self.put(key, Timer::after(context, delay));
    }

    /// Like [`Timers::set`], with a log time.
    pub fn set_at(&mut self, key: K, deadline: SystemTime) {
        self.put(key, Timer::at(deadline));
    }

    /// Removes the key's timer or lease. Returns whether it had one.
    pub fn cancel<Q: Ord + ?Sized>(&mut self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.take(key).is_some()
    }

    /// Begins a lease, unless the key has one. It replaces a plain timer, and gets a [grace](Timer) after an outage.
    ///
    /// Returns the fencing token, which is higher than all earlier ones. A protected resource should refuse a token that is lower than
    /// one that it has seen. Then a holder that has not noticed the end of its lease can do no harm.
    #[must_use = "`None` means that the key has a lease already"]
    pub fn lease(&mut self, context: &Context, key: K, duration: Duration) -> Option<u64> {
        if self.token(&key).is_some() {
            return None;
        }
        self.last_token = Timer::token_after(self.last_token, context);
        self.put(key, Timer::lease(context, duration, self.last_token));
        Some(self.last_token)
    }

    /// Lets the lease run for its whole duration again. Returns `false` if the key has no lease with this token.
    #[must_use = "`false` means that the lease is lost"]
    pub fn renew<Q: Ord + ?Sized>(&mut self, context: &Context, key: &Q, token: u64) -> bool
    where
        K: Borrow<Q>,
    {
        self.change(key, |timer| timer.renewed(context, token))
    }

    /// Ends the lease early. Returns `false` if the key has no lease with this token.
    #[must_use = "`false` means that the lease is lost"]
    pub fn release<Q: Ord + ?Sized>(&mut self, key: &Q, token: u64) -> bool
    where
        K: Borrow<Q>,
    {
        self.token(key) == Some(token) && self.cancel(key)
    }

    /// The key's timer or lease.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<Timer>
    where
        K: Borrow<Q>,
    {
        self.timers.get(key).copied()
    }

    /// The fencing token of the key's lease.
    pub fn token<Q: Ord + ?Sized>(&self, key: &Q) -> Option<u64>
    where
        K: Borrow<Q>,
    {
        self.get(key)?.token()
    }

    /// The first deadline. Call this once in the service's `next_wake`, which also tells the status how many timers are set aside.
    pub fn next_wake(&self) -> Option<SystemTime> {
        report_failed((self.timers.len() - self.queue.len()) as u64);
        self.queue.first().map(|(deadline, _)| time_of(*deadline))
    }

    /// Removes the first timer that is due, and returns its key. Timers with the same deadline come in the order of their keys.
    ///
    /// Each call of the service's `wake` gets at most one key, and the leader writes further wakes for the others. A call may also get
    /// none, for example if a lease gets its grace. Elsewhere, as in `apply` or in a unit test, a loop gets all keys that are due.
    pub fn pop_due(&mut self, context: &Context) -> Option<K> {
        loop {
            let (_, key) = self.queue.first()?;
            let due = self.timers[key].claim(context)?;
            let (_, key) = self.queue.pop_first()?;
            self.timers.remove(&key);
            match due {
                Due::Fires => return Some(key),
                Due::Stays(timer) => self.put(key, timer),
            }
        }
    }

    /// The keys of the timers that are set aside. Such a timer does not fire, and such a lease does not end. This looks at all timers.
    pub fn failed(&self) -> impl Iterator<Item = &K> {
        self.iter().filter(|(_, timer)| timer.has_failed()).map(|(key, _)| key)
    }

    /// Makes a timer that is set aside due again. Returns `false` if the key has no such timer.
    pub fn retry<Q: Ord + ?Sized>(&mut self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.change(key, Timer::retried)
    }

    /// All timers and leases, in the order of their keys.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&K, Timer)> {
        self.timers.iter().map(|(key, timer)| (key, *timer))
    }

    /// Keeps only the timers and leases of some keys. Call this in `retain_keys`.
    pub fn retain(&mut self, mut keep: impl FnMut(&K) -> bool) {
        self.timers.retain(|key, _| keep(key));
        self.queue.retain(|(_, key)| self.timers.contains_key(key));
    }

    fn take<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<K>
    where
        K: Borrow<Q>,
    {
        let (key, timer) = self.timers.remove_entry(key)?;
        let queued = (timer.deadline_ns, key);
        self.queue.remove(&queued);
        Some(queued.1)
    }

    fn put(&mut self, key: K, timer: Timer) {
        self.take(&key);
        if !timer.has_failed() {
            self.queue.insert((timer.deadline_ns, key.clone()));
        }
        self.timers.insert(key, timer);
    }

    fn change<Q: Ord + ?Sized>(&mut self, key: &Q, change: impl FnOnce(Timer) -> Option<Timer>) -> bool
    where
        K: Borrow<Q>,
    {
        let changed = self.get(key).and_then(change).and_then(|timer| Some((self.take(key)?, timer)));
        changed.map(|(key, timer)| self.put(key, timer)).is_some()
    }
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Timers { timers: BTreeMap::new(), queue: BTreeSet::new(), last_token: 0 }
    }
}

impl<K: fmt::Debug> fmt::Debug for Timers<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.timers.fmt(f)
    }
}

impl<K: Serialize> Serialize for Timers<K> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Saved { last_token: self.last_token, timers: Vec::from_iter(&self.timers) }.serialize(serializer)
    }
}

impl<K: Ord + Clone> From<Saved<Vec<(K, Timer)>>> for Timers<K> {
    fn from(Saved { last_token, timers }: Saved<Vec<(K, Timer)>>) -> Self {
        let timers = BTreeMap::from_iter(timers);
        let queued = timers.iter().filter(|(_, timer)| !timer.has_failed());
        let queue = queued.map(|(key, timer)| (timer.deadline_ns, key.clone())).collect();
        Timers { timers, queue, last_token }
    }
}

#[cfg(feature = "schemas")]
impl<K: schemars::JsonSchema> schemars::JsonSchema for Timers<K> {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        format!("Timers_of_{}", K::schema_name()).into()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        Saved::<Vec<(K, Timer)>>::json_schema(generator)
    }
}
