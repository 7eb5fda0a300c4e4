//! A sink whose store is a value in memory.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::{Batch, Cursor, ItemId, Sink, SinkError, SourceId};

/// A sink that folds the items into a value, for a [view](crate::Source::view) or a test. It keeps one value for each source group, which
/// starts as its default, and does so again when its source [begins again](Batch::is_beginning). Clones share the values.
pub struct InMemory<V, T> {
    groups: Arc<Mutex<Groups<V>>>,
    apply: Arc<Apply<V, T>>,
}

type Apply<V, T> = dyn Fn(&mut V, ItemId, T) + Send + Sync;
type Groups<V> = BTreeMap<SourceId, (Cursor, V)>;

impl<V: Default, T> InMemory<V, T> {
    /// Creates an empty sink. If `apply` panics, the sink forgets that group, and the feed delivers it again from its beginning.
    pub fn new(apply: impl Fn(&mut V, ItemId, T) + Send + Sync + 'static) -> Self {
        InMemory { groups: Arc::default(), apply: Arc::new(apply) }
    }

    /// Passes the value of one group to `look`. Deliveries wait meanwhile.
    pub fn read<R>(&self, group: u32, look: impl FnOnce(&V) -> R) -> R {
        match self.groups().iter().find(|(source, _)| source.group() == group) {
            Some((_, (_, value))) => look(value),
            None => look(&V::default()),
        }
    }

    /// Passes the values of all groups that have one to `look`, in the order of the groups.
    pub fn read_all<R>(&self, look: impl FnOnce(&mut dyn Iterator<Item = &V>) -> R) -> R {
        look(&mut self.groups().values().map(|(_, value)| value))
    }

    fn groups(&self) -> MutexGuard<'_, Groups<V>> {
        crate::lock(&self.groups)
    }
}

impl<V: Default + Send + 'static, T: Send + 'static> Sink<T> for InMemory<V, T> {
    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        Ok(self.groups().get(source).map(|(cursor, _)| *cursor))
    }

    async fn deliver(&self, batch: Batch<T>) -> Result<(), SinkError> {
        let mut groups = self.groups();
        batch.follows(groups.get(&batch.source).map(|(cursor, _)| *cursor))?;
        // While the value is taken out, a panic leaves nothing that is half changed.
        let taken = groups.remove(&batch.source).filter(|_| !batch.is_beginning);
        let mut value = taken.map(|(_, value)| value).unwrap_or_default();
        batch.items.into_iter().for_each(|(id, item)| (self.apply)(&mut value, id, item));
        groups.insert(batch.source, (batch.cursor, value));
        Ok(())
    }
}

impl<V, T> Clone for InMemory<V, T> {
    fn clone(&self) -> Self {
        InMemory { groups: self.groups.clone(), apply: self.apply.clone() }
    }
}

impl<V, T> fmt::Debug for InMemory<V, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InMemory").finish_non_exhaustive()
    }
}
