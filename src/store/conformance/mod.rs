//! Tests a [`Store`] against its contract. Implement [`Subject`], and call [`run`] from a test.
//!
//! | checks | what must hold |
//! |---|---|
//! | transactions | data and notes appear together at a commit, and a dropped transaction leaves nothing |
//! | notes | order and ranges, the extreme keys, empty and large notes |
//! | views | each keeps its state, and delays neither commits nor syncs |
//! | threads | syncs and views get their turns beside a writer that never pauses |
//! | descriptions | equal data gives equal text after different histories, and other data gives other text |
//! | images | an image has exactly its view's state, despite later commits. Errors of the stream fail the copy |
//! | folders | foreign files do no harm, and a store closes after its folder was moved or removed |
//! | damage | overwritten files give [`InvalidData`](std::io::ErrorKind::InvalidData) |
//! | power cuts | after a cut at any step, the store has a whole commit, at least the last synced one, and works on |
//! | power cuts in an import | half an import never passes for the whole, and a synced one is complete |
//!
//! # What the suite cannot see
//!
//! **By default, a power cut is only a copy of the open store's folder.** That equals `kill -9`: it finds writes that are stuck in the
//! process, but no missing `fsync`. For that, implement [`Subject::power_cuts`].
//!
//! Test for yourself what depends on your database's interface: that a service cannot reach the notes, pass anything but data from call to
//! call, or hide a failed disk, and that a ruined transaction is [reported](super::CallEnd::RolledBack).

mod behaviour;
mod faults;
#[cfg(target_os = "linux")]
mod large;
mod model;

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{fs, io, thread};

use super::{Result, Store};
#[cfg(target_os = "linux")]
pub use large::run_large;

/// A check that takes this long is stuck.
const CHECK_TIMEOUT: Duration = Duration::from_mins(5);

/// A check is named after this time, and then again at each interval.
const FIRST_NOTICE: Duration = Duration::from_secs(1);
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);

/// A store, and a service on it that maps numbers to bytes. Pass the database's errors on with `?`.
pub trait Subject: Send + Sync + 'static {
    /// The store to test.
    type Store: Store;

    /// Creates the empty map in a new store.
    fn create(transaction: &mut <Self::Store as Store>::Transaction) -> Result<()>;

    /// Sets the value of a key. `None` removes the key, if it exists.
    fn set(
        transaction: &mut <Self::Store as Store>::Transaction,
        key: u32,
        value: Option<&[u8]>,
    ) -> Result<()>;

    /// The value of a key.
    fn get(view: &<Self::Store as Store>::View, key: u32) -> Result<Option<Vec<u8>>>;

    /// Calls `visit` with folders that a power loss could have made of `folder`: now, and if you can, at any moment since the last call.
    /// `visit` works on a copy. The first call for a folder comes while it is empty, so you can begin to record its writes and syncs.
    fn power_cuts(&self, folder: &Path, visit: &mut dyn FnMut(&Path)) -> io::Result<()> {
        visit(folder);
        Ok(())
    }
}

/// Runs all checks in the empty folder `scratch`. It needs a few megabytes.
///
/// The checks open and sync the store many times, which takes from seconds to minutes. A `scratch` in memory,
/// such as under `/dev/shm`, saves the time of the syncs. Each check that takes more than a second says so on the
/// standard error, even without `--nocapture`.
///
/// # Panics
/// If the store breaks its contract, or is stuck for five minutes. The message names the check, whose files stay.
pub fn run<S: Subject>(subject: S, scratch: &Path) {
    type Check<S> = fn(&S, &Path) -> Result<()>;
    let checks: [(&str, Check<S>); 10] = [
        ("transactions", behaviour::transactions),
        ("notes", behaviour::notes),
        ("views", behaviour::views),
        ("images", behaviour::images),
        ("power cuts", faults::power_cuts),
        ("power cuts in an import", faults::power_cuts_in_import),
        ("threads", behaviour::threads),
        ("descriptions", behaviour::descriptions),
        ("folders", faults::folders),
        ("damage", faults::damage),
    ];
    let subject = Arc::new(subject);
    for (number, (name, check)) in (1..).zip(checks) {
        let (subject, folder, (done, outcome)) = (subject.clone(), scratch.join(name), mpsc::channel());
        thread::spawn(move || done.send(in_new_folder(&folder, || check(&subject, &folder))));
        let notify = |waited: Duration| {
            let check = format!("check {number} of {} ({name})", checks.len());
            // The test harness would hold back the text of `eprintln!`.
            let _ = writeln!(
                io::stderr(),
                "the store {:?} is in {check}, for {waited:?} so far",
                S::Store::FORMAT
            );
        };
        if let Err(error) = wait_for(&outcome, &notify) {
            panic!("the store fails the check of {name}: {error}");
        }
    }
}

/// Calls `notify` now and then with the time that has passed.
fn wait_for(outcome: &Receiver<Result<()>>, notify: &dyn Fn(Duration)) -> Result<()> {
    let mut waited = Duration::ZERO;
    while waited < CHECK_TIMEOUT {
        let pause = if waited.is_zero() { FIRST_NOTICE } else { NOTICE_INTERVAL };
        match outcome.recv_timeout(pause) {
            Ok(outcome) => return outcome,
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => waited += pause,
        }
        notify(waited);
    }
    Err("one of its calls does not return".into())
}

fn in_new_folder(folder: &Path, check: impl FnOnce() -> Result<()>) -> Result<()> {
    fs::create_dir(folder)?;
    contain(check)??;
    Ok(fs::remove_dir_all(folder)?)
}

/// Turns a panic into an error.
fn contain<T>(work: impl FnOnce() -> T) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        text.unwrap_or("it panics").into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_check_gives_notice_and_goes_on() {
        let (done, outcome) = mpsc::channel();
        let end_at_notice = |waited| {
            assert_eq!(waited, FIRST_NOTICE);
            assert!(done.send(Ok(())).is_ok());
        };
        assert!(wait_for(&outcome, &end_at_notice).is_ok());
    }
}
