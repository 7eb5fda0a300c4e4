//! The format of an image. Numbers are little-endian.
//!
//! | part | content |
//! |---|---|
//! | image | [`MAGIC`], a block with the schema, and the tables in the order of their names |
//! | schema | a redb file with the same tables, but no rows. Only redb can write down the names of its own types |
//! | table | blocks of rows, and an empty block |
//! | row | a key and a value, each after its length (`u32`) |
//! | block | a length (`u64`), its complement, the bytes, and the CRC-32C of the bytes of all blocks so far |

use std::io::{self, Read, Write};
use std::sync::Arc;

use crc32c::crc32c_append;
use lovebird_core::service::on_disk::Store;
use redb::backends::InMemoryBackend;
use redb::{Database, Error, ReadTransaction, ReadableDatabase, StorageBackend};

use crate::RedbStore;
use crate::errors::damaged;
use crate::untyped::AnyTable;

const MAGIC: [u8; 16] = *b"lovebird redb 1\n";

/// A block ends with the row that takes it to this size.
const BLOCK_BYTES: usize = 256 << 10;

/// An import commits durably after this many bytes, because redb lists unsynced pages in memory.
const SYNC_BYTES: usize = 32 << 20;

pub(crate) fn export(view: &ReadTransaction, out: &mut dyn Write) -> Result<(), Error> {
    let tables = AnyTable::list(view)?;
    out.write_all(&MAGIC)?;
    let mut blocks = Blocks { stream: out, checksum: 0 };
    blocks.write(&write_schema(&tables)?)?;
    write_tables(view, &tables, &mut blocks)
}

fn write_tables(
    view: &ReadTransaction,
    tables: &[AnyTable],
    blocks: &mut Blocks<impl Write>,
) -> Result<(), Error> {
    for table in tables {
        let mut block = Vec::new();
        table.scan(view, |row| {
            if block.len() >= BLOCK_BYTES {
                blocks.write(&block)?;
                block.clear();
            }
            for bytes in row {
                block.extend_from_slice(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes());
                block.extend_from_slice(bytes);
            }
            Ok(())
        })?;
        if !block.is_empty() {
            blocks.write(&block)?;
        }
        blocks.write(&[])?;
    }
    Ok(())
}

/// Fills an empty store.
pub(crate) fn import(store: &RedbStore, image: &mut dyn Read) -> Result<(), Error> {
    let mut blocks = Blocks { stream: image, checksum: 0 };
    if blocks.read_array()? != MAGIC {
        return Err(damaged("this is not an image of a redb store").into());
    }
    let tables = read_schema(&blocks.read()?)?;
    let mut copy = Blocks { stream: io::sink(), checksum: blocks.checksum };
    let mut unsynced_bytes = 0;
    for table in &tables {
        loop {
            let (block, transaction) = (blocks.read()?, store.begin()?);
            let rows = rows_of(&block).ok_or_else(|| damaged("the image has an incomplete row"))?;
            table.append(&transaction.inner, &rows)?;
            store.commit(transaction)?;
            unsynced_bytes += block.len();
            if unsynced_bytes >= SYNC_BYTES {
                store.sync()?;
                unsynced_bytes = 0;
            }
            if block.is_empty() {
                break;
            }
        }
    }
    if io::copy(blocks.stream, &mut io::sink())? > 0 {
        return Err(damaged("the image goes on after its last table").into());
    }
    write_tables(&store.view()?.inner, &tables, &mut copy)?;
    if copy.checksum != blocks.checksum {
        return Err(io::Error::other(
            "this version of redb has reordered the rows of an image: build with redb 4.6",
        )
        .into());
    }
    Ok(())
}

fn rows_of(mut block: &[u8]) -> Option<Vec<[&[u8]; 2]>> {
    fn take<'a>(block: &mut &'a [u8]) -> Option<&'a [u8]> {
        let length = u32::from_le_bytes(block.split_off(..4)?.try_into().ok()?);
        block.split_off(..length as usize)
    }
    let mut rows = Vec::new();
    while !block.is_empty() {
        rows.push([take(&mut block)?, take(&mut block)?]);
    }
    Some(rows)
}

struct Blocks<T> {
    stream: T,
    checksum: u32,
}

impl<T: Write> Blocks<T> {
    fn write(&mut self, block: &[u8]) -> io::Result<()> {
        self.checksum = crc32c_append(self.checksum, block);
        let length = block.len() as u64;
        [&length.to_le_bytes(), &(!length).to_le_bytes(), block, &self.checksum.to_le_bytes()]
            .iter()
            .try_for_each(|part| self.stream.write_all(part))
    }
}

impl<T: Read> Blocks<T> {
    fn read(&mut self) -> io::Result<Vec<u8>> {
        let length = u64::from_le_bytes(self.read_array()?);
        if self.read_array()? != (!length).to_le_bytes() {
            return Err(damaged("a block of the image has a damaged length"));
        }
        let block = self.read_at_most(length)?;
        self.checksum = crc32c_append(self.checksum, &block);
        if self.read_array()? != self.checksum.to_le_bytes() {
            return Err(damaged("a block of the image does not match its checksum"));
        }
        Ok(block)
    }

    fn read_array<const BYTES: usize>(&mut self) -> io::Result<[u8; BYTES]> {
        self.read_at_most(BYTES as u64)?.try_into().map_err(|_| damaged("the image is incomplete"))
    }

    fn read_at_most(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.stream.by_ref().take(length).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

fn write_schema(tables: &[AnyTable]) -> Result<Vec<u8>, Error> {
    let file = SharedMemory::default();
    let database = Database::builder().create_with_backend(file.clone())?;
    let transaction = database.begin_write()?;
    tables.iter().try_for_each(|table| table.append(&transaction, &[]))?;
    transaction.commit()?;
    database.close()?;
    let mut schema = vec![0; file.len()? as usize];
    file.read(0, &mut schema)?;
    Ok(schema)
}

fn read_schema(schema: &[u8]) -> Result<Vec<AnyTable>, Error> {
    let file = InMemoryBackend::new();
    file.set_len(schema.len() as u64)?;
    file.write(0, schema)?;
    AnyTable::list(&Database::builder().create_with_backend(file)?.begin_read()?)
}

/// A file in memory that outlives its database.
#[derive(Clone, Debug, Default)]
struct SharedMemory(Arc<InMemoryBackend>);

impl StorageBackend for SharedMemory {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write(offset, data)
    }
}
