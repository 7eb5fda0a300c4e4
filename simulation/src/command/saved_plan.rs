//! Saved plans. Each saved plan once found a defect, and is now a regression test.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Failure;
use crate::check::Invariant;
use crate::plan::Plan;

/// A plan that was saved in a file because it found a defect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPlan {
    /// The defect that the plan found, described in one line.
    #[serde(rename = "story")]
    pub description: String,
    /// The invariant that the plan broke.
    pub invariant: Invariant,
    /// The plan.
    pub plan: Plan,
}

impl SavedPlan {
    /// Reads a saved plan from its file.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or if it does not contain a saved plan.
    pub fn read(path: &Path) -> Result<SavedPlan, Box<dyn std::error::Error>> {
        let text = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
        serde_json::from_str(&text).map_err(|error| format!("{}: {error}", path.display()).into())
    }

    /// Reads all saved plans in a folder, and sorts them by name.
    ///
    /// # Errors
    /// Fails if the folder or one of the plans cannot be read.
    pub fn all(folder: &Path) -> Result<Vec<(PathBuf, SavedPlan)>, Box<dyn std::error::Error>> {
        let entries = std::fs::read_dir(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, std::io::Error>>()?;
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
        paths.sort();
        paths.into_iter().map(|path| Ok((path.clone(), SavedPlan::read(&path)?))).collect()
    }

    pub(super) fn write(&self, path: &Path) -> Result<(), Failure> {
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder)?;
        }
        std::fs::write(path, serde_json::to_string_pretty(self)? + "\n")?;
        Ok(())
    }
}
