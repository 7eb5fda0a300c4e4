//! The checks with power cuts, damage, and folders that change under the store.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::model::{
    Slow, State, commit_round, copy_folder, files_in, filled, image_of, last_round, new_folder, read_notes,
    round_of, write_round,
};
use super::{Subject, contain};
use crate::store::{Error, Result, Store};

/// A store's folder that can lose its power.
struct Power<'a, S> {
    subject: &'a S,
    scratch: &'a Path,
    folder: PathBuf,
    /// The hashes of the remains that have passed. Most steps leave the files as they were.
    passed: HashSet<u64>,
}

impl<'a, S: Subject> Power<'a, S> {
    fn new(subject: &'a S, scratch: &'a Path) -> Result<Self> {
        let power = Power { subject, scratch, folder: new_folder(scratch)?, passed: HashSet::new() };
        power.skip()?;
        Ok(power)
    }

    fn skip(&self) -> io::Result<()> {
        self.subject.power_cuts(&self.folder, &mut |_| ())
    }

    /// Checks a copy of each of the remains. `synced` is the round that they must have, if any.
    fn cut(&mut self, synced: Option<u64>, check: impl Fn(&Path) -> Result<()>) -> Result<()> {
        let mut visit = |remains: &Path| -> Result<()> {
            let mut hasher = DefaultHasher::new();
            synced.hash(&mut hasher);
            for file in files_in(remains)? {
                (file.strip_prefix(remains)?, fs::read(&file)?).hash(&mut hasher);
            }
            if self.passed.insert(hasher.finish()) {
                let copy = new_folder(self.scratch)?;
                copy_folder(remains, &copy)?;
                check(&copy)?;
                fs::remove_dir_all(copy)?;
            }
            Ok(())
        };
        let mut outcomes = Vec::new();
        self.subject.power_cuts(&self.folder, &mut |remains| outcomes.push(visit(remains)))?;
        assert!(!outcomes.is_empty(), "`power_cuts` must visit at least one folder");
        outcomes.into_iter().collect()
    }

    /// `rounds` goes from the last synced round to the last committed one.
    fn expect(&mut self, rounds: RangeInclusive<u64>) -> Result<()> {
        self.cut(Some(*rounds.start()), |remains| {
            let mut store = S::Store::open(remains)?;
            let round = last_round::<S>(&store)?;
            assert!(round >= *rounds.start(), "a synced commit is lost: found {round}, expected {rounds:?}");
            assert!(round <= *rounds.end(), "a transaction without a commit has survived");
            commit_round::<S>(&store, round + 1)?;
            store.check()?;
            assert_eq!(last_round::<S>(&store)?, round + 1, "the first commit after a cut is lost");
            Ok(())
        })
    }
}

pub(super) fn power_cuts<S: Subject>(subject: &S, scratch: &Path) -> Result<()> {
    let mut power = Power::new(subject, scratch)?;
    let store = filled::<S>(&power.folder, 0)?;
    // The library discards a store that it has never synced.
    power.skip()?;
    let (mut synced, mut old_view) = (0, None);
    for round in 1..=6 {
        let transaction = write_round::<S>(&store, round, || power.expect(synced..=round - 1))?;
        store.commit(transaction)?;
        power.expect(synced..=round)?;
        if [1, 3, 5].contains(&round) {
            store.sync()?;
            // First the cuts within the sync, then those after it.
            power.expect(synced..=round)?;
            synced = round;
            power.expect(synced..=round)?;
        }
        if round == 3 {
            // An old view keeps some databases from their usual way to sync.
            old_view = Some(store.view()?);
        }
    }
    drop(old_view);
    drop(store);
    power.expect(synced..=6)?;

    // A sync also covers the commits that the store has found at its start.
    let store = S::Store::open(&power.folder)?;
    let found = last_round::<S>(&store)?;
    store.sync()?;
    power.expect(synced..=6)?;
    power.expect(found..=found)
}

pub(super) fn power_cuts_in_import<S: Subject>(subject: &S, scratch: &Path) -> Result<()> {
    let image = image_of(&filled::<S>(&new_folder(scratch)?, 6)?)?;
    let whole_or_noticed = |remains: &Path| {
        let open = || -> Result<_> {
            let mut store = S::Store::open(remains)?;
            store.check()?;
            let notes = read_notes::<S>(&store.view()?)?;
            Ok((store, notes))
        };
        if let Ok(Ok((store, notes))) = contain(open)
            && notes == State::after(6).notes
        {
            last_round::<S>(&store)?;
        }
        Ok(())
    };
    let mut power = Power::new(subject, scratch)?;
    let folder = power.folder.clone();
    let store = S::Store::import(&folder, &mut Slow(&image[..], || power.cut(None, whole_or_noticed)))?;
    store.sync()?;
    power.cut(None, whole_or_noticed)?;
    power.expect(6..=6)?;
    drop(store);
    power.expect(6..=6)
}

pub(super) fn folders<S: Subject>(_: &S, scratch: &Path) -> Result<()> {
    let [first, second, third] = [new_folder(scratch)?, scratch.join("second"), scratch.join("third")];
    drop(filled::<S>(&first, 2)?);
    fs::write(first.join("unchecked"), [])?;
    fs::rename(first, &second)?;
    let mut store = S::Store::open(&second)?;
    store.check()?;
    assert!(second.join("unchecked").exists(), "the store removes the library's files");
    commit_round::<S>(&store, 3)?;
    let mut view = store.view()?;
    fs::rename(second, &third)?;
    assert_eq!(round_of::<S>(&mut view)?, 3, "a view changes when its folder is moved");
    fs::remove_dir_all(third)?;
    assert_eq!(round_of::<S>(&mut view)?, 3, "a view changes when its folder is removed");
    drop(view);
    drop(store);
    assert!(files_in(scratch)?.is_empty(), "the store creates its removed folder again");
    Ok(())
}

pub(super) fn damage<S: Subject>(_: &S, scratch: &Path) -> Result<()> {
    assert!(
        S::Store::failure_in(&Error::from("out of stock")).is_none(),
        "a service's error is taken for the store's"
    );
    let source = new_folder(scratch)?;
    drop(filled::<S>(&source, 6)?);
    for quarters in [0..4, 0..1, 1..2, 2..3, 1..4] {
        let folder = new_folder(scratch)?;
        copy_folder(&source, &folder)?;
        for file in files_in(&folder)? {
            let mut bytes = fs::read(&file)?;
            let length = bytes.len();
            bytes[length * quarters.start / 4..length * quarters.end / 4].fill(0xa5);
            fs::write(file, bytes)?;
        }
        let read = |store: &S::Store| State::read::<S>(&mut store.view()?);
        let open = || S::Store::open(&folder);
        unless_damaged(|| read(&open()?));
        unless_damaged(|| Ok(image_of(&open()?)?));
        if let Some(store) =
            unless_damaged(|| Ok(open().and_then(|mut store| store.check().map(|()| store))?))
        {
            assert!(quarters != (0..4), "`check` accepts files that are all rubbish");
            // An earlier commit is fine, because the library notices that.
            last_round::<S>(&store).map_err(|error| format!("`check` misses damage: {error}"))?;
        }
    }
    Ok(())
}

/// Like the library, takes a panic for a report of damage.
fn unless_damaged<T>(work: impl FnOnce() -> Result<T>) -> Option<T> {
    let check_kind = |error: &Error| {
        let kind = error.downcast_ref().map(io::Error::kind);
        assert_eq!(kind, Some(io::ErrorKind::InvalidData), "damage is reported as another error: {error}");
    };
    contain(work).ok()?.inspect_err(check_kind).ok()
}
