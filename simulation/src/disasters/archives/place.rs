//! A place that behaves like a server far away: its calls take time, and a request or its answer may get lost.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use lovebird_backup::{Folder, Place};
use lovebird_core::ports::runtime;

use crate::lock;
use crate::plan::Rng;

const DELAY_MS_MAX: u64 = 10;

/// While the place is flaky, one of so many messages gets lost.
const LOSS_ODDS: u64 = 12;

pub(super) struct RemotePlace {
    folder: Folder,
    rng: Mutex<Rng>,
    is_flaky: AtomicBool,
}

impl RemotePlace {
    pub(super) fn new(folder: Folder, rng: Rng) -> RemotePlace {
        RemotePlace { folder, rng: Mutex::new(rng), is_flaky: AtomicBool::new(false) }
    }

    pub(super) fn set_flaky(&self, is_flaky: bool) {
        self.is_flaky.store(is_flaky, Ordering::Relaxed);
    }

    async fn call<T>(&self, call: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        self.travel().await?;
        let result = call.await;
        self.travel().await?;
        result
    }

    async fn travel(&self) -> io::Result<()> {
        let delay_ms = lock(&self.rng).between(1, DELAY_MS_MAX);
        runtime::sleep(Duration::from_millis(delay_ms)).await;
        if self.is_flaky.load(Ordering::Relaxed) && lock(&self.rng).once_in(LOSS_ODDS) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        Ok(())
    }
}

#[async_trait]
impl Place for RemotePlace {
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.call(Place::create(&self.folder, name, bytes)).await
    }

    async fn read(&self, name: &str) -> io::Result<Bytes> {
        self.call(Place::read(&self.folder, name)).await
    }

    async fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        self.call(Place::list(&self.folder, folder)).await
    }

    async fn delete(&self, name: &str) -> io::Result<()> {
        self.call(Place::delete(&self.folder, name)).await
    }
}

impl fmt::Display for RemotePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.folder, f)
    }
}
