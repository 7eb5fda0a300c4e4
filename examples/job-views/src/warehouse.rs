//! A sink that writes each view into a Parquet file, exactly once.
//!
//! Each batch becomes one file, `FEED/GROUP/NUMBER.parquet`, with the cursor in its footer. The file is written and synced as a draft. It
//! then takes the next number, in one step that fails if the name exists. That step is the transaction: of two pumps only one succeeds, and
//! a reader sees a whole file or none. A file never changes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::feeds::{Batch, Cursor, CursorMoved, Sink, SinkError, SourceId};
use parquet::basic::Compression;
use parquet::data_type::{ByteArrayType, DataType, Int64Type};
use parquet::file::metadata::{KeyValue, ParquetMetaDataReader};
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;

use crate::model::View;

const CURSOR_KEY: &str = "lovebird.cursor";
const SCHEMA: &str = "message view {
    required binary id (STRING);
    required binary member (STRING);
    required int64 posting;
    required int64 time (TIMESTAMP(MILLIS, true));
}";

pub struct Warehouse {
    pub folder: PathBuf,
    /// The time between two files of a group, unless the feed is behind. Keep it below the feed's timeout.
    pub pause: Duration,
}

impl Sink<View> for Warehouse {
    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        Ok(newest(&self.folder_of(source)?)?.1)
    }

    async fn deliver(&self, batch: Batch<View>) -> Result<(), SinkError> {
        let folder = self.folder_of(&batch.source)?;
        let last_written = batch.items.last().map(|(id, _)| id.time());
        tokio::task::spawn_blocking(move || publish(&folder, &batch)).await??;
        // Meanwhile the next views gather in the log. Otherwise each would get a file of its own.
        let lag = last_written.and_then(|time| time.elapsed().ok()).unwrap_or_default();
        tokio::time::sleep(self.pause.saturating_sub(lag)).await;
        Ok(())
    }
}

impl Warehouse {
    fn folder_of(&self, source: &SourceId) -> Result<PathBuf, SinkError> {
        // The names of two feeds may differ only in case, which some file systems ignore.
        let marked = |c: char| c.is_uppercase().then_some('^').into_iter().chain([c]);
        let name: String = source.to_string().chars().flat_map(marked).collect();
        let folder = std::path::absolute(self.folder.join(name))?;
        fs::create_dir_all(&folder)
            .map_err(|error| format!("cannot create {}: {error}", folder.display()))?;
        Ok(folder)
    }
}

fn publish(folder: &Path, batch: &Batch<View>) -> Result<(), SinkError> {
    let (last, cursor) = newest(folder)?;
    batch.follows(cursor)?;
    let (number, drafts) = (last + 1, folder.join(".drafts"));
    fs::create_dir_all(&drafts)?;
    if number == 1 {
        // The folders of the group, the feed and the warehouse may be new.
        folder.ancestors().skip(1).take(3).try_for_each(|parent| File::open(parent)?.sync_all())?;
    }
    let draft = tempfile::Builder::new()
        .prefix(&format!("{number}."))
        .make_in(&drafts, |path| File::create_new(path))?;
    write(draft.as_file(), batch)?;
    draft.as_file().sync_all()?;
    let path = folder.join(format!("{number:010}.parquet"));
    if let Err(error) = draft.persist_noclobber(&path) {
        return Err(if path.exists() { CursorMoved::default().into() } else { error.error.into() });
    }
    File::open(folder)?.sync_all()?;
    // A killed pump leaves its draft behind. If this fails, the next batch tries again.
    for (_, path) in numbered(&drafts)?.iter().filter(|(draft, _)| *draft <= number) {
        let _ = fs::remove_file(path);
    }
    Ok(())
}

/// The number of the newest file, and its cursor.
fn newest(folder: &Path) -> Result<(u64, Option<Cursor>), SinkError> {
    let Some((number, path)) = numbered(folder)?.into_iter().max() else { return Ok((0, None)) };
    // The file's pump may have died before it has synced the name.
    File::open(folder)?.sync_all()?;
    let footer = ParquetMetaDataReader::new().parse_and_finish(&File::open(&path)?);
    let footer = footer.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let mut pairs = footer.file_metadata().key_value_metadata().into_iter().flatten();
    let cursor = pairs.find(|pair| pair.key == CURSOR_KEY).and_then(|pair| pair.value.as_ref());
    Ok((number, Some(cursor.ok_or_else(|| format!("{} has no cursor", path.display()))?.parse()?)))
}

/// The files whose name is a number with an extension.
fn numbered(folder: &Path) -> Result<Vec<(u64, PathBuf)>, SinkError> {
    let entries = fs::read_dir(folder)?.collect::<Result<Vec<_>, _>>()?;
    let paths = entries.iter().map(|entry| entry.path());
    Ok(paths.filter_map(|path| Some((path.file_stem()?.to_str()?.parse().ok()?, path))).collect())
}

fn write(file: &File, batch: &Batch<View>) -> Result<(), SinkError> {
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
    let mut writer =
        SerializedFileWriter::new(file, Arc::new(parse_message_type(SCHEMA)?), Arc::new(properties))?;
    let mut rows = writer.next_row_group()?;
    write_column::<ByteArrayType>(&mut rows, batch, |view| view.id.as_str().into())?;
    write_column::<ByteArrayType>(&mut rows, batch, |view| view.member.as_str().into())?;
    write_column::<Int64Type>(&mut rows, batch, |view| view.posting.into())?;
    write_column::<Int64Type>(&mut rows, batch, |view| i64::from(view.time) * 1000)?;
    rows.close()?;
    writer.append_key_value_metadata(KeyValue::new(CURSOR_KEY.to_owned(), batch.cursor.to_string()));
    writer.close()?;
    Ok(())
}

fn write_column<D: DataType>(
    rows: &mut SerializedRowGroupWriter<&File>,
    batch: &Batch<View>,
    value: fn(&View) -> D::T,
) -> Result<(), SinkError> {
    let values: Vec<D::T> = batch.items.iter().map(|(_, view)| value(view)).collect();
    let mut column = rows.next_column()?.ok_or("the schema has too few columns")?;
    column.typed::<D>().write_batch(&values, None, None)?;
    Ok(column.close()?)
}
