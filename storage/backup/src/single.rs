//! Makes one backup: first a snapshot of each group, then a cut, and then the entries between them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt, stream};
use lovebird_core::format::identity::GroupId;
use lovebird_core::format::skip::Verdicts;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::backups::{BackupHold, End, Life};
use lovebird_storage::rescue::tail::{Start, Tail};

use crate::cluster::{CopyError, Cut, STATES_AT_ONCE, Source, check_obstacle, records_left_out};
use crate::group_files::{self, GroupFiles};
use crate::{Cluster, Error, Folder, clock};

/// Pause after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// After a long copy, the patience may be over before the first retry. So there are at least this many attempts.
const ATTEMPTS_MIN: u32 = 2;

/// A complete backup.
#[derive(Clone, Debug)]
pub struct Backup {
    /// The time of its cut.
    pub time: SystemTime,
    /// The time for which the cut has delayed commands.
    pub pause: Duration,
    /// Its groups.
    pub groups: Vec<BackedUp>,
    /// The labels of the groups that the cluster had lost before.
    pub lost: Vec<String>,
    /// The names that lack their oldest retained records, because all replicas have lost the snapshot before those.
    pub records_left_out: Vec<String>,
}

/// One group of a [`Backup`].
#[derive(Clone, Debug)]
pub struct BackedUp {
    /// Its id.
    pub id: GroupId,
    /// The text by which people know it.
    pub label: String,
    /// The log index of its last record at the cut.
    pub index: u64,
    /// Its snapshot. The other files lie beside it.
    pub snapshot: PathBuf,
}

/// Fills an empty folder with a backup, syncs it, and verifies it. `progress` gets the number of copied groups, and that of all groups.
///
/// # Errors
/// After [`Error::Unavailable`], the folder has the groups that have answered. Each is whole, but they have no common instant.
pub async fn back_up(
    cluster: &Cluster,
    folder: &Folder,
    mut progress: impl FnMut(usize, usize),
) -> Result<Backup, Error> {
    let hold = BackupHold { backup: runtime::random_u64(), copied: Some(BTreeMap::new()) };
    let mut job = Job { cluster, folder, hold: &hold, states: BTreeMap::new(), unnamed: BTreeSet::new() };
    let outcome = tokio::select! {
        biased;
        outcome = job.insist(&mut progress) => outcome,
        never = cluster.renew(|| Some(hold.clone())) => match never {},
    };
    cluster.release().await;
    let synced = folder.sync().await;
    let backup = outcome?;
    synced?;
    group_files::verify(folder, backup.groups.iter().map(|group| group.snapshot.clone()).collect()).await?;
    Ok(backup)
}

/// Copies the present snapshots of the groups that `is_wanted` chooses into a folder, and returns their paths. They have
/// no common instant. `is_wanted` gets the id of a group, and the text by which people know it.
pub async fn copy_states(
    cluster: &Cluster,
    folder: &Folder,
    is_wanted: impl Fn(GroupId, &str) -> bool,
) -> Result<BTreeMap<GroupId, PathBuf>, Error> {
    let deadline = Instant::now() + cluster.patience;
    let attempt = || async {
        let look = cluster.look(None).await?;
        check_obstacle(&look)?;
        let mut paths = BTreeMap::new();
        for source in Source::all(cluster, &look) {
            if is_wanted(source.id, &source.group.label) {
                let file = GroupFiles::of(folder, source.id).state;
                source.copy_state(&file).await?;
                paths.insert(source.id, file.path);
            }
        }
        Ok(paths)
    };
    loop {
        match attempt().await {
            Err(Error::Unavailable(_)) if Instant::now() < deadline => runtime::sleep(RETRY_INTERVAL).await,
            ended => return ended,
        }
    }
}

struct Job<'a> {
    cluster: &'a Cluster,
    folder: &'a Folder,
    hold: &'a BackupHold,
    /// The snapshots in the folder.
    states: BTreeMap<GroupId, (Life, End)>,
    /// A snapshot must not pass for a whole topic. So those of groups with a retention get their names only after their tails.
    unnamed: BTreeSet<GroupId>,
}

impl Job<'_> {
    /// Repeats the attempt until the folder has gained no group for the whole patience.
    async fn insist(&mut self, progress: &mut impl FnMut(usize, usize)) -> Result<Backup, Error> {
        let mut progressed = Instant::now();
        let mut most = 0;
        let mut attempts = 0;
        loop {
            let error = match self.attempt(progress).await {
                Err(error @ Error::Unavailable(_)) => error,
                ended => return ended,
            };
            attempts += 1;
            if self.states.len() > most {
                most = self.states.len();
                progressed = Instant::now();
            }
            if attempts >= ATTEMPTS_MIN && progressed.until(Instant::now()) >= self.cluster.patience {
                // The first error explains why the backup is incomplete.
                let _ = self.salvage().await;
                return Err(error);
            }
            runtime::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn attempt(&mut self, progress: &mut impl FnMut(usize, usize)) -> Result<Backup, Error> {
        let look = self.cluster.look(Some(self.hold.clone())).await?;
        self.copy_states(&look, progress).await?;
        let cut = self.cluster.cut(Some(self.hold.clone())).await?;
        let time = cut.time;
        let sources = Source::all(self.cluster, &cut);
        if let Some(new) = sources.iter().find(|source| self.state_for(source).is_none()) {
            return Err(Error::Unavailable(format!("{} has begun during the backup", new.group.label)));
        }
        self.copy_tails(&sources, Some(time)).await?;
        for deleted in self.states.keys().filter(|group| !cut.groups.contains_key(group)) {
            GroupFiles::of(self.folder, *deleted).remove()?;
        }
        let describe = |source: &Source<'_>| BackedUp {
            id: source.id,
            label: source.group.label.clone(),
            index: source.group.end.index,
            snapshot: GroupFiles::of(self.folder, source.id).state.path,
        };
        let groups = sources.iter().map(describe).collect();
        Ok(Backup {
            time: clock::system_time(time),
            pause: cut.pause,
            groups,
            records_left_out: records_left_out(&cut),
            lost: cut.lost.clone(),
        })
    }

    /// Without a cut, the snapshots stand alone. Only retained records are worth a tail.
    async fn salvage(&mut self) -> Result<(), Error> {
        if self.unnamed.is_empty() {
            return Ok(());
        }
        let look = self.cluster.look(None).await?;
        let mut sources = Source::all(self.cluster, &look);
        sources.retain(|source| self.unnamed.contains(&source.id));
        self.copy_tails(&sources, None).await
    }

    fn state_for(&self, source: &Source<'_>) -> Option<End> {
        let (life, end) = *self.states.get(&source.id)?;
        source.follows(life, end).then_some(end)
    }

    /// Copies the snapshots that the folder lacks. A group that fails does not hold up the others.
    async fn copy_states(
        &mut self,
        look: &Cut,
        progress: &mut impl FnMut(usize, usize),
    ) -> Result<(), Error> {
        let mut missing = Source::all(self.cluster, look);
        missing.retain(|source| self.states.get(&source.id).is_none_or(|(life, _)| *life != source.life()));
        let mut done = look.groups.len() - missing.len();
        let folder = self.folder;
        let copy = |source| async move { (source, copy_state(source, folder).await) };
        let copies: Vec<_> = missing.into_iter().map(copy).collect();
        let mut copies = stream::iter(copies).buffer_unordered(STATES_AT_ONCE);
        let mut outcome = Ok(());
        while let Some((source, copied)) = copies.next().await {
            self.states.remove(&source.id);
            match copied {
                Ok(state) => {
                    self.states.insert(source.id, state);
                    self.unnamed.extend(source.is_retained().then_some(source.id));
                    done += 1;
                    progress(done, look.groups.len());
                }
                Err(error @ Error::Unavailable(_)) => outcome = outcome.and(Err(error)),
                Err(error) => return Err(error),
            }
        }
        outcome
    }

    async fn copy_tails(&mut self, sources: &[Source<'_>], cut_time: Option<u64>) -> Result<(), Error> {
        let folder = self.folder;
        let ready: Vec<(Source<'_>, End)> =
            sources.iter().filter_map(|source| Some((*source, self.state_for(source)?))).collect();
        let copy =
            |(source, state)| async move { (source, copy_tail(source, state, cut_time, folder).await) };
        let copies: Vec<_> = ready.into_iter().map(copy).collect();
        let mut copies = stream::iter(copies).buffer_unordered(STATES_AT_ONCE);
        let mut outcome = Ok(());
        while let Some((source, copied)) = copies.next().await {
            match copied {
                Ok(()) if self.unnamed.remove(&source.id) => {
                    GroupFiles::of(folder, source.id).state.finish().await?
                }
                Ok(()) => {}
                Err(CopyError::Purged) => {
                    self.states.remove(&source.id);
                    let reason =
                        format!("{} has purged its log faster than it was copied", source.group.label);
                    outcome = outcome.and(Err(Error::Unavailable(reason)));
                }
                Err(CopyError::Failed(error)) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }
}

async fn copy_state(source: Source<'_>, folder: &Folder) -> Result<(Life, End), Error> {
    let files = GroupFiles::of(folder, source.id);
    files.remove()?;
    let view = source.copy_state(&files.state.partial()).await?;
    if !source.is_retained() {
        files.state.finish().await?;
    }
    Ok((source.life_of(&view), End::of(&view.meta)))
}

async fn copy_tail(
    source: Source<'_>,
    state: End,
    cut_time: Option<u64>,
    folder: &Folder,
) -> Result<(), CopyError> {
    let files = GroupFiles::of(folder, source.id);
    let (start, mut next) = if source.needed_after() >= state.index {
        (Start::State, state.raft_index + 1)
    } else if let Some(base) = source.copy_base(&files.base.partial()).await? {
        (Start::Base, End::of(&base.meta).raft_index + 1)
    } else {
        (Start::Beginning, 0)
    };
    let mut tail =
        Tail { start, end: source.group.end, cut_time, seed: source.group.seed, verdicts: Verdicts::new() };
    let file = files.tail.partial();
    file.begin()?;
    file.append(&Tail::preamble())?;
    while let Some(entries) = source.entries(&mut next, tail.end.raft_index).await? {
        file.append(&entries.bytes)?;
        tail.verdicts.extend(entries.verdicts);
    }
    file.append(&tail.ending())?;
    match start {
        Start::Base => files.base.finish().await?,
        // An earlier attempt may have needed one.
        Start::State | Start::Beginning => files.base.remove().and(files.base.partial().remove())?,
    }
    Ok(files.tail.finish().await?)
}
