//! The starts that are under way in this process.
//!
//! A cancelled start runs to its end, because nothing can interrupt the service's replay. Until then, it holds its port and its data
//! directory. So a later start that needs either of them waits for it.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use lovebird_core::error::{StartError, Stopped};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use crate::host::Config;

static STARTS: Mutex<Vec<Entry>> = Mutex::new(Vec::new());

struct Entry {
    data_dir: PathBuf,
    listen: String,
    /// Lives while somebody waits for the start.
    wanted: Weak<()>,
    /// Locked until the start has ended.
    running: Weak<AsyncMutex<()>>,
}

impl Entry {
    fn is_in_the_way_of(&self, config: &Config) -> bool {
        let has_fixed_port = !self.listen.is_empty() && !self.listen.ends_with(":0");
        self.data_dir == config.data_dir || (has_fixed_port && self.listen == config.listen)
    }
}

/// One start. Drop it when its caller has the node, or when its port and its directory are free again.
pub(super) struct Turn {
    /// The cancelled starts that are in the way. All have begun earlier, so no two starts wait for each other.
    cancelled: Vec<Arc<AsyncMutex<()>>>,
    wanted: Weak<()>,
    _running: OwnedMutexGuard<()>,
}

impl Turn {
    pub(super) fn take(config: &Config, wanted: Weak<()>) -> Turn {
        let running = Arc::new(AsyncMutex::new(()));
        let guard = running.clone().try_lock_owned().expect("nobody else knows this lock yet");
        let mut starts = STARTS.lock().unwrap_or_else(PoisonError::into_inner);
        starts.retain(|start| start.running.strong_count() > 0);
        let cancelled = starts
            .iter()
            .filter(|start| start.wanted.strong_count() == 0 && start.is_in_the_way_of(config))
            .filter_map(|start| start.running.upgrade())
            .collect();
        starts.push(Entry {
            data_dir: config.data_dir.clone(),
            listen: config.listen.clone(),
            wanted: wanted.clone(),
            running: Arc::downgrade(&running),
        });
        Turn { cancelled, wanted, _running: guard }
    }

    /// Waits for the cancelled starts. Fails if this one is cancelled meanwhile, so that a caller's retries do not queue up replays.
    pub(super) async fn wait(&mut self) -> Result<(), StartError> {
        while let Some(running) = self.cancelled.pop() {
            tracing::debug!("this start waits for the end of a cancelled one");
            drop(running.lock().await);
            if self.wanted.strong_count() == 0 {
                return Err(StartError::Stopped(Stopped::Shutdown));
            }
        }
        Ok(())
    }
}
