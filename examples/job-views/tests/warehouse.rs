//! The Parquet sink keeps the contract of a sink.

#[allow(dead_code)]
#[path = "../src/model.rs"]
mod model;
#[path = "../src/warehouse.rs"]
mod warehouse;

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use lovebird::feeds::conformance::{self, Subject};
use parquet::file::reader::SerializedFileReader;
use parquet::record::RowAccessor;

use model::View;
use warehouse::Warehouse;

struct Folder<'a>(&'a Path);

impl Subject for Folder<'_> {
    type Item = View;
    type Sink = Warehouse;

    fn open(&self) -> Warehouse {
        Warehouse { folder: self.0.to_owned(), pause: Duration::ZERO }
    }

    fn item(&self, number: u64) -> View {
        View { id: number.to_string(), member: "ada".to_owned(), posting: u32::MAX, time: u32::MAX }
    }

    fn bad_item(&self) -> Option<View> {
        None
    }

    async fn stored(&self) -> Vec<u64> {
        ids(self.0)
    }
}

fn ids(path: &Path) -> Vec<u64> {
    if path.is_dir() {
        fs::read_dir(path).unwrap().flat_map(|entry| ids(&entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "parquet") {
        let rows = SerializedFileReader::new(File::open(path).unwrap()).unwrap().into_iter();
        rows.map(|row| row.unwrap().get_string(0).unwrap().parse().unwrap()).collect()
    } else {
        Vec::new()
    }
}

#[tokio::test]
async fn the_sink_conforms_and_removes_the_draft_of_a_killed_pump() {
    let folder = tempfile::tempdir().unwrap();
    let draft = folder.path().join("conformance/0/.drafts/1.killed");
    fs::create_dir_all(draft.parent().unwrap()).unwrap();
    fs::write(&draft, "PAR1").unwrap();
    conformance::check(&Folder(folder.path())).await;
    assert!(!draft.exists());
}
