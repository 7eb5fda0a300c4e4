//! Brings the copy of one group up to a cut.

use futures_util::{StreamExt, stream};
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::backups::{End, Life};
use tokio::sync::{Mutex, Semaphore};

use super::layout::{ENTRIES, HistoryStart, Snapshot, Span, Track};
use super::pieces::Packer;
use super::shelf::Shelf;
use crate::cluster::{CopyError, STATES_AT_ONCE, Source};
use crate::folder::LocalFile;
use crate::{Error, Folder};

/// A snapshot in the archive that no point uses yet.
#[derive(Clone)]
pub(super) struct NewState {
    pub(super) life: Life,
    pub(super) snapshot: Snapshot,
}

/// Copies snapshots into the archive. Each passes through a temporary file, where it is verified.
pub(super) struct Uploader {
    shelf: Shelf,
    scratch: Folder,
    next_point: u64,
    turns: Semaphore,
}

/// Removes its file when it is dropped.
struct Temporary(LocalFile);

impl Drop for Temporary {
    fn drop(&mut self) {
        // The next start empties the folder.
        let _ = self.0.remove();
    }
}

impl Uploader {
    pub(super) fn new(shelf: Shelf, scratch: Folder, next_point: u64) -> Uploader {
        Uploader { shelf, scratch, next_point, turns: Semaphore::new(STATES_AT_ONCE) }
    }

    fn temporary(&self) -> Temporary {
        Temporary(self.scratch.file(&format!("{:016x}", runtime::random_u64())))
    }

    /// Copies the present states of these groups. Returns the copies, and the error that has kept it from copying all.
    pub(super) async fn states(
        &self,
        sources: Vec<Source<'_>>,
    ) -> (Vec<(GroupId, NewState)>, Result<(), Error>) {
        let mut copies =
            stream::iter(sources).map(|source| self.state(source)).buffer_unordered(STATES_AT_ONCE);
        let mut states = Vec::new();
        while let Some(copied) = copies.next().await {
            match copied {
                Ok(state) => states.push(state),
                Err(error) => return (states, Err(error)),
            }
        }
        (states, Ok(()))
    }

    async fn state(&self, source: Source<'_>) -> Result<(GroupId, NewState), Error> {
        let file = self.temporary();
        let view = source.copy_state(&file.0).await?;
        let snapshot = self.shelf.upload(&file.0, &view, self.next_point).await?;
        Ok((source.id, NewState { life: source.life_of(&view), snapshot }))
    }

    async fn history(&self, source: Source<'_>) -> Result<HistoryStart, Error> {
        let _turn = self.turns.acquire().await;
        let file = self.temporary();
        let Some(view) = source.copy_base(&file.0).await? else { return Ok(HistoryStart::Beginning) };
        Ok(HistoryStart::Base(self.shelf.upload(&file.0, &view, self.next_point).await?))
    }
}

/// A track, and the last entry that the archive has of it.
#[derive(Clone)]
pub(super) struct Copied {
    pub(super) track: Track,
    pub(super) end: End,
}

impl Copied {
    /// Begins with a state. Its entries will go into `piece` of `stream`, or into later ones.
    pub(super) fn new(source: Source<'_>, state: Snapshot, stream: String, piece: u64) -> Copied {
        let end = state.end;
        let track = Track {
            label: source.group.label.clone(),
            seed: source.group.seed,
            life: source.life(),
            state,
            history: HistoryStart::State,
            stream,
            spans: vec![Span { raft_index: end.raft_index + 1, piece }],
        };
        Copied { track, end }
    }

    /// Notes where the next entries go. A state that is taken after this call needs no earlier piece.
    pub(super) fn begin_span(&mut self, piece: u64) {
        let raft_index = self.end.raft_index + 1;
        self.track.spans.pop_if(|span| span.raft_index == raft_index);
        self.track.spans.push(Span { raft_index, piece });
    }

    pub(super) fn replace_state(&mut self, state: Snapshot) {
        let track = &mut self.track;
        track.state = state;
        track.history = HistoryStart::State;
        // One slow reader must not keep the old entries of all groups. So what it needs is copied again.
        if track.stream == ENTRIES {
            track.spans.drain(..track.spans.len().saturating_sub(1));
        }
    }

    /// Copies the history that readers or the retention need, and the entries up to the cut. Copies no entry that the track has.
    /// Returns the size of the entries since the last cut.
    pub(super) async fn advance(
        &mut self,
        source: Source<'_>,
        uploader: &Uploader,
        packer: &Mutex<Packer<'_>>,
    ) -> Result<u64, CopyError> {
        let track = &mut self.track;
        if track.start().is_some_and(|start| start.index > source.needed_after()) {
            track.history = uploader.history(source).await?;
        }
        let first = track.first_entry();
        let next = self.end.raft_index + 1;
        let first_copied = track.spans.first().map_or(next, |span| span.raft_index);
        if first < first_copied {
            let piece = packer.lock().await.next;
            copy(source, first, first_copied - 1, packer).await?;
            // A span without entries so far simply continues the new one.
            track.spans.retain(|span| span.raft_index < next || first_copied < next);
            track.spans.insert(0, Span { raft_index: first, piece });
        }
        let begun = track.spans.partition_point(|span| span.raft_index <= first);
        track.spans.drain(..begun.saturating_sub(1));
        let bytes = copy(source, next, source.group.end.raft_index, packer).await?;
        self.end = source.group.end;
        Ok(bytes)
    }
}

async fn copy(
    source: Source<'_>,
    mut next: u64,
    last: u64,
    packer: &Mutex<Packer<'_>>,
) -> Result<u64, CopyError> {
    let mut bytes = 0;
    while let Some(entries) = source.entries(&mut next, last).await? {
        bytes += entries.bytes.len() as u64;
        packer.lock().await.add(source.id, source.life(), entries).await?;
    }
    Ok(bytes)
}
