//! Gets the answers for the debugger: from running nodes, or from files.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lovebird_core::client::operator::Operator;
use lovebird_core::error::QueryError;
use lovebird_core::format::directory::{DIRECTORY_GROUP, Directory};
use lovebird_core::format::identity::{ClusterId, GroupId};
use lovebird_core::history::Archive;
use lovebird_core::node::groups::read_directory;
use lovebird_core::ports::limits::TIMEOUT_MAX;
use lovebird_core::ports::transport::{HistoryReply, Question};
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::rescue::{StoredHistory, StoredPast};
use lovebird_transport::{Tls, TlsError};
use tokio::runtime::{Builder, Runtime};

use super::arguments::Place;
use super::{Debugger, Subject};

/// Answers questions about the states from `first` to `last`.
pub(super) struct Origin {
    pub(super) first: u64,
    pub(super) last: u64,
    answers: Answers,
}

enum Answers {
    Nodes(Runtime, Operator),
    Files(Box<Archive>),
}

impl Origin {
    pub(super) fn open(
        place: Place,
        group: Option<&str>,
        tls: Option<Result<Tls, TlsError>>,
        debugger: &Debugger,
    ) -> io::Result<(Origin, Subject)> {
        let (archive, subject) = match place {
            Place::Nodes(nodes) => {
                return Origin::connect(nodes, group, tls.transpose().map_err(io::Error::other)?, debugger);
            }
            Place::Data(path, whole_log) => open_directory(&path, group, whole_log, debugger)?,
            Place::File(_) if group.is_some() && debugger.names.is_empty() => {
                return Err(io::Error::other("a file holds only one group: leave out --group"));
            }
            // Without records, the seed of the random numbers matters only to a query that draws some.
            Place::File(path) => {
                let (subject, make) = debugger.subject(&Directory::default(), 0, group);
                let past = Arc::new(StoredPast::of_file(Arc::new(ReadOnlyDisk), &path)?);
                (Archive::new(past, ClusterId::default(), 0, make), subject)
            }
        };
        let (first, last) = archive
            .range()
            .ok_or_else(|| io::Error::other("the directory has no usable snapshot, and its log is purged"))?;
        Ok((Origin { first, last, answers: Answers::Files(Box::new(archive)) }, subject))
    }

    fn connect(
        nodes: Vec<String>,
        group: Option<&str>,
        tls: Option<Tls>,
        debugger: &Debugger,
    ) -> io::Result<(Origin, Subject)> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let connect = |nodes: Vec<String>| match &tls {
            Some(tls) => crate::operations::operate_tls(tls.clone(), nodes),
            None => crate::operate(nodes),
        };
        let mut operator = connect(nodes.clone());
        let directory = runtime.block_on(operator.directory()).map_err(io::Error::other)?.unwrap_or_default();
        let group = find(&directory, group)?;
        if group > 0 {
            // The given nodes need not hold the group.
            let others = directory
                .nodes
                .values()
                .map(|node| node.address.clone())
                .filter(|address| !nodes.contains(address));
            operator = connect(nodes.iter().cloned().chain(others).collect()).for_group(group);
        }
        let (mut range, mut reasons) = (None, Vec::new());
        for (address, status) in runtime.block_on(operator.statuses()) {
            match status.map(|status| Some((status.history?.first, status.applied))) {
                Ok(Some((first, last))) => {
                    range = Some(range.map_or((first, last), |(low, high)| (first.min(low), last.max(high))))
                }
                Ok(None) => {
                    reasons.push(format!("the node at {address} runs an older build without a history"))
                }
                Err(error) => reasons.push(error.to_string()),
            }
        }
        let (first, last) = range.ok_or_else(|| io::Error::other(reasons.join("; ")))?;
        let answers = Answers::Nodes(runtime, operator.with_timeout(TIMEOUT_MAX));
        Ok((Origin { first, last, answers }, debugger.subject(&directory, group, None).0))
    }

    /// `None` if the answers come from running nodes.
    pub(super) fn archive(&self) -> Option<&Archive> {
        match &self.answers {
            Answers::Nodes(..) => None,
            Answers::Files(archive) => Some(archive),
        }
    }

    /// Returns the answer. Shows the progress of a long replay on a terminal. `index` is the lowest log index that the question needs.
    pub(super) fn ask(&mut self, index: u64, question: Question) -> io::Result<HistoryReply> {
        let has_shown = AtomicBool::new(false);
        let progress = |reached: u64| {
            if io::stderr().is_terminal() {
                has_shown.store(true, Ordering::Relaxed);
                eprint!("\rreplaying: at log index {reached}\x1b[K");
            }
        };
        let reply = match &mut self.answers {
            Answers::Nodes(runtime, operator) => {
                runtime.block_on(operator.history(question, &progress)).map_err(io::Error::other)
            }
            Answers::Files(archive) => Ok(archive.ask(&question, progress)),
        };
        if has_shown.into_inner() {
            eprint!("\r\x1b[K");
        }
        match reply? {
            HistoryReply::NotKept { first, .. } if matches!(self.answers, Answers::Files(_)) => {
                Err(io::Error::other(format!(
                    "the state at log index {index} is not in these files: their history begins at {first}"
                )))
            }
            HistoryReply::NotKept { first, elsewhere } => {
                Err(io::Error::other(QueryError::NotKept { index, first, elsewhere }))
            }
            HistoryReply::Panicked(index) => {
                Err(io::Error::other(format!("the service panics on this query, at log index {index}")))
            }
            HistoryReply::Failed(reason) => Err(io::Error::other(reason)),
            reply => Ok(reply),
        }
    }
}

fn open_directory(
    path: &Path,
    label: Option<&str>,
    whole_log: bool,
    debugger: &Debugger,
) -> io::Result<(Archive, Subject)> {
    let stored = StoredHistory::open(Arc::new(ReadOnlyDisk), path)?;
    // Names never change. So a name counts even if its record is not known to be committed.
    let directory =
        stored.past(DIRECTORY_GROUP)?.map(|past| read_directory(Arc::new(past.with_uncertain_records())));
    let directory = directory.transpose().map_err(io::Error::other)?.unwrap_or_default();
    let group = find(&directory, label)?;
    let missing = || format!("{} holds no records of the group {}", path.display(), label.unwrap_or("0"));
    let past = stored.past(group)?.ok_or_else(|| io::Error::other(missing()))?;
    let past = if whole_log { past.with_uncertain_records() } else { past };
    if let count @ 1.. = past.uncertain_records() {
        eprintln!(
            "history: records at the end of the log that may or may not be committed: {count}. --whole-log includes them"
        );
    }
    let (subject, make) = debugger.subject(&directory, group, None);
    Ok((Archive::new(Arc::new(past), stored.identity.origin(), group, make), subject))
}

/// The group that `--group` names. A cluster with many groups needs that option: its group 0 is often empty.
fn find(directory: &Directory, label: Option<&str>) -> io::Result<GroupId> {
    let reason = match (label, directory.live_names().next()) {
        (None, None) => return Ok(0),
        (None, Some((name, _))) => format!(
            "the cluster has many groups: name one, such as --group {name}/0, or --group 0 for the first state machine"
        ),
        (Some(label), _) => match directory.find(label) {
            Some(group) if group != DIRECTORY_GROUP => return Ok(group),
            _ => format!("the cluster has no group `{label}`: expected NAME/NUMBER, such as orders/17"),
        },
    };
    Err(io::Error::other(reason))
}
