//! What a store should contain, and the library's way to call it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use std::{fs, io};

use super::Subject;
use crate::Context;
use crate::store::{CallEnd, Result, Store};

pub(super) type Transaction<S> = <<S as Subject>::Store as Store>::Transaction;
pub(super) type View<S> = <<S as Subject>::Store as Store>::View;

pub(super) const KEYS: u32 = 24;
pub(super) const NOTE_KEY_MAX: u64 = (1 << 63) - 1;

/// Each round removes the notes that are more than this many rounds old.
const KEPT_NOTES: u64 = 3;

/// The content of a store. The checks write it in numbered *rounds*, so the last note's key tells what all the rest must be.
#[derive(Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) data: BTreeMap<u32, Vec<u8>>,
    pub(super) notes: BTreeMap<u64, Vec<u8>>,
}

impl State {
    pub(super) fn after(last: u64) -> State {
        // Each key changes at least once in `KEYS` rounds.
        let recent = |count| last.saturating_sub(count).max(1)..=last;
        let data: BTreeMap<_, _> = recent(KEYS.into()).flat_map(changes_in).collect();
        State {
            data: data.into_iter().filter_map(|(key, value)| Some((key, value?))).collect(),
            notes: recent(KEPT_NOTES).map(|round| (round, note_of(round))).collect(),
        }
    }

    pub(super) fn read<S: Subject>(view: &mut View<S>) -> Result<State> {
        let mut state = State { notes: read_notes::<S>(view)?, ..State::default() };
        for key in 0..KEYS {
            state.data.extend(get::<S>(view, key)?.map(|value| (key, value)));
        }
        Ok(state)
    }
}

fn changes_in(round: u64) -> impl Iterator<Item = (u32, Option<Vec<u8>>)> {
    (round * 5..).zip([Some(0), Some(30), None, Some(900), Some(9000)]).map(|(change, length)| {
        ((change % u64::from(KEYS)) as u32, length.map(|length| bytes(change, length)))
    })
}

fn note_of(round: u64) -> Vec<u8> {
    bytes(!round, 200)
}

pub(super) fn bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes().repeat(length.div_ceil(8));
    bytes.truncate(length);
    bytes
}

pub(super) fn read_notes<S: Subject>(view: &View<S>) -> Result<BTreeMap<u64, Vec<u8>>> {
    let (mut notes, mut next) = (BTreeMap::new(), 0);
    while next <= NOTE_KEY_MAX
        && let Some((key, note)) = S::Store::note_from(view, next)?
    {
        assert!(key >= next, "`note_from({next})` returns the note {key}");
        notes.insert(key, note);
        next = key + 1;
    }
    Ok(notes)
}

/// The round after which the store had exactly the view's content.
pub(super) fn round_of<S: Subject>(view: &mut View<S>) -> Result<u64> {
    let state = State::read::<S>(view)?;
    let round = state.notes.keys().last().copied().unwrap_or(0);
    assert!(
        state == State::after(round),
        "the data and the notes are not those of one commit (the last note is {round})"
    );
    Ok(round)
}

pub(super) fn last_round<S: Subject>(store: &S::Store) -> Result<u64> {
    round_of::<S>(&mut store.view()?)
}

/// An error that the store takes for its own becomes an [`io::Error`].
pub(super) fn get<S: Subject>(view: &mut View<S>, key: u32) -> Result<Option<Vec<u8>>> {
    S::Store::begin_query(view, &Context::for_test(1, UNIX_EPOCH))?;
    let value = S::get(view, key);
    S::Store::end_query(view)?;
    value.map_err(|error| S::Store::failure_in(&error).map_or(error, Into::into))
}

fn call<S: Subject>(
    transaction: &mut Transaction<S>,
    work: impl FnOnce(&mut Transaction<S>) -> Result<()>,
) -> Result<()> {
    S::Store::begin_call(transaction, &Context::for_test(1, UNIX_EPOCH))?;
    work(transaction)?;
    assert_eq!(S::Store::end_call(transaction)?, CallEnd::Kept, "an ordinary call ends the transaction");
    Ok(())
}

pub(super) fn set<S: Subject>(
    transaction: &mut Transaction<S>,
    key: u32,
    value: Option<&[u8]>,
) -> Result<()> {
    call::<S>(transaction, |transaction| S::set(transaction, key, value))
}

/// Writes a round without its commit, and calls `pause` after each step.
pub(super) fn write_round<S: Subject>(
    store: &S::Store,
    round: u64,
    mut pause: impl FnMut() -> Result<()>,
) -> Result<Transaction<S>> {
    let mut transaction = store.begin()?;
    pause()?;
    for (key, value) in changes_in(round) {
        set::<S>(&mut transaction, key, value.as_deref())?;
        pause()?;
    }
    S::Store::put_note(&mut transaction, round, &note_of(round))?;
    pause()?;
    S::Store::remove_notes(&mut transaction, 0..round.saturating_sub(KEPT_NOTES))?;
    pause()?;
    Ok(transaction)
}

pub(super) fn commit_round<S: Subject>(store: &S::Store, round: u64) -> Result<()> {
    Ok(store.commit(write_round::<S>(store, round, || Ok(()))?)?)
}

/// A new store with this many rounds, all synced.
pub(super) fn filled<S: Subject>(folder: &Path, rounds: u64) -> Result<S::Store> {
    let store = S::Store::open(folder)?;
    let mut transaction = store.begin()?;
    call::<S>(&mut transaction, S::create)?;
    store.commit(transaction)?;
    (1..=rounds).try_for_each(|round| commit_round::<S>(&store, round))?;
    store.sync()?;
    Ok(store)
}

pub(super) fn image_of(store: &impl Store) -> io::Result<Vec<u8>> {
    let mut image = Vec::new();
    store.export(store.view()?, &mut image).map(|()| image)
}

/// Creates a folder whose name no store has used.
pub(super) fn new_folder(parent: &Path) -> io::Result<PathBuf> {
    let folder = parent.join(format!("{:016x}", lovebird_core::ports::runtime::random_u64()));
    fs::create_dir(&folder).map(|()| folder)
}

/// The files in a folder and below it, in order.
pub(super) fn files_in(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        files.extend(if path.is_dir() { files_in(&path)? } else { vec![path] });
    }
    files.sort();
    Ok(files)
}

pub(super) fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let (from, to) = entry.map(|entry| (entry.path(), to.join(entry.file_name())))?;
        if from.is_dir() { copy_folder(&from, &to) } else { fs::copy(from, to).map(drop) }?;
    }
    Ok(())
}

/// A stream that moves only a few bytes at a time, and calls a function before each move.
pub(super) struct Slow<T, F>(pub(super) T, pub(super) F);

const SLOW_BYTES: usize = 20_011;

impl<T: io::Read, F: FnMut() -> Result<()>> io::Read for Slow<T, F> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        (self.1)().map_err(io::Error::other)?;
        let length = bytes.len().min(SLOW_BYTES);
        self.0.read(&mut bytes[..length])
    }
}

impl<T: io::Write, F: FnMut() -> Result<()>> io::Write for Slow<T, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.1)().map_err(io::Error::other)?;
        self.0.write(&bytes[..bytes.len().min(SLOW_BYTES)])
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
