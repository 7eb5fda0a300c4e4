//! A sink for one group, which all nodes on a machine share. The file `events.json` has its cursor and all its events.

use std::fs::{self, File};
use std::path::PathBuf;

use lovebird::feeds::{Batch, Cursor, Sink, SinkError, SourceId};

use super::service::Event;

pub struct Folder(pub PathBuf);

impl Folder {
    /// The first result is the lock.
    fn read(&self) -> Result<(File, Option<Cursor>, Vec<Event>), SinkError> {
        let (lock, file) = (File::create(self.0.join("lock"))?, self.0.join("events.json"));
        lock.lock()?;
        if !file.try_exists()? {
            return Ok((lock, None, Vec::new()));
        }
        let (cursor, events): (String, _) = serde_json::from_slice(&fs::read(file)?)?;
        Ok((lock, Some(cursor.parse()?), events))
    }
}

impl Sink<Event> for Folder {
    async fn cursor(&self, _: &SourceId) -> Result<Option<Cursor>, SinkError> {
        Ok(self.read()?.1)
    }

    async fn deliver(&self, batch: Batch<Event>) -> Result<(), SinkError> {
        let (_lock, cursor, mut events) = self.read()?;
        batch.follows(cursor)?;
        events.extend(batch.items.into_iter().map(|(_, event)| event));
        fs::write(self.0.join("next"), serde_json::to_vec(&(batch.cursor.to_string(), events))?)?;
        Ok(fs::rename(self.0.join("next"), self.0.join("events.json"))?)
    }
}
