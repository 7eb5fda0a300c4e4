//! Clusters of `programs/ledger`, and their clients.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use lovebird_tests::harness::{Cluster, Http, Node, until};
use serde_json::json;

/// A stopped cluster whose nodes purge their logs early.
pub fn cluster(size: u64, store: &str) -> Cluster {
    let flags = ["--store", store, "--snapshot-records", "30", "--keep-records", "5"];
    Cluster::of("ledger", size, &flags)
}

/// What is in a folder, if it still exists.
pub fn list(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

pub fn store_folders(node: &Node) -> Vec<PathBuf> {
    list(node.data.join("stores")).iter().flat_map(list).collect()
}

/// An account with one writer, which repeats each command under its key until it has a reply.
pub struct Account {
    pub name: String,
    acknowledged: AtomicU32,
    /// The size of the entry that has no reply yet. A retry must repeat it.
    open_bytes: Mutex<Option<u16>>,
}

impl Account {
    pub fn new(name: impl Into<String>) -> Account {
        Account { name: name.into(), acknowledged: AtomicU32::new(0), open_bytes: Mutex::default() }
    }

    pub fn acknowledged(&self) -> u32 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    pub fn try_add(&self, http: &Http, bytes: u16) -> Option<()> {
        let (name, number) = (&self.name, self.acknowledged() + 1);
        let bytes = *self.open_bytes.lock().unwrap().get_or_insert(bytes);
        let body = json!({"account": name, "bytes": bytes}).to_string();
        let reply = http.post_keyed("/commands?timeout_ms=2000", &format!("{name}/{number}"), &body);
        let reply = reply.ok().filter(|reply| !matches!(reply.status, 503 | 504))?;
        assert_eq!(reply.body["reply"], number, "{name} has lost or repeated an entry: {reply:?}");
        self.acknowledged.store(number, Ordering::SeqCst);
        *self.open_bytes.lock().unwrap() = None;
        Some(())
    }

    pub fn add(&self, http: &Http, bytes: u16) {
        until("an entry is added", || self.try_add(http, bytes));
    }

    /// `read` is `stale` or `linearizable`.
    pub fn count(&self, http: &Http, read: &str) -> Option<u32> {
        let reply = http.post(&format!("/queries?read={read}&timeout_ms=1000"), json!(self.name).to_string());
        Some(reply.ok().filter(|reply| !matches!(reply.status, 503 | 504))?.number("answer") as u32)
    }
}
