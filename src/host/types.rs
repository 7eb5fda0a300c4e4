//! Notices a build whose types would give the node's data another meaning.

use lovebird_core::error::StartError;
use lovebird_core::format::codec::layout::KnownLayouts;
use lovebird_storage::types;

use super::Host;

impl Host {
    /// Compares the program's types with those in the locked directory, before any record is decoded. Returns what the
    /// directory must remember after the start, if that is new.
    pub(super) async fn check_types(&self) -> Result<Option<KnownLayouts>, StartError> {
        if self.program.layouts.is_empty() {
            return Ok(None);
        }
        let file = types::path(&self.config.data_dir);
        let stored = self.on_disk(|disk, path| types::read(&*disk, path)).await.unwrap_or_else(|error| {
            tracing::warn!(
                "this start cannot check the service's types, and replaces {}: {error}",
                file.display()
            );
            KnownLayouts::default()
        });
        let mut known = stored.clone();
        let findings = known.accept(&self.program.layouts);
        if !findings.is_empty() {
            let text = format!(
                "this build gives stored data another meaning, because bincode stores neither names nor types: {}. Restore the old \
                 types, and add new variants at the end. If you know that all stored values keep their meaning, delete {}",
                findings.join("; "),
                file.display()
            );
            if self.config.refuses_changed_types {
                return Err(StartError::Config(text));
            }
            let text = format!(
                "{text}. The node starts all the same. What it stores from now on has the new types, so a return to the old ones would change that, too"
            );
            // A program without logs must hear of this, too.
            match tracing::enabled!(tracing::Level::WARN) {
                true => tracing::warn!("{text}"),
                false => eprintln!("lovebird: {text}"),
            }
        }
        if known == stored {
            return Ok(None);
        }
        for (values, layout) in self.program.layouts.iter().filter(|_| self.config.refuses_changed_types) {
            for name in layout.obstacles() {
                tracing::warn!(
                    "in {values}, the check of types cannot see what follows a `{name}` in a tuple, or as the key of a map"
                );
            }
        }
        Ok(Some(known))
    }

    /// Call this only when the build has opened the data. A full disk must not prevent a start.
    pub(super) async fn remember_types(&self, known: KnownLayouts) {
        if let Err(error) = self.on_disk(move |disk, path| types::write(&*disk, path, &known)).await {
            tracing::warn!(%error, "cannot remember the service's types, so the next start checks less");
        }
    }
}
