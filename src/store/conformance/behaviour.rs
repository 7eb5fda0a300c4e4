//! The checks on a healthy disk.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, ScopedJoinHandle};

use super::Subject;
use super::model::{
    KEYS, NOTE_KEY_MAX, Slow, State, bytes, commit_round, filled, image_of, last_round, new_folder,
    read_notes, round_of, set, write_round,
};
use crate::store::{Result, Store};

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| resume_unwind(panic))
}

fn on_other_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| join(scope.spawn(work)))
}

pub(super) fn transactions<S: Subject>(_: &S, folder: &Path) -> Result<()> {
    assert!(!S::Store::FORMAT.is_empty(), "the format has no name");
    let store = filled::<S>(folder, 0)?;
    for round in 1..=5 {
        let unchanged = || {
            assert_eq!(last_round::<S>(&store)?, round - 1, "a view shows a transaction that has no commit");
            Ok(())
        };
        drop(write_round::<S>(&store, round + 100, || Ok(()))?);
        let transaction = write_round::<S>(&store, round, unchanged)?;
        on_other_thread(|| store.commit(transaction))?;
        assert_eq!(last_round::<S>(&store)?, round, "a view lacks the last commit");
    }
    store.commit(store.begin()?)?;
    store.sync()?;
    assert!(store.bytes()? > 0, "a store with data has no size");
    drop(store);
    let mut store = S::Store::open(folder)?;
    store.check()?;
    assert_eq!(last_round::<S>(&store)?, 5, "a store has changed while it was closed");
    Ok(())
}

pub(super) fn notes<S: Subject>(_: &S, folder: &Path) -> Result<()> {
    let store = S::Store::open(folder)?;
    assert!(read_notes::<S>(&store.view()?)?.is_empty(), "a new store has notes");
    let (mut transaction, mut expected) = (store.begin()?, BTreeMap::new());
    for (key, length) in
        [(256, 1), (NOTE_KEY_MAX, 5), (0, 9), (1 << 32, 300_000), (9, 0), (10, 7), (255, 3), (0, 2)]
    {
        S::Store::put_note(&mut transaction, key, &bytes(key, length))?;
        expected.insert(key, bytes(key, length));
    }
    store.commit(transaction)?;
    for keys in [9..9, 11..255, 10..256, 0..1, 0..NOTE_KEY_MAX] {
        let mut transaction = store.begin()?;
        S::Store::remove_notes(&mut transaction, keys.clone())?;
        store.commit(transaction)?;
        expected.retain(|key, _| !keys.contains(key));
        assert!(
            read_notes::<S>(&store.view()?)? == expected,
            "the notes are wrong after the removal of {keys:?}"
        );
    }
    Ok(())
}

pub(super) fn views<S: Subject>(_: &S, folder: &Path) -> Result<()> {
    let (store, mut views) = (filled::<S>(folder, 0)?, Vec::new());
    for round in 1..=20 {
        // Not read yet: some databases fix a view's state only at its first read.
        views.push(store.view()?);
        commit_round::<S>(&store, round)?;
        if round % 8 == 0 {
            store.sync()?;
        }
    }
    for (round, mut view) in (0..).zip(views) {
        assert_eq!(on_other_thread(move || round_of::<S>(&mut view))?, round, "a view shows later commits");
    }
    Ok(())
}

pub(super) fn threads<S: Subject>(_: &S, folder: &Path) -> Result<()> {
    let (store, committed) = (filled::<S>(folder, 0)?, AtomicU64::new(0));
    let read = || -> Result<()> {
        let before = committed.load(Ordering::SeqCst);
        assert!(last_round::<S>(&store)? >= before, "a view lacks a commit from before it");
        Ok(())
    };
    thread::scope(|scope| {
        let others = [
            scope.spawn(|| (0..8).try_for_each(|_| read().and_then(|()| Ok(store.sync()?)))),
            scope.spawn(|| (0..30).try_for_each(|_| read())),
            scope.spawn(|| (0..30).try_for_each(|_| read())),
        ];
        for round in (1..).take_while(|_| !others.iter().all(ScopedJoinHandle::is_finished)) {
            commit_round::<S>(&store, round)?;
            committed.store(round, Ordering::SeqCst);
        }
        others.into_iter().try_for_each(join)
    })
}

fn text_of<S: Subject>(store: &S::Store) -> Result<String> {
    let mut text = Vec::new();
    S::Store::describe(&store.view()?, &mut text)?;
    Ok(String::from_utf8(text)?)
}

pub(super) fn descriptions<S: Subject>(_: &S, folder: &Path) -> Result<()> {
    let mut texts = vec![text_of::<S>(&filled::<S>(&new_folder(folder)?, 12)?)?];
    let store = filled::<S>(&new_folder(folder)?, 0)?;
    let commit = |key, value: &[u8]| -> Result<()> {
        let mut transaction = store.begin()?;
        set::<S>(&mut transaction, key, Some(value))?;
        Ok(store.commit(transaction)?)
    };
    State::after(12).data.iter().rev().try_for_each(|(key, value)| commit(*key, value))?;
    assert!(text_of::<S>(&store)? == texts[0], "the text depends on the notes, or on the order of writes");
    // Neither last byte is valid UTF-8.
    for last in [0xfe, 0xff] {
        commit(KEYS, &[bytes(1, 5000), vec![last]].concat())?;
        let text = text_of::<S>(&store)?;
        assert!(!texts.contains(&text), "different data has the same text");
        texts.push(text);
    }
    Ok(())
}

pub(super) fn images<S: Subject>(_: &S, folder: &Path) -> Result<()> {
    let store = filled::<S>(&new_folder(folder)?, 6)?;
    commit_round::<S>(&store, 7)?;
    let (view, text, mut image, mut rounds) = (store.view()?, text_of::<S>(&store)?, Vec::new(), 8..16);
    let mut write_on = || match rounds.next() {
        Some(round) => on_other_thread(|| commit_round::<S>(&store, round).and_then(|()| Ok(store.sync()?))),
        None => Ok(()),
    };
    write_on()?;
    store.export(view, &mut Slow(&mut image, write_on))?;

    // The library verifies an image when the reader asks for more than it has.
    let mut has_ended = false;
    let end = Slow(io::empty(), || {
        has_ended = true;
        Ok(())
    });
    let mut copy = S::Store::import(&new_folder(folder)?, &mut Slow(&image[..], || Ok(())).chain(end))?;
    assert!(has_ended, "an import does not read its image to the end");
    copy.check()?;
    assert_eq!(last_round::<S>(&copy)?, 7, "an image does not have the state of its view");
    assert!(text_of::<S>(&copy)? == text, "a copy has another text than its source");
    commit_round::<S>(&copy, 8)?;
    let mut image_for_disk = Vec::new();
    copy.export_to_disk(copy.view()?, &mut image_for_disk)?;
    for image in [image_of(&copy)?, image_for_disk] {
        let second = S::Store::import(&new_folder(folder)?, &mut &image[..])?;
        assert_eq!(last_round::<S>(&second)?, 8, "the copy of a copy is wrong");
    }

    let broken = || Slow(io::empty(), || Err("the stream has broken".into()));
    for length in [0, image.len() / 2, image.len()] {
        let imported = S::Store::import(&new_folder(folder)?, &mut image[..length].chain(broken()));
        assert!(imported.is_err(), "an import ignores an error after {length} of {} bytes", image.len());
    }
    for written in
        [copy.export(copy.view()?, &mut broken()), S::Store::describe(&copy.view()?, &mut broken())]
    {
        assert!(
            written.is_err_and(|error| error.kind() != io::ErrorKind::InvalidData),
            "an error of the destination is ignored, or taken for damage"
        );
    }
    commit_round::<S>(&copy, 9)
}
