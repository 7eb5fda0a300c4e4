//! Reads and writes the objects of one timeline. Each error names its object.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use lovebird_core::format::codec::Data;
use lovebird_core::format::skip::{seal, unseal};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::backups::End;
use lovebird_storage::snapshot::inspect::FileView;

use super::layout::{
    PART_BYTES, PLANS, POINTS, Plan, Point, SNAPSHOTS, Snapshot, number_in, numbered, unique,
};
use crate::folder::LocalFile;
use crate::{Place, cannot, is_loss};

/// Number of small requests to a place at the same time.
pub(super) const REQUESTS_AT_ONCE: usize = 8;

/// Reading more points than these one by one may take longer than listing all.
const NEARBY_POINTS: u64 = 64;

/// The pauses before a request is repeated. They bridge a hiccup, but the operator must hear of an outage.
const RETRY_PAUSES: [Duration; 3] =
    [Duration::from_millis(20), Duration::from_millis(200), Duration::from_secs(1)];

#[derive(Clone)]
pub(super) struct Shelf {
    pub(super) place: Arc<dyn Place>,
    /// The timeline's folder. Empty if the place is that folder.
    pub(super) name: String,
}

impl fmt::Display for Shelf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown(&self.name))
    }
}

impl Shelf {
    fn path(&self, folder: &str, name: &str) -> String {
        let parts: Vec<&str> =
            [&self.name, folder, name].into_iter().filter(|part| !part.is_empty()).collect();
        parts.join("/")
    }

    fn shown(&self, path: &str) -> String {
        let place = self.place.to_string();
        if path.is_empty() { place } else { format!("{}/{path}", place.trim_end_matches('/')) }
    }

    /// Returns the size of the object. Fails with `AlreadyExists` only if the name has other bytes.
    pub(super) async fn create(&self, folder: &str, name: &str, value: &impl Data) -> io::Result<u64> {
        let path = self.path(folder, name);
        let bytes = Bytes::from(seal(value));
        let size = bytes.len() as u64;
        insist(|| self.store(&path, &bytes))
            .await
            .map_err(|error| cannot("write", self.shown(&path), &error))?;
        Ok(size)
    }

    /// A request that is repeated after a lost answer meets its own object.
    async fn store(&self, path: &str, bytes: &Bytes) -> io::Result<()> {
        match self.place.create(path, bytes.clone()).await {
            Err(conflict) if conflict.kind() == io::ErrorKind::AlreadyExists => {
                match self.place.read(path).await {
                    Ok(found) if found == *bytes => Ok(()),
                    Ok(_) => Err(conflict),
                    // S3 also reports a conflict with a request that is still under way, and that may yet fail.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        Err(io::Error::new(io::ErrorKind::ResourceBusy, conflict))
                    }
                    Err(error) => Err(error),
                }
            }
            created => created,
        }
    }

    pub(super) async fn read<T: Data>(&self, folder: &str, name: &str) -> io::Result<T> {
        let path = self.path(folder, name);
        let value = insist(|| self.place.read(&path)).await.and_then(|bytes| unseal(&bytes));
        value.map_err(|error| {
            let shown = self.shown(&path);
            match error.kind() {
                kind @ io::ErrorKind::NotFound => io::Error::new(kind, format!("{shown} is missing")),
                kind @ io::ErrorKind::InvalidData => {
                    io::Error::new(kind, format!("{shown} is damaged: {error}"))
                }
                _ => cannot("read", shown, &error),
            }
        })
    }

    /// The names in a folder, sorted.
    pub(super) async fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let path = self.path(folder, "");
        let mut names = insist(|| self.place.list(&path))
            .await
            .map_err(|error| cannot("list", self.shown(&path), &error))?;
        names.sort();
        Ok(names)
    }

    /// The names in a folder that begin with the number `first` or with a higher one, sorted.
    pub(super) async fn list_from(&self, folder: &str, first: u64) -> io::Result<Vec<String>> {
        let path = self.path(folder, "");
        let before = first.checked_sub(1).map(numbered);
        let listing = insist(|| match &before {
            Some(before) => self.place.list_after(&path, before),
            None => self.place.list(&path),
        });
        let mut names = listing.await.map_err(|error| cannot("list", self.shown(&path), &error))?;
        names.retain(|name| number_in(name) >= Some(first));
        names.sort();
        Ok(names)
    }

    /// The numbers of the points or pieces in a folder, sorted.
    pub(super) async fn numbers(&self, folder: &str) -> io::Result<Vec<u64>> {
        self.numbers_from(folder, 0).await
    }

    pub(super) async fn numbers_from(&self, folder: &str, first: u64) -> io::Result<Vec<u64>> {
        let number = |name: &String| number_in(name).filter(|number| numbered(*number) == *name);
        Ok(self.list_from(folder, first).await?.iter().filter_map(number).collect())
    }

    /// Each base begins a plan, so this lists only the points since the last base, unless those are lost.
    pub(super) async fn last_point(&self) -> io::Result<Option<u64>> {
        let last_plan = self.list(PLANS).await?.iter().filter_map(|name| number_in(name)).max();
        // A writer may have been killed between that plan and its first point.
        let first = last_plan.unwrap_or(0).saturating_sub(1);
        match self.numbers_from(POINTS, first).await?.pop() {
            None if first > 0 => Ok(self.numbers(POINTS).await?.pop()),
            last => Ok(last),
        }
    }

    /// Deletes the objects of a folder for whose number and name `is_needless` is true.
    pub(super) async fn delete(
        &self,
        folder: &str,
        is_needless: impl Fn(u64, &str) -> bool,
    ) -> io::Result<()> {
        let mut names = self.list(folder).await?;
        names.retain(|name| number_in(name).is_some_and(|number| is_needless(number, name)));
        let deletions = names.into_iter().map(|name| async move {
            let path = self.path(folder, &name);
            insist(|| self.place.delete(&path))
                .await
                .map_err(|error| cannot("delete", self.shown(&path), &error))
        });
        // A gap in the numbers of the points counts as a loss, so a kill must leave none.
        let at_once = if folder == POINTS { 1 } else { REQUESTS_AT_ONCE };
        stream::iter(deletions).buffered(at_once).try_collect().await
    }

    pub(super) async fn point(&self, number: u64) -> io::Result<Point> {
        self.read(POINTS, &numbered(number)).await
    }

    pub(super) async fn point_and_plan(&self, number: u64) -> io::Result<(Point, Plan)> {
        let point = self.point(number).await?;
        let plan: Plan = self.read(PLANS, &point.plan).await?;
        if plan.tracks.len() != point.ends.len() {
            let text = format!("the restore point {number} of {self} does not fit its plan");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok((point, plan))
    }

    /// Whether a point exists, even if it is damaged.
    pub(super) async fn has_point(&self, number: u64) -> io::Result<bool> {
        match self.point(number).await {
            Err(error) if is_loss(&error) => Ok(error.kind() != io::ErrorKind::NotFound),
            point => point.map(|_| true),
        }
    }

    /// The last point, if the point `known` still exists and only a few follow it.
    pub(super) async fn last_point_near(&self, known: Option<u64>) -> io::Result<Option<u64>> {
        let Some(known) = known else { return Ok(None) };
        for number in known..known + NEARBY_POINTS {
            if !self.has_point(number).await? {
                return Ok((number > known).then(|| number - 1));
            }
        }
        Ok(None)
    }

    /// The last point that `is_early`, and the first one that is not. A lost point does not hide the others.
    pub(super) async fn bisect(
        &self,
        numbers: &[u64],
        is_early: impl Fn(&Point) -> bool,
    ) -> io::Result<(Option<u64>, Option<u64>)> {
        let mut open = numbers.to_vec();
        let mut early = None;
        let mut late = None;
        while let Some(&number) = open.get(open.len() / 2) {
            match self.point(number).await {
                Ok(point) if is_early(&point) => early = Some(number),
                Ok(_) => late = Some(number),
                Err(error) if is_loss(&error) => {}
                Err(error) => return Err(error),
            }
            open.retain(|other| {
                *other != number && Some(*other) > early && late.is_none_or(|late| *other < late)
            });
        }
        Ok((early, late))
    }

    /// Stores the verified snapshot `view`, which is in `file`.
    pub(super) async fn upload(
        &self,
        file: &LocalFile,
        view: &FileView,
        next_point: u64,
    ) -> io::Result<Snapshot> {
        let name = unique(next_point, runtime::random_u64());
        let snapshot = Snapshot { name, bytes: view.bytes, end: End::of(&view.meta) };
        let mut offset = 0;
        for part in snapshot.parts() {
            let bytes = file.read(offset, PART_BYTES.min(view.bytes - offset))?;
            if let Err(error) = self.create(SNAPSHOTS, &part, &bytes).await {
                // If the place is full, the points need the room. Otherwise the upkeep deletes the parts later.
                let _ = self.delete(SNAPSHOTS, |_, name| name.starts_with(&snapshot.name)).await;
                return Err(error);
            }
            offset += PART_BYTES;
        }
        Ok(snapshot)
    }

    pub(super) async fn download(&self, snapshot: &Snapshot, file: &LocalFile) -> io::Result<()> {
        file.begin()?;
        for part in snapshot.parts() {
            file.append(&self.read::<Bytes>(SNAPSHOTS, &part).await?)?;
        }
        Ok(())
    }
}

/// Repeats a request after the failures that [`Place`] calls passing.
async fn insist<T, F: Future<Output = io::Result<T>>>(request: impl Fn() -> F) -> io::Result<T> {
    use io::ErrorKind::{ConnectionReset, ResourceBusy, TimedOut};
    for pause in RETRY_PAUSES {
        match request().await {
            Err(error) if matches!(error.kind(), ConnectionReset | ResourceBusy | TimedOut) => {}
            ended => return ended,
        }
        runtime::sleep(pause).await;
    }
    request().await
}
