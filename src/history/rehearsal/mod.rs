//! `rehearse`: replays a backup or an archive through this build, and compares what it does with the deployed build.
//!
//! | module | task |
//! |---|---|
//! | `source` | reads a backup or an archive as a series of *stretches*, each with a state and the records after it |
//! | `group` | replays the stretch of one group, and compares each record and some states |
//! | `digests` | writes and reads the file through which two builds compare |
//! | `report` | counts what was compared and what was not, and gives the verdict |
//!
//! A rehearsal starts no node. So no feed, job, task or sink runs, and nothing opens a connection.

mod digests;
mod group;
mod report;
mod source;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::history::rehearsal::{Rehearsed, StoreFailure};
use lovebird_core::node::groups::read_directory;
use lovebird_core::ports::past::Past;
use lovebird_core::ports::store_folders::Scratch;
use lovebird_core::reshape::is_topic;
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::disk::ScratchFolder;
use lovebird_storage::rescue::BackupPast;

use super::Debugger;
use crate::shards::{Directory, Group, GroupId};
use digests::{DigestReader, DigestWriter};
use group::{Budget, GroupRun};
use report::{Report, Verdict};
use source::{Source, Stretch};

/// The command line of `rehearse`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) source: PathBuf,
    pub(super) digests: Digests<PathBuf, PathBuf>,
    /// Limits the run to the groups of one sharded service, such as `orders`, or to one group, such as `orders/3`.
    pub(super) group: Option<String>,
    /// The state is hashed after each of these records.
    pub(super) each_state: Option<RangeInclusive<u64>>,
}

/// What a run does with digests.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Digests<W, R> {
    None,
    Write(W),
    Compare(R),
}

/// The reason why a rehearsal ends early.
enum Stop {
    /// This build differs or fails. The text says where.
    Finding(String),
    /// The rehearsal itself cannot go on, which says nothing about the build.
    Error(io::Error),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Stop {
        Stop::Error(error)
    }
}

struct Run<'a> {
    debugger: &'a Debugger,
    request: &'a Request,
    digests: Digests<DigestWriter, DigestReader>,
    budget: Budget,
    report: Report,
    /// The log index up to which each group is replayed.
    reached: BTreeMap<GroupId, u64>,
    store_failure: StoreFailure,
}

pub(super) fn run(debugger: &Debugger, request: &Request, out: &mut dyn Write) -> io::Result<Verdict> {
    let mut source = Source::open(&request.source)?;
    let digests = match &request.digests {
        Digests::None => Digests::None,
        Digests::Write(path) => Digests::Write(DigestWriter::create(path)?),
        Digests::Compare(path) => Digests::Compare(DigestReader::open(path)?),
    };
    let (budget, mut report) = (Budget::new(request.each_state.clone()), Report::new());
    for timeline in source.earlier_timelines() {
        report.note(format!("the archive {timeline} of an earlier cluster: name its folder to rehearse it"));
    }
    let mut run = Run {
        debugger,
        request,
        digests,
        budget,
        report,
        reached: BTreeMap::new(),
        store_failure: StoreFailure::default(),
    };
    let finding = match run.replay(&mut source) {
        Ok(()) => None,
        Err(Stop::Finding(text)) if run.store_failure.has_happened() => {
            return Err(io::Error::other(format!(
                "{text}Check the room in {} (see TMPDIR).",
                std::env::temp_dir().display()
            )));
        }
        Err(Stop::Finding(text)) => Some(text),
        Err(Stop::Error(error)) => return Err(error),
    };
    let Run { digests, report, .. } = run;
    report.conclude(finding, digests, &|label| request.selects(label), out)
}

impl Run<'_> {
    fn replay(&mut self, source: &mut Source) -> Result<(), Stop> {
        let (debugger, request) = (self.debugger, self.request);
        // A large topic is not even fetched.
        let is_wanted = |label: &str| request.selects(label) && !debugger.is_topic(name_in(label));
        while let Some(stretch) = source.next(&is_wanted)? {
            self.replay_stretch(&stretch)?;
        }
        match &request.group {
            _ if !self.reached.is_empty() => Ok(()),
            Some(label) => {
                Err(io::Error::other(format!("no group `{label}` has a state to rehearse")).into())
            }
            None => {
                Err(io::Error::other("no group has a state to rehearse: a topic runs no code of yours")
                    .into())
            }
        }
    }

    fn replay_stretch(&mut self, stretch: &Stretch) -> Result<(), Stop> {
        let open = |path: &PathBuf| BackupPast::open(Arc::new(ReadOnlyDisk), path).map(Arc::new);
        let directory = match stretch.groups.get(&DIRECTORY_GROUP) {
            Some((path, _)) => read_directory(open(path)?).map_err(io::Error::other)?,
            None => Directory::default(),
        };
        for (id, (path, later)) in &stretch.groups {
            let Some(service) = self.service(&directory, *id) else { continue };
            let (past, later) = (open(path)?, later.as_ref().map(open).transpose()?);
            if past.group() != *id {
                let text = format!(
                    "{} holds only group {}: name the folder of the backup",
                    path.display(),
                    past.group()
                );
                return Err(io::Error::other(text).into());
            }
            // The first group of a sharded program may have another service than the debugger knows, or none.
            let is_unused = past.last_index() == 0;
            if *id == 0 && is_unused && directory.live_names().any(|(name, _)| !is_of_library(name)) {
                continue;
            }
            let label = directory.label(*id);
            GroupRun::replay(self, (*id, &label), &service, past, later, stretch.is_last)?;
        }
        let absent =
            directory.placements.keys().filter(|id| stretch.is_last && !stretch.groups.contains_key(id));
        for id in absent.filter(|id| self.service(&directory, **id).is_some()).collect::<Vec<_>>() {
            self.report.miss(format!("{}: the files of this group are missing", directory.label(*id)));
        }
        Ok(())
    }

    /// The service of a group. `None` if the group is not asked for, or runs no code of the user.
    fn service(&self, directory: &Directory, id: GroupId) -> Option<Rehearsed> {
        let machine = directory.name_of(id).map(|(_, name)| &*name.machine);
        let is_known = machine.is_some_and(|machine| self.debugger.names.contains_key(machine));
        let is_foreign = !is_known && id != 0 && machine.is_none_or(is_of_library);
        if is_foreign || !self.request.selects(&directory.label(id)) {
            return None;
        }
        let (subject, make) = self.debugger.subject(directory, id, None);
        (!is_topic(&make())).then_some(Rehearsed {
            make,
            outline_reply: subject.outline_reply,
            scratch,
            store_failure: self.store_failure.clone(),
        })
    }
}

impl Request {
    fn selects(&self, label: &str) -> bool {
        self.group.as_deref().is_none_or(|group| group == label || group == name_in(label))
    }
}

impl Debugger {
    fn is_topic(&self, name: &str) -> bool {
        self.names.get(name).is_some_and(|subject| is_topic(&(subject.make)(&Group::new(name, 0, 1))))
    }
}

fn name_in(label: &str) -> &str {
    label.split_once('/').map_or(label, |(name, _)| name)
}

/// Whether the library has made this name for its feeds, or the server of release 0.2.4 for the idempotency keys of another name.
fn is_of_library(name: &str) -> bool {
    name.starts_with("lovebird.") || name.ends_with(".keys")
}

fn scratch_folder() -> io::Result<ScratchFolder> {
    ScratchFolder::create().map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("cannot write into {} (see TMPDIR): {error}", std::env::temp_dir().display()),
        )
    })
}

fn scratch() -> io::Result<Scratch> {
    Ok(Box::new(scratch_folder()?))
}
