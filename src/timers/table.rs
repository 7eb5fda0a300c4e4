//! Timers for a state on disk.
//!
//! All tables of a store share one ordered map of bytes. Each key begins with the table's name and a zero byte:
//!
//! | then follows | value, in bincode |
//! |---|---|
//! | `k`, the timer's key | the [`Timer`] |
//! | `d`, the deadline in 8 big-endian bytes, the key | none. Each timer has this entry, or the next one |
//! | `f`, the key of a timer that is set aside | none |
//! | `t` | the [`Totals`] |

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::time::{Duration, SystemTime};

use lovebird_core::format::codec::{Bincode, Codec, Data};
use lovebird_core::service::context::Context;
use lovebird_core::service::on_disk::Result;
use lovebird_core::service::wakes::{ReadTimers, WriteTimers, decode_key, encode_key, report_failed};
use serde::{Deserialize, Serialize};

use super::Timers;
use super::timer::{Due, Timer, time_of};

/// [`Timers`] in the store of a [`DiskStateMachine`](crate::DiskStateMachine), with the same methods and rules. Each method takes the
/// transaction, or for reading the view. The first write creates the table, so it needs no migration.
///
/// ```
/// # use lovebird::timers::TimerTable;
/// const LEASES: TimerTable<String> = TimerTable::new("leases");
/// ```
///
/// The store finds a key by its encoded bytes, which also order the timers of one deadline. So never change the type of the keys, except
/// for adding variants to an enum.
pub struct TimerTable<K> {
    table: Untyped,
    key: PhantomData<fn(K) -> K>,
}

impl<K: Data> TimerTable<K> {
    /// Names a table, for good.
    ///
    /// # Panics
    /// Panics if the name has a zero byte.
    pub const fn new(name: &'static str) -> Self {
        let mut rest = name.as_bytes();
        while let [first, others @ ..] = rest {
            assert!(*first != 0, "the name of a `TimerTable` must have no zero byte");
            rest = others;
        }
        TimerTable { table: Untyped(name), key: PhantomData }
    }

    /// See [`Timers::set`].
    pub fn set(&self, store: &dyn WriteTimers, context: &Context, key: K, delay: Duration) -> Result<()> {
        self.table.put(store, &encode_key(&key)?, Some(Timer::after(context, delay))).map(drop)
    }

    /// See [`Timers::set_at`].
    pub fn set_at(&self, store: &dyn WriteTimers, key: K, deadline: SystemTime) -> Result<()> {
        self.table.put(store, &encode_key(&key)?, Some(Timer::at(deadline))).map(drop)
    }

    /// See [`Timers::cancel`].
    pub fn cancel<Q: Serialize + ?Sized>(&self, store: &dyn WriteTimers, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        self.table.put(store, &encode_key(&key)?, None)
    }

    /// See [`Timers::lease`].
    pub fn lease(
        &self,
        store: &dyn WriteTimers,
        context: &Context,
        key: K,
        duration: Duration,
    ) -> Result<Option<u64>> {
        self.table.lease(store, context, &encode_key(&key)?, duration)
    }

    /// See [`Timers::renew`].
    pub fn renew<Q: Serialize + ?Sized>(
        &self,
        store: &dyn WriteTimers,
        context: &Context,
        key: &Q,
        token: u64,
    ) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        self.table.change(store, &encode_key(&key)?, &|timer| timer.renewed(context, token))
    }

    /// See [`Timers::release`].
    pub fn release<Q: Serialize + ?Sized>(&self, store: &dyn WriteTimers, key: &Q, token: u64) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        Ok(self.token(store, key)? == Some(token) && self.cancel(store, key)?)
    }

    /// See [`Timers::get`].
    pub fn get<Q: Serialize + ?Sized>(&self, store: &dyn ReadTimers, key: &Q) -> Result<Option<Timer>>
    where
        K: Borrow<Q>,
    {
        self.table.read(store, TIMER, &encode_key(&key)?)
    }

    /// See [`Timers::token`].
    pub fn token<Q: Serialize + ?Sized>(&self, store: &dyn ReadTimers, key: &Q) -> Result<Option<u64>>
    where
        K: Borrow<Q>,
    {
        Ok(self.get(store, key)?.and_then(|timer| timer.token()))
    }

    /// See [`Timers::next_wake`].
    pub fn next_wake(&self, store: &dyn ReadTimers) -> Result<Option<SystemTime>> {
        report_failed(self.table.totals(store)?.failed);
        Ok(self.table.first(store)?.map(|(deadline, _)| time_of(deadline)))
    }

    /// See [`Timers::pop_due`]. If `wake` returns an error or rolls the transaction back, that counts as a panic.
    pub fn pop_due(&self, store: &dyn WriteTimers, context: &Context) -> Result<Option<K>> {
        Ok(self.table.pop_due(store, context)?.map(|key| decode_key(&key)).transpose()?)
    }

    /// See [`Timers::failed`]. This reads only the timers that are set aside.
    pub fn failed(&self, store: &dyn ReadTimers) -> Result<Vec<K>> {
        self.table.scan(store, FAILED).map(|key| Ok(decode_key(&key?)?)).collect()
    }

    /// See [`Timers::retry`].
    pub fn retry<Q: Serialize + ?Sized>(&self, store: &dyn WriteTimers, key: &Q) -> Result<bool>
    where
        K: Borrow<Q>,
    {
        self.table.change(store, &encode_key(&key)?, &Timer::retried)
    }

    /// See [`Timers::retain`].
    pub fn retain(&self, store: &dyn WriteTimers, mut keep: impl FnMut(&K) -> bool) -> Result<()> {
        self.table.scan(store, TIMER).try_for_each(|key| {
            let key = key?;
            if keep(&decode_key(&key)?) { Ok(()) } else { self.table.put(store, &key, None).map(drop) }
        })
    }

    /// Adds the timers of a state that was in memory. Call this in `import_snapshot`. Leases keep their tokens.
    pub fn import(&self, store: &dyn WriteTimers, timers: &Timers<K>) -> Result<()>
    where
        K: Ord + Clone,
    {
        for (key, timer) in timers.iter() {
            self.table.put(store, &encode_key(key)?, Some(timer))?;
        }
        self.table
            .change_totals(store, &|totals| totals.last_token = totals.last_token.max(timers.last_token))?;
        Ok(())
    }
}

impl<K> fmt::Debug for TimerTable<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TimerTable").field(&self.table.0).finish()
    }
}

const TIMER: u8 = b'k';
const DEADLINE: u8 = b'd';
const FAILED: u8 = b'f';
const TOTALS: u8 = b't';

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Totals {
    last_token: u64,
    failed: u64,
}

/// The table with this name. Its keys are encoded, so a user's crate compiles none of this.
struct Untyped(&'static str);

impl Untyped {
    fn entry(&self, section: u8, rest: &[u8]) -> Vec<u8> {
        [self.0.as_bytes(), &[0, section], rest].concat()
    }

    /// The entry that finds this timer by its deadline, or among the failed ones.
    fn index_entry(&self, key: &[u8], timer: Timer) -> Vec<u8> {
        match timer.has_failed() {
            true => self.entry(FAILED, key),
            false => self.entry(DEADLINE, &[&timer.deadline_ns.to_be_bytes(), key].concat()),
        }
    }

    fn read<T: Data>(&self, store: &dyn ReadTimers, section: u8, rest: &[u8]) -> Result<Option<T>> {
        let wanted = self.entry(section, rest);
        let found = store.timer_entry_from(&wanted)?.filter(|(entry, _)| *entry == wanted);
        Ok(found.map(|(_, value)| Bincode::decode(&value)).transpose()?)
    }

    /// The keys of a section, without its prefix. The store may change between two of them.
    fn scan(&self, store: &dyn ReadTimers, section: u8) -> impl Iterator<Item = Result<Vec<u8>>> {
        let prefix = self.entry(section, &[]);
        let mut from = prefix.clone();
        std::iter::from_fn(move || match store.timer_entry_from(&from).transpose()? {
            Ok((entry, _)) => {
                from = [&entry[..], &[0]].concat();
                entry.strip_prefix(&prefix[..]).map(|rest| Ok(rest.to_vec()))
            }
            Err(error) => Some(Err(error)),
        })
    }

    /// The deadline and the key of the first timer that is not set aside.
    fn first(&self, store: &dyn ReadTimers) -> Result<Option<(u64, Vec<u8>)>> {
        let Some(entry) = self.scan(store, DEADLINE).next().transpose()? else { return Ok(None) };
        let (deadline, key) = entry.split_first_chunk().ok_or_else(|| self.changed_by_others())?;
        Ok(Some((u64::from_be_bytes(*deadline), key.to_vec())))
    }

    fn changed_by_others(&self) -> String {
        format!("the timers `{}` were changed without their `TimerTable`", self.0)
    }

    fn totals(&self, store: &dyn ReadTimers) -> Result<Totals> {
        Ok(self.read(store, TOTALS, &[])?.unwrap_or_default())
    }

    fn change_totals(&self, store: &dyn WriteTimers, change: &dyn Fn(&mut Totals)) -> Result<Totals> {
        let mut totals = self.totals(store)?;
        change(&mut totals);
        store.put_timer_entry(&self.entry(TOTALS, &[]), Some(&Bincode::encode(&totals)?))?;
        Ok(totals)
    }

    /// Sets or removes a timer. Returns whether the key had one.
    fn put(&self, store: &dyn WriteTimers, key: &[u8], new: Option<Timer>) -> Result<bool> {
        let old = self.read(store, TIMER, key)?;
        self.replace(store, key, old, new).map(|()| old.is_some())
    }

    fn replace(
        &self,
        store: &dyn WriteTimers,
        key: &[u8],
        old: Option<Timer>,
        new: Option<Timer>,
    ) -> Result<()> {
        if old == new {
            return Ok(());
        }
        if let Some(old) = old {
            store.put_timer_entry(&self.index_entry(key, old), None)?;
        }
        if let Some(new) = new {
            store.put_timer_entry(&self.index_entry(key, new), Some(&[]))?;
        }
        let value = new.map(|timer| Bincode::encode(&timer)).transpose()?;
        store.put_timer_entry(&self.entry(TIMER, key), value.as_deref())?;

        let [before, after] =
            [old, new].map(|timer| u64::from(timer.is_some_and(|timer| timer.has_failed())));
        if before != after {
            self.change_totals(store, &|totals| totals.failed = totals.failed + after - before)?;
        }
        Ok(())
    }

    fn change(
        &self,
        store: &dyn WriteTimers,
        key: &[u8],
        change: &dyn Fn(Timer) -> Option<Timer>,
    ) -> Result<bool> {
        let old = self.read(store, TIMER, key)?;
        let Some(new) = old.and_then(change) else { return Ok(false) };
        self.replace(store, key, old, Some(new)).map(|()| true)
    }

    fn lease(
        &self,
        store: &dyn WriteTimers,
        context: &Context,
        key: &[u8],
        duration: Duration,
    ) -> Result<Option<u64>> {
        let old: Option<Timer> = self.read(store, TIMER, key)?;
        if old.is_some_and(|timer| timer.token().is_some()) {
            return Ok(None);
        }
        let draw = |totals: &mut Totals| totals.last_token = Timer::token_after(totals.last_token, context);
        let token = self.change_totals(store, &draw)?.last_token;
        self.replace(store, key, old, Some(Timer::lease(context, duration, token))).map(|()| Some(token))
    }

    fn pop_due(&self, store: &dyn WriteTimers, context: &Context) -> Result<Option<Vec<u8>>> {
        while let Some((_, key)) = self.first(store)? {
            let timer: Timer = self.read(store, TIMER, &key)?.ok_or_else(|| self.changed_by_others())?;
            match timer.claim(context) {
                None => break,
                Some(Due::Stays(new)) => self.replace(store, &key, Some(timer), Some(new))?,
                Some(Due::Fires) => return self.replace(store, &key, Some(timer), None).map(|()| Some(key)),
            }
        }
        Ok(None)
    }
}
