//! Tells systemd that a removed node must not be restarted.
//!
//! Such a node has the same exit code as one whose trouble may pass, and scripts rely on that code. So it leaves a file
//! in the unit's runtime directory, and `deploy/seats.service` looks for that file before each start.

use std::path::Path;

use lovebird_core::error::{StartError, Stopped};

use crate::embed::RunError;

/// systemd sets this for a unit with `RuntimeDirectory=`. Colons separate several folders.
const FOLDERS_VARIABLE: &str = "RUNTIME_DIRECTORY";

const FILE: &str = "lovebird-removed";

pub(super) fn note_if_removed(error: &RunError) {
    let is_removed = match error {
        RunError::Start(start) => matches!(start.failure(), Some(StartError::Removed { .. })),
        error => matches!(error, RunError::Stopped(Stopped::Removed(_))),
    };
    let folders = std::env::var(FOLDERS_VARIABLE).unwrap_or_default();
    let Some(folder) = folders.split(':').find(|folder| is_removed && !folder.is_empty()) else { return };
    let file = Path::new(folder).join(FILE);
    if let Err(cause) = std::fs::write(&file, format!("{error}\n")) {
        tracing::warn!("cannot write {}, so systemd may restart this node: {cause}", file.display());
    }
}
