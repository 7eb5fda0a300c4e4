//! Finds out whether the user has given a data directory or only the directory of a log.

use std::io;
use std::path::{Path, PathBuf};

use lovebird_core::error::StartError;
use lovebird_core::format::identity::Identity;
use lovebird_storage::{DataDirectory, Disk};

use crate::outcome::{Failure, Outcome};
use crate::output::print_error;

/// The directories to inspect.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) dir: PathBuf,
    pub(crate) log: PathBuf,
    /// The parts of the data directory. `None` if the user has given only the directory of a log.
    pub(crate) node: Option<Node>,
}

/// The parts of a data directory, except the log.
#[derive(Debug)]
pub(crate) struct Node {
    /// The identity, or a sentence that says what is wrong with it.
    pub(crate) identity: Result<Identity, String>,
    pub(crate) snapshots: PathBuf,
}

impl Target {
    /// Finds out whether `dir` is a data directory or only the directory of a log.
    pub(crate) fn find(disk: &dyn Disk, dir: &Path) -> Result<Target, Failure> {
        let names = disk.list(dir)?;
        let has = |wanted: &str| names.iter().any(|name| name == wanted);
        if ["identity", "log", "snapshots"].into_iter().any(has) {
            let node = Node { identity: identity(disk, dir)?, snapshots: dir.join("snapshots") };
            return Ok(Target { dir: dir.into(), log: dir.join("log"), node: Some(node) });
        }
        if names.iter().any(|name| name.ends_with(".segment")) {
            return Ok(Target { dir: dir.into(), log: dir.into(), node: None });
        }
        Err(Failure::Read(format!(
            "{} is neither a node's data directory nor that of a log: name the directory that holds `identity`, or its `log`",
            dir.display()
        )))
    }

    /// Returns `true` if the node has never started: the number of starts in its identity file is 0. A new node first creates its log, and
    /// then changes this number to 1. So only a node that has never started may have no log.
    pub(crate) fn is_new(&self) -> bool {
        let identity = self.node.as_ref().and_then(|node| node.identity.as_ref().ok());
        identity.is_some_and(|identity| identity.starts == 0)
    }

    /// Reports a problem with the identity, if there is one.
    pub(crate) fn report_problems(&self) -> Outcome {
        match &self.node {
            Some(Node { identity: Err(message), .. }) => {
                print_error(message);
                Outcome::Damaged
            }
            _ => Outcome::Good,
        }
    }
}

fn identity(disk: &dyn Disk, dir: &Path) -> Result<Result<Identity, String>, Failure> {
    match DataDirectory::read_identity(disk, dir) {
        Ok(identity) => Ok(Ok(identity)),
        Err(StartError::Storage(e)) if e.kind() == io::ErrorKind::NotFound => Ok(Err(format!(
            "the data directory {} has no identity file, so no node can start from it: see `lovebird repair --help`",
            dir.display()
        ))),
        Err(StartError::Storage(e)) => Err(e.into()),
        Err(error) => Ok(Err(error.to_string())),
    }
}
