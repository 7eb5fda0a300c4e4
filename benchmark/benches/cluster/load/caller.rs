//! The writes and reads of one caller. Each caller has its own key. So a caller can compare every value that it reads with its own last
//! acknowledged write.

use std::sync::OnceLock;

use bytes::{BufMut, Bytes, BytesMut};
use lovebird_benchmark::Rng;

use crate::system::{Client, Freshness, Outcome};

/// The mix of reads and writes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Mix {
    /// Reads per hundred calls.
    pub(crate) reads: u64,
    /// Freshness of the reads.
    pub(crate) fresh: Freshness,
    /// Size of a value in bytes, at least 16.
    pub(crate) value_bytes: usize,
}

impl Mix {
    /// Only writes.
    pub(crate) fn writes(value_bytes: usize) -> Mix {
        Mix { reads: 0, fresh: Freshness::Linearizable, value_bytes }
    }

    /// Only reads.
    pub(crate) fn reads(fresh: Freshness) -> Mix {
        Mix { reads: 100, fresh, value_bytes: 100 }
    }
}

/// Size of the longest value.
const VALUE_BYTES_MAX: usize = 1 << 20;

/// Size of the random data from which values are cut.
const NOISE_BYTES: usize = 1 << 20;
static NOISE: OnceLock<Vec<u8>> = OnceLock::new();

/// A value that a caller writes. It begins with the number of the write. The other bytes depend on this number and are incompressible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Value(pub(crate) u64);

impl Value {
    pub(crate) fn bytes(self, key: u32, length: usize) -> Bytes {
        let mut bytes = BytesMut::with_capacity(length);
        bytes.put_u64_le(self.0);
        // Cutting bytes from prepared data is cheaper than generating new bytes for each write.
        let start = (u64::from(key) * 131 + self.0 * 31) as usize % NOISE_BYTES;
        let noise = NOISE.get_or_init(|| {
            let mut noise = vec![0; NOISE_BYTES + VALUE_BYTES_MAX];
            Rng::new(1).fill(&mut noise);
            noise
        });
        bytes.put_slice(&noise[start..start + length - 8]);
        bytes.freeze()
    }

    /// Decodes a value that was read. Returns an error if no caller has written these bytes under this key.
    pub(crate) fn read(key: u32, bytes: &Bytes) -> Outcome<Value> {
        let number = bytes.first_chunk().map(|number| Value(u64::from_le_bytes(*number)));
        match number.filter(|number| number.bytes(key, bytes.len()) == *bytes) {
            Some(value) => Ok(value),
            None => Err(format!("key {key} has a value of {} bytes that nobody wrote", bytes.len()).into()),
        }
    }
}

/// One caller.
pub(super) struct Caller<C> {
    client: C,
    key: u32,
    mix: Mix,
    rng: Rng,
    /// Number of the caller's last acknowledged write.
    acknowledged: Value,
}

impl<C: Client> Caller<C> {
    pub(super) fn new(client: C, key: u32, mix: Mix, acknowledged: Value) -> Self {
        Caller { client, key, mix, rng: Rng::new(u64::from(key)), acknowledged }
    }

    /// Reads or writes once. A read fails if it does not see the last acknowledged write.
    pub(super) async fn call(&mut self) -> Outcome<()> {
        if self.rng.below(100) < self.mix.reads {
            self.read(self.mix.fresh).await
        } else {
            self.write().await
        }
    }

    async fn write(&mut self) -> Outcome<()> {
        let next = Value(self.acknowledged.0 + 1);
        self.client.write(self.key, next.bytes(self.key, self.mix.value_bytes)).await?;
        self.acknowledged = next;
        Ok(())
    }

    async fn read(&mut self, fresh: Freshness) -> Outcome<()> {
        let found = self.client.read(self.key, fresh).await?;
        let found = found.map_or(Ok(Value(0)), |bytes| Value::read(self.key, &bytes))?;
        if found.0 < self.acknowledged.0 {
            let (key, expected) = (self.key, self.acknowledged.0);
            return Err(
                format!("key {key} reads as of write {}, and {expected} was acknowledged", found.0).into()
            );
        }
        Ok(())
    }

    /// Checks that the last acknowledged write can be read, and returns it.
    pub(super) async fn check(mut self) -> Outcome<Value> {
        self.read(Freshness::Linearizable).await?;
        Ok(self.acknowledged)
    }
}

/// Reads the keys of all callers back at the same time. Stores their values in `acknowledged`.
pub(super) async fn check_all<C: Client>(callers: Vec<Caller<C>>, acknowledged: &mut [Value]) -> Outcome<()> {
    let checks: Vec<_> = callers.into_iter().map(|caller| tokio::spawn(caller.check())).collect();
    for (key, check) in checks.into_iter().enumerate() {
        acknowledged[key] = check.await??;
    }
    Ok(())
}
