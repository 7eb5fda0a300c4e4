//! Topics that come and go while a port is open.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use lovebird_core::format::codec::Data;

use crate::topic::{Messages, Topic};

/// The topics that a program adds to a running [`Port`](crate::Port). Clients see each change at their next request. Clones share
/// the topics.
///
/// Make the same changes on all nodes. The port does not store these topics, so add them again after each start.
#[derive(Clone, Default)]
pub struct LiveTopics(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    topics: BTreeMap<String, Arc<Topic>>,
    is_loading: bool,
}

impl LiveTopics {
    /// No topics yet.
    pub fn new() -> Self {
        LiveTopics::default()
    }

    /// No topics yet, but the program is about to add those that it had before its start. Until you call [`LiveTopics::loaded`], the port
    /// reports no topic as unknown, and tells clients to try again instead. Many clients would give up on an unknown topic.
    pub fn loading() -> Self {
        LiveTopics(Arc::new(Mutex::new(Known { is_loading: true, ..Known::default() })))
    }

    /// Says that the program has added all topics that it knows.
    pub fn loaded(&self) {
        self.known().is_loading = false;
    }

    /// Adds a topic, or replaces one of the same name. If the name now stands for another log, call [`Messages::offsets_after`].
    /// A topic from [`Port::topic`](crate::Port::topic) hides one of the same name here.
    ///
    /// # Errors
    /// If the name of the topic is invalid.
    pub fn insert<T: Data>(&self, messages: Messages<T>) -> io::Result<()> {
        let topic = messages.erase();
        topic.check_name()?;
        self.known().topics.insert(topic.name.clone(), Arc::new(topic));
        Ok(())
    }

    /// Takes a topic out, if it is there.
    pub fn remove(&self, name: &str) {
        self.known().topics.remove(name);
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Topic>> {
        self.known().topics.get(name).cloned()
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.known().topics.keys().cloned().collect()
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.known().is_loading
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for LiveTopics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LiveTopics").field(&self.names()).finish()
    }
}
