//! Adds rows to a Lovebird cluster from the benchmark's own process.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use lovebird::{OnDisk, Read};
use lovebird_benchmark::lock;
use lovebird_transport::{GrpcTransport, Security};

use super::cluster::WAIT_MAX;
use super::{Database, DiskCluster, LARGE_VALUE_BYTES, orders};
use crate::system::{Client, Freshness, Outcome};

/// Rows of one [`Database::generate`].
const GENERATED_ROWS: u64 = 250;

/// Such commands in flight. The next one is committed while the nodes apply the last.
const GENERATING: usize = 2;

/// Single inserts in flight in [`Inserter::insert_many`].
const CALLERS: usize = 64;

/// A client for which each write is a new row.
pub(crate) struct Inserter<D: Database> {
    client: lovebird::Client<OnDisk<D>>,
    next_id: Arc<AtomicU64>,
    /// The row of each key's last write.
    last_ids: Mutex<HashMap<u32, u64>>,
}

impl<D: Database> Inserter<D> {
    pub(crate) fn new(cluster: &DiskCluster) -> Arc<Self> {
        let transport = GrpcTransport::with_security(Security::Plaintext);
        let client = lovebird::Client::over(&transport, cluster.addresses().to_vec()).with_timeout(WAIT_MAX);
        Arc::new(Inserter { client, next_id: cluster.next_id.clone(), last_ids: Mutex::default() })
    }

    /// Adds large rows with at least this many bytes.
    pub(crate) async fn generate(&self, bytes: u64) -> Outcome<()> {
        let commands = stream::iter(0..bytes.div_ceil(GENERATED_ROWS * LARGE_VALUE_BYTES)).map(|_| async {
            let first = self.next_id.fetch_add(GENERATED_ROWS, Ordering::Relaxed);
            D::check(self.client.propose(D::generate(first..first + GENERATED_ROWS)).await?.reply)
        });
        commands.buffered(GENERATING).try_collect().await
    }

    /// Adds small rows, with one command for each.
    pub(crate) async fn insert_many(&self, rows: u64) -> Outcome<()> {
        let first = self.next_id.fetch_add(rows, Ordering::Relaxed);
        let inserts = stream::iter(first..first + rows).map(|id| self.insert(id, orders::value(id)));
        inserts.buffer_unordered(CALLERS).try_collect().await
    }

    async fn insert(&self, id: u64, value: Vec<u8>) -> Outcome<()> {
        D::check(self.client.propose(D::insert(id, value)).await?.reply)
    }
}

impl<D: Database> Client for Arc<Inserter<D>> {
    async fn write(&self, key: u32, value: Bytes) -> Outcome<()> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.insert(id, value.into()).await?;
        lock(&self.last_ids).insert(key, id);
        Ok(())
    }

    /// All reads are linearizable.
    async fn read(&self, key: u32, _: Freshness) -> Outcome<Option<Bytes>> {
        let Some(id) = lock(&self.last_ids).get(&key).copied() else { return Ok(None) };
        Ok(D::value_in(self.client.query(D::select(id), Read::Linearizable).await?.answer)?.map(Bytes::from))
    }
}
