//! A store in memory, which stands for a user's own one. The library saves its image on the simulated disk at each sync, and at some commits.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::{Buf, Bytes};
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::service::on_disk::{CallEnd, Error, Store};

use super::pages::Pages;
use crate::lock;

pub(super) struct ModelStore {
    committed: Mutex<Arc<Content>>,
    /// Each open transaction has a clone.
    writers: Arc<()>,
}

#[derive(Clone, Default)]
pub(super) struct Content {
    pub(super) tables: Pages,
    notes: BTreeMap<u64, Bytes>,
}

pub(super) struct Transaction {
    pub(super) content: Content,
    pub(super) is_rolled_back: bool,
    _writer: Arc<()>,
}

impl Content {
    fn decode(mut image: Bytes) -> Option<Content> {
        let mut notes = BTreeMap::new();
        for _ in 0..image.try_get_u64().ok()? {
            let (key, length) = (image.try_get_u64().ok()?, image.try_get_u64().ok()? as usize);
            notes.insert(key, (length <= image.len()).then(|| image.split_to(length))?);
        }
        Some(Content { tables: Bincode::decode(&image).ok()?, notes })
    }

    fn into_store(self) -> ModelStore {
        ModelStore { committed: Mutex::new(Arc::new(self)), writers: Arc::default() }
    }
}

impl Store for ModelStore {
    type Transaction = Transaction;
    type View = Arc<Content>;

    const FORMAT: &'static str = "model";
    const HAS_NO_FILES: bool = true;

    fn open(_: &Path) -> io::Result<Self> {
        Ok(Content::default().into_store())
    }

    fn import(_: &Path, image: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        image.read_to_end(&mut bytes)?;
        Ok(Content::decode(bytes.into()).ok_or(io::ErrorKind::InvalidData)?.into_store())
    }

    fn begin(&self) -> io::Result<Transaction> {
        assert_eq!(Arc::strong_count(&self.writers), 1, "the library has one transaction at a time");
        let content = Content::clone(&lock(&self.committed));
        Ok(Transaction { content, is_rolled_back: false, _writer: self.writers.clone() })
    }

    fn commit(&self, transaction: Transaction) -> io::Result<()> {
        assert!(!transaction.is_rolled_back, "the library drops a transaction that was rolled back");
        *lock(&self.committed) = Arc::new(transaction.content);
        Ok(())
    }

    fn commit_bytes(&self, _: &Transaction) -> Option<u64> {
        Some(0)
    }

    fn sync(&self) -> io::Result<()> {
        Err(io::Error::other("the model store needs a simulated disk"))
    }

    fn view(&self) -> io::Result<Arc<Content>> {
        Ok(lock(&self.committed).clone())
    }

    fn bytes(&self) -> io::Result<u64> {
        let content = lock(&self.committed);
        Ok((content.tables.bytes() + content.notes.values().map(Bytes::len).sum::<usize>()) as u64)
    }

    fn export(&self, view: Arc<Content>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&(view.notes.len() as u64).to_be_bytes())?;
        for (key, note) in &view.notes {
            out.write_all(&key.to_be_bytes())?;
            out.write_all(&(note.len() as u64).to_be_bytes())?;
            out.write_all(note)?;
        }
        out.write_all(&Bincode::encode(&view.tables).map_err(io::Error::other)?)
    }

    fn describe(view: &Arc<Content>, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&serde_json::to_vec(&view.tables)?)
    }

    fn check(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn put_note(transaction: &mut Transaction, key: u64, note: &[u8]) -> io::Result<()> {
        transaction.content.notes.insert(key, Bytes::copy_from_slice(note));
        Ok(())
    }

    fn remove_notes(transaction: &mut Transaction, keys: Range<u64>) -> io::Result<()> {
        transaction.content.notes.retain(|key, _| !keys.contains(key));
        Ok(())
    }

    fn note_from(view: &Arc<Content>, key: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        Ok(view.notes.range(key..).next().map(|(key, note)| (*key, note.to_vec())))
    }

    fn failure_in(_: &Error) -> Option<io::Error> {
        None
    }

    fn end_call(transaction: &mut Transaction) -> io::Result<CallEnd> {
        Ok(if transaction.is_rolled_back { CallEnd::RolledBack } else { CallEnd::Kept })
    }
}
