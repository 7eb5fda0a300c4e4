//! A sorted map of bytes whose copies share their data. A copy costs one pointer for each chunk, and a write copies at most two chunks.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use lovebird_core::service::on_disk::Result;

use super::rules::{TableStore, Visit};

const ENTRIES_MIN: usize = 128;
const ENTRIES_MAX: usize = 1024;

type Chunk = BTreeMap<Arc<[u8]>, Arc<[u8]>>;

/// Each chunk is stored under the lowest key that it may hold. For the first chunk, that is the empty key.
#[derive(Clone)]
pub(super) struct Chunks(BTreeMap<Arc<[u8]>, Arc<Chunk>>);

impl Chunks {
    pub(super) fn new() -> Self {
        Chunks(BTreeMap::from([Default::default()]))
    }

    fn chunk_of(&self, key: &[u8]) -> (&Arc<[u8]>, &Arc<Chunk>) {
        self.0.range::<[u8], _>((Unbounded, Included(key))).next_back().expect("the first chunk stays")
    }

    pub(super) fn entries_from<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let chunks = self.0.range::<Arc<[u8]>, _>(self.chunk_of(key).0..);
        let entries = chunks.flat_map(move |(_, chunk)| chunk.range::<[u8], _>((Included(key), Unbounded)));
        entries.map(|(key, value)| (&**key, &**value))
    }

    /// Changes the chunk of a key. Then splits a large chunk, or joins a small one to the chunk before it.
    fn change(&mut self, key: &[u8], change: &mut dyn FnMut(&mut Chunk)) {
        let found = self.0.range_mut::<[u8], _>((Unbounded, Included(key))).next_back();
        let (start, chunk) = found.expect("the first chunk stays");
        let chunk = Arc::make_mut(chunk);
        change(chunk);
        if chunk.len() > ENTRIES_MAX
            && let Some(middle) = chunk.keys().nth(chunk.len() / 2).cloned()
        {
            let upper = chunk.split_off(&middle);
            self.0.insert(middle, Arc::new(upper));
        } else if chunk.len() < ENTRIES_MIN && !start.is_empty() {
            let (start, mut rest) = (start.clone(), std::mem::take(chunk));
            self.0.remove(&start);
            self.change(&start, &mut |before| before.append(&mut rest));
        }
    }
}

impl TableStore for Chunks {
    type Writer = Chunks;
    type Reader = Chunks;

    fn create(_: &mut Chunks) -> Result<()> {
        Ok(())
    }

    fn get(map: &Chunks, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(map.chunk_of(key).1.get(key).map(|value| value.to_vec()))
    }

    fn set(map: &mut Chunks, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        map.change(key, &mut |chunk| match value {
            Some(value) => drop(chunk.insert(key.into(), value.into())),
            None => drop(chunk.remove(key)),
        });
        Ok(())
    }

    fn scan(map: &Chunks, from: &[u8], visit: Visit<'_>) -> Result<()> {
        for (key, value) in map.entries_from(from) {
            if !visit(key, value)? {
                break;
            }
        }
        Ok(())
    }
}
