//! What the engine and a service's ready-made timers tell each other.
//!
//! Timers are a part of the service's state, and the engine cannot reach them. But `pop_due` gets the context of each wake, and asks it
//! what to do with the first timer:
//!
//! 1. A wake hands out **one timer**. So a wake that fails names its timer: the first one that was due.
//! 2. While timers stay due, the leader puts more wakes into each entry. It cannot know how many are due, so a [`Wake::Further`] may find
//!    none.
//! 3. The members skip a failed wake as they skip a command. The rest of its entry would meet the same timer, and is [`Wake::Void`].
//! 4. Before any command, the leader writes a [`Wake::AfterFailure`]. That wake sets the timer aside, and hands out none.
//!
//! A service that keeps its deadlines in another way ignores step 4. Its wake then fails again, and its replicas park.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;

use super::on_disk::Result;
use crate::format::codec::{CodecError, Data, cbor};

/// What a wake asks of the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wake {
    /// The first wake of its entry. A timer is due.
    First,
    /// A later one. It reaches the service only if a timer is still due.
    Further,
    /// It follows a skipped wake of its entry, and does not reach the service.
    Void,
    /// The wake before it had this log time, and was skipped.
    AfterFailure(u64),
}

/// What must become of a timer that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The service gets it.
    Fire,
    /// The service has failed at it.
    SetAside,
}

/// The part of a context that only a wake has.
#[derive(Clone, Debug)]
pub(super) struct Waking {
    pub(super) wake: Wake,
    has_claimed: Arc<AtomicBool>,
}

impl Waking {
    pub(super) fn new(wake: Wake) -> Self {
        Waking { wake, has_claimed: Arc::default() }
    }

    /// A store may repeat a call with the same context.
    pub(super) fn begin(&self) {
        self.has_claimed.store(false, Ordering::Relaxed);
    }

    pub(super) fn claim(&self, deadline: u64, now: u64) -> Option<Claim> {
        // More timers may be due by now. With the old time, a service with several sets of timers reaches the same one again.
        let (until, claim) = match self.wake {
            Wake::AfterFailure(time) => (time, Claim::SetAside),
            _ => (now, Claim::Fire),
        };
        (deadline <= until && !self.has_claimed.swap(true, Ordering::Relaxed)).then_some(claim)
    }

    pub(super) fn has_claimed(&self) -> bool {
        self.has_claimed.load(Ordering::Relaxed)
    }
}

thread_local! {
    static FAILED: Cell<u64> = const { Cell::new(0) };
}

/// Called within a service's `next_wake`, with the number of timers that one of its sets has put aside. Only the status depends on it.
pub fn report_failed(count: u64) {
    FAILED.set(FAILED.get().wrapping_add(count));
}

/// Calls a service's `next_wake`. Also returns the sum of its calls of [`report_failed`].
pub(crate) fn counting_failed<T>(next_wake: impl FnOnce() -> T) -> (T, u64) {
    let outer = FAILED.replace(0);
    (next_wake(), FAILED.replace(outer))
}

/// A transaction or a view of a store that can hold a `TimerTable`. All such tables share one ordered map of bytes.
pub trait ReadTimers {
    /// The first entry whose key is not below `key`, in the order of the bytes. It must change nothing, not even create the map.
    fn timer_entry_from(&self, key: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>>;
}

/// A transaction of a store that can hold a `TimerTable`.
pub trait WriteTimers: ReadTimers {
    /// Sets an entry, or removes it. The first call creates the map.
    fn put_timer_entry(&self, key: &[u8], value: Option<&[u8]>) -> Result<()>;
}

/// Encodes the key of a timer on disk. Its encoding is self-describing, whichever the service has.
pub fn encode_key(key: &impl Serialize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    cbor::write(1, key, &mut bytes)?;
    Ok(bytes.split_off(cbor::MARK.len()))
}

/// Decodes the result of [`encode_key`].
pub fn decode_key<K: Data>(bytes: &[u8]) -> Result<K, CodecError> {
    Ok(cbor::decode(bytes, false)?.1)
}
