//! Checks that each event has the service's type, and that no waiter sleeps through the change that it waits for.
//!
//! After each record, the judge asks the queries of a few waiters. A change that would end a wait makes a *debt*, and an event with the
//! waiter's key pays it. Usually the same record does that. But an answer may also change with the log time, shortly before the timer that
//! emits its event. So a debt is a mistake only once no timer is about to fire.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::format::codec::CodecError;
use lovebird_core::format::reply::{Reply, replies};
use lovebird_core::service::detached::Content;
use lovebird_core::service::outline::Outline;

use super::diff::{abridge, show_values};
use super::panics::catch;
use super::{Action, Finding, Judge, Kind, Types, label};

/// A group follows its newest waiters. Each costs a query after each record.
const WAITERS_MAX: usize = 4;

/// A timer may pay a debt if it is due at most this long after the change. A service may round its deadlines.
const TIMER_DELAY_NANOS_MAX: u64 = 1_000_000_000;

/// A debt must come back in so many replays. Otherwise the query reads the clock, or draws random numbers.
const REPLAYS: usize = 14;

/// Judges an encoded answer.
pub(in crate::check) type IsMet = Arc<dyn Fn(&[u8]) -> Result<bool, CodecError> + Send + Sync>;

/// What a waiter waits for.
#[derive(Clone)]
pub struct Watched {
    /// The key of the events that wake it.
    pub key: String,
    /// The encoded query.
    pub query: Bytes,
    /// Without a condition, it waits for any change.
    pub(in crate::check) is_met: Option<IsMet>,
}

/// The waiters of one group.
#[derive(Default)]
pub(super) struct Waiters {
    sleeping: VecDeque<Sleeper>,
    /// Set in a replay that only looks for a debt.
    is_replay: bool,
}

struct Sleeper {
    watched: Watched,
    /// The answer after the last record.
    last: Seen,
    debt: Option<Debt>,
}

#[derive(Clone, PartialEq)]
struct Seen {
    answer: Outline,
    is_met: Option<bool>,
}

#[derive(Clone, PartialEq)]
struct Debt {
    /// The position of the record in the log.
    position: usize,
    before: Outline,
    after: Outline,
}

impl Sleeper {
    /// Takes the answer after a record, which has woken the waiter or not.
    fn follow(&mut self, now: Seen, position: usize, is_woken: bool) {
        let ends_wait = match now.is_met {
            Some(is_met) => is_met && self.last.is_met == Some(false),
            None => now.answer != self.last.answer && now.answer.unordered() != self.last.answer.unordered(),
        };
        let before = std::mem::replace(&mut self.last, now).answer;
        if is_woken {
            self.debt = None;
        } else if ends_wait && self.debt.is_none() {
            self.debt = Some(Debt { position, before, after: self.last.answer.clone() });
        }
    }
}

impl Judge {
    pub(super) fn add_waiter(&mut self, watched: Watched) -> Result<(), Finding> {
        if self.family().types.events.is_none() {
            let text =
                format!("The workload has waiters, but nobody can wait on `{}`.", self.family().types.name);
            let advice = "Implement `Event` for its events, and add `const EVENTS: Events = Events::of::<YourEvent>();`.";
            return Err(Finding::new(Kind::Workload, text).advise(advice));
        }
        if self.varying_queries.contains(self.variant_of(&watched)) {
            return Ok(());
        }
        let Some(last) = self.see(&watched)? else { return Ok(()) };
        let sleeping = &mut self.waiters.sleeping;
        if sleeping.len() == WAITERS_MAX {
            sleeping.pop_front();
        }
        sleeping.push_back(Sleeper { watched, last, debt: None });
        Ok(())
    }

    /// A migration and a reshape change answers without a record.
    pub(super) fn dismiss_waiters(&mut self) {
        self.waiters.sleeping.clear();
    }

    /// Checks the events of the last record, and what its waiters see now.
    pub(super) fn check_waiters(&mut self) -> Result<(), Finding> {
        let position = self.log().len() - 1;
        let keys = self.keys_of_record(position)?;
        // A node wakes all waiters after a skip.
        let is_skip = self.log()[position].content == Content::Skipped;
        for _ in 0..self.waiters.sleeping.len() {
            let mut sleeper = self.waiters.sleeping.pop_front().expect("the loop counts the waiters");
            let Some(now) = self.see(&sleeper.watched)? else { continue };
            sleeper.follow(now, position, is_skip || keys.contains(&sleeper.watched.key));
            match sleeper.debt.as_ref().filter(|debt| !self.waiters.is_replay && self.is_overdue(debt)) {
                None => self.waiters.sleeping.push_back(sleeper),
                Some(debt) if self.comes_back(debt) => return Err(self.lost_wake_up(&sleeper.watched, debt)),
                Some(_) => _ = self.varying_queries.insert(self.variant_of(&sleeper.watched)),
            }
        }
        Ok(())
    }

    /// The keys of all events of a record.
    fn keys_of_record(&self, position: usize) -> Result<BTreeSet<String>, Finding> {
        let mut keys = BTreeSet::new();
        let Some(read_event) = self.family().types.events else { return Ok(keys) };
        let outputs = &self.log()[position].outputs;
        for (event, emitted) in replies(outputs.events.clone()).zip(&outputs.outlines) {
            let Reply::Reply(event) = event else { continue };
            let read = catch(|| read_event(&event).map_err(|error| error.0));
            let (read, own_keys) = read.map_err(|reason| self.foreign_event(emitted, reason))?;
            // Bincode has no names, so it may take the bytes of one type for another.
            if self.reference.uses_bincode() && read != *emitted && read.unordered() != emitted.unordered() {
                return Err(
                    self.foreign_event(emitted, format!("it is read as {}", abridge(&format!("{read:?}"))))
                );
            }
            keys.extend(own_keys);
        }
        Ok(keys)
    }

    /// `None` if the query fails before the switch to the newest version, which may bring its tables.
    fn see(&self, watched: &Watched) -> Result<Option<Seen>, Finding> {
        let (answer, encoded) = match self.reference.encoded_answer(&watched.query) {
            Ok(answered) => answered,
            Err(_) if self.reference.version() < self.reference.detached.newest_version() => return Ok(None),
            Err(finding) => return Err(finding.with(self.show_query(watched))),
        };
        let judge = |is_met: &IsMet| catch(|| is_met(&encoded).map_err(|error| error.0));
        let is_met = watched.is_met.as_ref().map(judge).transpose().map_err(|reason| {
            Finding::new(Kind::Workload, "The condition of a waiter fails.")
                .with(reason)
                .with(self.show_query(watched))
        })?;
        Ok(Some(Seen { answer, is_met }))
    }

    fn is_overdue(&self, debt: &Debt) -> bool {
        let changed_ns = self.log()[debt.position].place.time_ns;
        self.next_wake.is_none_or(|due| due > changed_ns.saturating_add(TIMER_DELAY_NANOS_MAX))
    }

    /// Whether the same history always leads to this debt.
    fn comes_back(&self, debt: &Debt) -> bool {
        (0..REPLAYS).all(|_| {
            self.anew(true).is_ok_and(|mut judge| {
                judge.waiters.is_replay = true;
                // An invariant must see each record once, and a restore changes nothing for the reference.
                judge.invariants.clear();
                let mut actions = self.history.iter().filter(|action| !matches!(action, Action::Disturb(_)));
                actions.all(|action| judge.act(action.clone()).is_ok())
                    && judge.waiters.sleeping.iter().any(|sleeper| sleeper.debt.as_ref() == Some(debt))
            })
        })
    }

    fn variant_of(&self, watched: &Watched) -> &'static str {
        (self.family().types.query)(&watched.query).map(|query| query.variant()).unwrap_or_default()
    }

    fn show_query(&self, watched: &Watched) -> String {
        format!("query: {}", Types::show(self.family().types.query, &watched.query))
    }

    fn lost_wake_up(&self, watched: &Watched, Debt { position, before, after }: &Debt) -> Finding {
        let logged = &self.log()[*position];
        let (index, key) = (logged.place.index, &watched.key);
        let keys = self.keys_of_record(*position).unwrap_or_default();
        let instead = match keys.is_empty() {
            true => "the record emits no event with a key".to_owned(),
            false => format!(
                "the record's events have the keys {}",
                abridge(&format!("{:?}", Vec::from_iter(keys)))
            ),
        };
        // The judge names the last record of each finding.
        let is_earlier = index < self.place().index;
        let cause = is_earlier
            .then(|| format!("record {index}: {}", self.family().types.show_content(&logged.content)));
        let mut advice = format!(
            "A waiter would sleep on. Emit an event whose `keys` include {key:?}. If the answer changes with `Context::time`, emit it from a timer."
        );
        if watched.is_met.is_none() {
            advice += " If callers wait only for some changes, say which with `Waiter::until`.";
        }
        let headline = format!(
            "An answer changes at record {index} of {}, without an event of the key {key:?}.",
            label(self.group())
        );
        Finding::new(Kind::Invariant, headline)
            .with(self.show_query(watched))
            .with_all(show_values("answer", before, after))
            .with(instead)
            .with_all(cause)
            .advise(advice)
    }

    fn foreign_event(&self, emitted: &Outline, reason: String) -> Finding {
        Finding::new(Kind::Encoding, format!("An event at {} does not fit the type in `EVENTS`.", self.reference.at()))
            .with(format!("event: {}", abridge(&format!("{emitted:?}"))))
            .with(reason)
            .advise("Readers could not decode it. Pass only that type to `Context::emit`, and let its `keys` never panic.")
    }
}

impl fmt::Debug for Watched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watched").field("key", &self.key).finish_non_exhaustive()
    }
}
