//! The typed client of a table, for one group and for many.

use std::fmt;
use std::ops::RangeBounds;
use std::sync::Arc;

use lovebird_core::client::{Client, Committed, GroupClient, group_of_command};
use lovebird_core::error::{Cause, ProposeError, QueryError};
use lovebird_core::format::codec::{CodecError, Data};
use lovebird_core::format::directory::group_of;
use lovebird_core::ports::transport::Read;

use super::command::Condition;
use super::key::encoded;
use super::packed::PackedRow;
use super::query::Range;
use super::{AnyTable, Bookmark, Changelog, Outcome, Pages, Query, Row, Step, Table, TableKey};

/// A handle to use a table. Make it with `TableClient::from`, of a [`Client`] or of a [`GroupClient`]. Cheap to clone.
///
/// Writes take effect once, and have the timeout and the errors of [`Client::propose`]. Reads have those of [`Client::query`].
pub struct TableClient<K, V> {
    group: Arc<dyn Fn(u32) -> Client<Table<K, V>> + Send + Sync>,
    count: u32,
    read: Read,
}

impl<T: AnyTable> From<Client<T>> for TableClient<T::Key, T::Value> {
    fn from(client: Client<T>) -> Self {
        TableClient { group: Arc::new(move |_| client.retyped()), count: 1, read: Read::Linearizable }
    }
}

impl<T: AnyTable> From<GroupClient<T>> for TableClient<T::Key, T::Value> {
    fn from(groups: GroupClient<T>) -> Self {
        let count = groups.count();
        TableClient {
            group: Arc::new(move |number| groups.group(number).retyped()),
            count,
            read: Read::Linearizable,
        }
    }
}

pub(super) fn other_types(CodecError(reason, ..): CodecError) -> QueryError {
    QueryError::Codec { reason, is_too_large: false }
}

impl<K: TableKey, V: Data> TableClient<K, V> {
    /// Returns a handle that reads rows and ranges with this freshness. The default is [`Read::Linearizable`]. A log index means something
    /// only in its own group.
    #[must_use]
    pub fn with_read(&self, read: Read) -> Self {
        TableClient { read, ..self.clone() }
    }

    /// The number of the group that owns a key, as [`View::wait`](crate::View::wait) needs it.
    pub fn group_of(&self, key: &(impl ToOwned<Owned = K> + ?Sized)) -> u32 {
        group_of(&key.to_owned().route(), self.count)
    }

    /// The value of a key.
    pub async fn get(&self, key: &(impl ToOwned<Owned = K> + ?Sized)) -> Result<Option<V>, QueryError> {
        Ok(self.row(key).await?.map(|row| row.value))
    }

    /// The value of a key, with its version.
    pub async fn row(
        &self,
        key: &(impl ToOwned<Owned = K> + ?Sized),
    ) -> Result<Option<Row<K, V>>, QueryError> {
        self.packed_row(key, self.read).await?.map(|row| row.unpack().map_err(other_types)).transpose()
    }

    async fn packed_row(
        &self,
        key: &(impl ToOwned<Owned = K> + ?Sized),
        read: Read,
    ) -> Result<Option<PackedRow<K, V>>, QueryError> {
        Ok((self.group)(self.group_of(key)).query(Query::get(key), read).await?.answer.rows.pop())
    }

    /// Gives a key a value. Returns the log index, which is the row's new version.
    pub async fn put(
        &self,
        key: &(impl ToOwned<Owned = K> + ?Sized),
        value: &V,
    ) -> Result<u64, ProposeError> {
        Ok(self.apply(Step::new().put(key, value)).await?.index)
    }

    /// Deletes a key, if it exists. Returns the log index.
    pub async fn delete(&self, key: &(impl ToOwned<Owned = K> + ?Sized)) -> Result<u64, ProposeError> {
        Ok(self.apply(Step::new().delete(key)).await?.index)
    }

    /// Changes a key to `new` if it has the value `expected`. `None` stands for no value. Returns the log index, or `None` if the key has
    /// another value. Values match if they are equal, or have [the same serde form](Step::if_value).
    pub async fn compare_and_set(
        &self,
        key: &(impl ToOwned<Owned = K> + ?Sized),
        expected: Option<&V>,
        new: Option<&V>,
    ) -> Result<Option<u64>, ProposeError>
    where
        V: PartialEq,
    {
        let change = || new.map_or_else(|| Step::new().delete(key), |new| Step::new().put(key, new));
        let no_effect = |error: QueryError| {
            let cause =
                if let QueryError::Unavailable { cause, .. } = error { cause } else { Cause::Refused };
            ProposeError::NotCommitted { reason: format!("cannot compare the value: {error}"), cause }
        };
        let mut step =
            expected.map_or_else(|| change().if_absent(key), |value| change().if_value(key, value));
        loop {
            let Committed { index, reply } = self.apply(step).await?;
            let (Outcome::Conflict { version: 1.., .. }, Some(expected)) = (reply, expected) else {
                return Ok((reply == Outcome::Done).then_some(index));
            };
            // Equal values can have different bytes, for example in a `HashSet`. Then the next attempt expects the stored bytes.
            match self.packed_row(key, Read::AtLeast(index)).await.map_err(no_effect)? {
                Some(row) if row.value.unpack().map_err(other_types).map_err(no_effect)? == *expected => {
                    step =
                        change().require(key.to_owned(), |key| Ok(Condition::Value { key, is: row.value }));
                }
                _ => return Ok(None),
            }
        }
    }

    /// Carries out a step. Fails with [`ProposeError::NotCommitted`] if its keys belong to several groups, or if it exceeds a limit.
    pub async fn apply(&self, step: Step<K, V>) -> Result<Committed<Outcome>, ProposeError> {
        (self.group)(group_of_command(&step, self.count)?).propose(step).await
    }

    /// The rows of a range, in the order of their keys, from all groups. `..` is the whole table.
    pub fn range(&self, keys: impl RangeBounds<K>) -> Pages<K, V> {
        Pages::new((0..self.count).map(&*self.group), Range::new(keys), self.read)
    }

    /// Follows the compacted changelog of all groups: the live rows first, and then each change.
    pub fn changes(&self) -> Changelog<K, V> {
        self.changes_after(Bookmark::default())
    }

    /// Continues after a stored [`Changelog::bookmark`].
    pub fn changes_after(&self, bookmark: Bookmark) -> Changelog<K, V> {
        Changelog::new((0..self.count).map(&*self.group).collect(), bookmark)
    }
}

macro_rules! with_tuple_keys {
    ($($($rest:ident)*;)*) => {$(
        impl<A: TableKey, $($rest: TableKey,)* V: Data> TableClient<(A, $($rest),*), V> {
            /// The rows whose keys have this first part, in their order. Only one group is asked.
            pub fn prefix(&self, first: &(impl ToOwned<Owned = A> + ?Sized)) -> Pages<(A, $($rest),*), V> {
                let first = first.to_owned();
                let range = Range::new(..).map(|all| Range { encoded_prefix: encoded(&first), ..all });
                Pages::new([(self.group)(group_of(&first.route(), self.count))], range, self.read)
            }
        }
    )*};
}

with_tuple_keys!(B; B C; B C D;);

impl<K, V> Clone for TableClient<K, V> {
    fn clone(&self) -> Self {
        TableClient { group: self.group.clone(), ..*self }
    }
}

impl<K, V> fmt::Debug for TableClient<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableClient").field("groups", &self.count).finish_non_exhaustive()
    }
}
