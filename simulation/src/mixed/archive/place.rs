//! A place that behaves like a server far away: its calls take time, and a request or its answer may get lost.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use lovebird_backup::{Folder, Place};
use lovebird_core::ports::runtime;

use super::{Archive, FOLDER};
use crate::lock;

const DELAY_MS_MAX: u64 = 10;

/// While the place is flaky, one of so many messages gets lost.
const LOSS_ODDS: u64 = 12;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Weather {
    #[default]
    Fair,
    Flaky,
    /// No object can be created.
    Full,
}

pub(super) struct RemotePlace {
    pub(super) archive: Arc<Archive>,
    /// The longest time that the bytes of a snapshot take.
    pub(super) upload_ms_max: u64,
}

impl RemotePlace {
    /// Sends a request for this name to the server.
    async fn reach(&self, name: &str) -> io::Result<Folder> {
        self.archive.life_of(name.split('/').next().unwrap_or_default());
        self.travel(Ok(())).await?;
        Ok(Folder::new(Arc::new(self.archive.disk.mount()), FOLDER))
    }

    async fn travel<T>(&self, message: io::Result<T>) -> io::Result<T> {
        runtime::sleep(Duration::from_millis(runtime::random_u64() % DELAY_MS_MAX)).await;
        if *lock(&self.archive.weather) == Weather::Flaky && runtime::random_u64().is_multiple_of(LOSS_ODDS) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        message
    }
}

#[async_trait]
impl Place for RemotePlace {
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        if name.contains("/snapshots/") {
            runtime::sleep(Duration::from_millis(runtime::random_u64() % self.upload_ms_max)).await;
        }
        let folder = self.reach(name).await?;
        if *lock(&self.archive.weather) == Weather::Full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.travel(Place::create(&folder, name, bytes).await).await
    }

    async fn read(&self, name: &str) -> io::Result<Bytes> {
        self.travel(Place::read(&self.reach(name).await?, name).await).await
    }

    async fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        self.travel(Place::list(&self.reach(folder).await?, folder).await).await
    }

    async fn delete(&self, name: &str) -> io::Result<()> {
        self.travel(Place::delete(&self.reach(name).await?, name).await).await
    }
}

impl fmt::Display for RemotePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(FOLDER)
    }
}
