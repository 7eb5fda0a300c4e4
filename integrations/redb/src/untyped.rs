//! Reads and fills tables whose types only the service knows.
//!
//! redb opens a table for any type with the stored name and width, and its errors carry both. [`Raw`] is a byte string that claims them.
//! redb asks a type, not a value, so the claims are in a thread-local variable.
//!
//! A scan compares no keys. A copy inserts them in the order of a scan, so it only needs to know that the newest key is the greatest.
//! `image` scans each copy again, in case a later redb needs more.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::io;

use redb::{
    Error, Key, MultimapTableDefinition, MultimapTableHandle, ReadTransaction, ReadableMultimapTable,
    ReadableTable, TableDefinition, TableError, TableHandle, TypeName, Value, WriteTransaction,
};

const KEY: usize = 0;
const VALUE: usize = 1;

thread_local! {
    /// What `Raw<KEY>` and `Raw<VALUE>` claim to be.
    static CLAIMS: RefCell<[Column; 2]> = RefCell::default();
    /// The key and the value that are being inserted.
    static NEWEST: RefCell<[Vec<u8>; 2]> = RefCell::default();
}

/// The type of a table's keys, or of its values.
#[derive(Clone)]
pub(crate) struct Column {
    pub(crate) type_name: TypeName,
    width: Option<usize>,
}

impl Default for Column {
    /// Matches no table.
    fn default() -> Self {
        Column { type_name: TypeName::new("lovebird_redb::Unknown"), width: Some(usize::MAX) }
    }
}

#[derive(Debug)]
struct Raw<const COLUMN: usize>;

impl<const COLUMN: usize> Value for Raw<COLUMN> {
    type SelfType<'a> = &'a [u8];
    type AsBytes<'a> = &'a [u8];

    fn fixed_width() -> Option<usize> {
        CLAIMS.with_borrow(|claims| claims[COLUMN].width)
    }

    fn from_bytes<'a>(data: &'a [u8]) -> &'a [u8]
    where
        Self: 'a,
    {
        data
    }

    fn as_bytes<'a, 'b: 'a>(value: &'a &'b [u8]) -> &'a [u8]
    where
        Self: 'b,
    {
        value
    }

    fn type_name() -> TypeName {
        CLAIMS.with_borrow(|claims| claims[COLUMN].type_name.clone())
    }
}

impl<const COLUMN: usize> Key for Raw<COLUMN> {
    fn compare(left: &[u8], right: &[u8]) -> Ordering {
        if left == right {
            Ordering::Equal
        } else if NEWEST.with_borrow(|newest| left == newest[COLUMN]) {
            Ordering::Greater
        } else {
            // redb compares two older keys only to assert that they ascend.
            Ordering::Less
        }
    }
}

/// Restores the earlier claims at its end. The destination of a scan may use another store on the same thread.
struct Claim([Column; 2]);

impl Drop for Claim {
    fn drop(&mut self) {
        CLAIMS.with_borrow_mut(|claims| std::mem::swap(claims, &mut self.0));
    }
}

/// The definition of a table.
pub(crate) struct AnyTable {
    pub(crate) name: String,
    pub(crate) columns: [Column; 2],
    is_multimap: bool,
}

impl AnyTable {
    /// All tables, in the order of their names.
    pub(crate) fn list(view: &ReadTransaction) -> Result<Vec<Self>, Error> {
        let plain = view.list_tables()?.map(|table| Self::find(view, table.name(), false));
        let multimaps = view.list_multimap_tables()?.map(|table| Self::find(view, table.name(), true));
        let mut tables = plain.chain(multimaps).collect::<Result<Vec<_>, _>>()?;
        tables.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(tables)
    }

    fn find(view: &ReadTransaction, name: &str, is_multimap: bool) -> Result<Self, Error> {
        let mut table = AnyTable { name: name.to_owned(), columns: Default::default(), is_multimap };
        // redb objects to the names first, then to the key's width, then to the value's.
        match table.try_open(view) {
            Err(TableError::TableTypeMismatch { key, value, .. }) => {
                table.columns[KEY].type_name = key;
                table.columns[VALUE].type_name = value;
            }
            other => other?,
        }
        for column in [KEY, VALUE] {
            match table.try_open(view) {
                Err(TableError::TypeDefinitionChanged { width, .. }) => table.columns[column].width = width,
                other => other?,
            }
        }
        table.try_open(view)?;
        Ok(table)
    }

    fn try_open(&self, view: &ReadTransaction) -> Result<(), TableError> {
        let _claim = self.claim();
        if self.is_multimap {
            view.open_multimap_table(self.multimap()).map(drop)
        } else {
            view.open_table(self.plain()).map(drop)
        }
    }

    /// Visits each key and value, in the table's order.
    pub(crate) fn scan(
        &self,
        view: &ReadTransaction,
        mut visit: impl FnMut([&[u8]; 2]) -> io::Result<()>,
    ) -> Result<(), Error> {
        let _claim = self.claim();
        if self.is_multimap {
            for row in view.open_multimap_table(self.multimap())?.iter()? {
                let (key, values) = row?;
                for value in values {
                    visit([key.value(), value?.value()])?;
                }
            }
        } else {
            for row in view.open_table(self.plain())?.iter()? {
                let (key, value) = row?;
                visit([key.value(), value.value()])?;
            }
        }
        Ok(())
    }

    /// Creates the table if it is missing, and adds the next rows of a scan.
    pub(crate) fn append(&self, transaction: &WriteTransaction, rows: &[[&[u8]; 2]]) -> Result<(), Error> {
        let _claim = self.claim();
        let announce = |column: usize, bytes: &[u8]| {
            NEWEST.with_borrow_mut(|newest| bytes.clone_into(&mut newest[column]))
        };
        if self.is_multimap {
            let mut table = transaction.open_multimap_table(self.multimap())?;
            for &[key, value] in rows {
                announce(KEY, key);
                announce(VALUE, value);
                table.insert(key, value)?;
            }
        } else {
            let mut table = transaction.open_table(self.plain())?;
            for &[key, value] in rows {
                announce(KEY, key);
                table.insert(key, value)?;
            }
        }
        Ok(())
    }

    fn claim(&self) -> Claim {
        Claim(CLAIMS.replace(self.columns.clone()))
    }

    fn plain(&self) -> TableDefinition<'_, Raw<KEY>, Raw<VALUE>> {
        TableDefinition::new(&self.name)
    }

    fn multimap(&self) -> MultimapTableDefinition<'_, Raw<KEY>, Raw<VALUE>> {
        MultimapTableDefinition::new(&self.name)
    }
}
