//! Gets the outlines of values whose types only the user's code knows: events, and the serde parts of a snapshot.

use std::cell::RefCell;
use std::thread::LocalKey;

use serde::Serialize;

use super::Outline;

/// `None` unless a test or a rehearsal is recording.
type Recording<T> = RefCell<Option<Vec<T>>>;

thread_local! {
    static EVENTS: Recording<(Vec<u8>, Outline)> = const { RefCell::new(None) };
    static PARTS: Recording<Outline> = const { RefCell::new(None) };
}

/// Runs `code`. Also returns the bytes and the outline of each event that it emits, even of one that it rolls back.
pub fn recording_events<T>(code: impl FnOnce() -> T) -> (T, Vec<(Vec<u8>, Outline)>) {
    recording(&EVENTS, code)
}

/// Runs `code`, in which a serde value that is written as a snapshot gives no bytes, but its outline.
pub fn recording_parts<T>(code: impl FnOnce() -> T) -> (T, Vec<Outline>) {
    recording(&PARTS, code)
}

pub(in crate::service) fn record_event(bytes: &[u8], event: &impl Serialize) {
    record(&EVENTS, &|| (bytes.to_vec(), Outline::of(event)));
}

/// Returns whether the part was recorded.
pub(in crate::service) fn record_part(part: &impl Serialize) -> bool {
    record(&PARTS, &|| Outline::of(part))
}

fn record<I>(key: &'static LocalKey<Recording<I>>, item: &dyn Fn() -> I) -> bool {
    // The user's `Serialize` may write further snapshots. They belong to this item.
    let Ok(Some(mut items)) = key.try_with(RefCell::take) else { return false };
    items.push(item());
    key.set(Some(items));
    true
}

fn recording<T, I>(key: &'static LocalKey<Recording<I>>, code: impl FnOnce() -> T) -> (T, Vec<I>) {
    let _end = End { key, outer: key.replace(Some(Vec::new())) };
    let result = code();
    (result, key.take().unwrap_or_default())
}

/// Ends a recording, also after a panic.
struct End<I: 'static> {
    key: &'static LocalKey<Recording<I>>,
    outer: Option<Vec<I>>,
}

impl<I> Drop for End<I> {
    fn drop(&mut self) {
        self.key.set(self.outer.take());
    }
}
