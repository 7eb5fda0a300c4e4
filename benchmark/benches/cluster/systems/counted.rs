//! The built-in server with the service on which idempotency keys are measured. It takes the same JSON as [`Texts`]. But each reply has
//! 8 bytes, and the items of a batch spread over the shards.

use std::path::Path;
use std::process::Command;

use lovebird::{Context, Keyed, OnceKey, StateMachine};
use serde::{Deserialize, Serialize};

use super::groups::WAIT_MAX;
use super::server::{PutText, Servers, Texts};
use crate::load::call_in_all;
use crate::system::{Client, Freshness, Outcome, Target, until};

/// The name of the service, of its cluster, and of its groups.
pub(super) const COUNTED: &str = "counted";

/// So many places spread over all shards.
const PROBED_PLACES: u32 = 64;

/// The key of a text. Its bytes choose the shard.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(from = "u16", into = "u16")]
pub(super) struct Place([u8; 2]);

impl From<u16> for Place {
    fn from(number: u16) -> Place {
        Place(number.to_le_bytes())
    }
}

impl From<Place> for u16 {
    fn from(place: Place) -> u16 {
        u16::from_le_bytes(place.0)
    }
}

impl Keyed for Place {
    fn key(&self) -> &[u8] {
        &self.0
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct PutAt {
    key: Place,
    text: String,
}

impl Keyed for PutAt {
    fn key(&self) -> &[u8] {
        &self.key.0
    }
}

/// Texts, and the number of commands that have stored them.
#[derive(Default)]
pub(super) struct Counted {
    texts: Texts,
    commands: u64,
}

impl StateMachine for Counted {
    type Command = PutAt;
    /// The number of commands so far. bincode would shorten an integer, whereas this type always has 8 bytes.
    type Reply = f64;
    type Query = Place;
    type Answer = Option<String>;
    type Snapshot = (Vec<Option<String>>, u64);

    fn apply(&mut self, context: &Context, PutAt { key, text }: PutAt) -> f64 {
        self.texts.apply(context, PutText { key: key.into(), text });
        self.commands += 1;
        self.commands as f64
    }

    fn query(&self, context: &Context, key: Place) -> Option<String> {
        self.texts.query(context, key.into())
    }

    fn snapshot(&self, version: u32) -> Self::Snapshot {
        (self.texts.snapshot(version), self.commands)
    }

    fn restore(&mut self, version: u32, (texts, commands): Self::Snapshot) {
        self.texts.restore(version, texts);
        self.commands = commands;
    }
}

/// Starts three nodes below `dir`, and waits until each shard answers.
pub(crate) async fn start(dir: &Path, flags: &[String]) -> Outcome<Servers> {
    let servers =
        Servers::start_each(dir, COUNTED, |program| Command::new(program), |_| flags.to_vec()).await?;
    until("each shard answers", async || Ok(read_each_shard(&servers).await.is_ok())).await?;
    Ok(servers)
}

/// Starts two equal clusters below `dir`. Only the writes to the second one have keys.
pub(crate) async fn start_pair(dir: &Path, flags: &[String]) -> Outcome<[Servers; 2]> {
    let dirs = ["plain", "keyed"].map(|name| dir.join(name));
    let (plain, keyed) = tokio::try_join!(start(&dirs[0], flags), start(&dirs[1], flags))?;
    Ok([plain, keyed.with_keys(true)])
}

async fn read_each_shard(servers: &Servers) -> Outcome<()> {
    let http = servers.http(Target::Leader).await?;
    for place in 0..PROBED_PLACES {
        http.read(place, Freshness::Linearizable).await?;
    }
    Ok(())
}

/// Sends texts of 100 bytes to a cluster without shards. The Rust client does that several times as fast as single requests over HTTP.
pub(crate) async fn fill(servers: &Servers, writes: u64, callers: usize) -> Outcome<()> {
    let mut addresses = servers.grpc_addresses.clone();
    addresses.rotate_left(servers.await_leader().await?);
    let client = lovebird::connect::<Counted>(COUNTED, addresses).with_timeout(WAIT_MAX);
    let write = async |caller: usize| -> Outcome<()> {
        let command = PutAt { key: u16::try_from(caller)?.into(), text: "x".repeat(100) };
        if servers.has_keys {
            client.propose_once(&OnceKey::fresh(), command).await?;
        } else {
            client.propose(command).await?;
        }
        Ok(())
    };
    call_in_all(writes, callers, write).await
}
