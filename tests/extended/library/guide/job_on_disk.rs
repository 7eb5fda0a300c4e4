//! The job on disk in `docs/guide/jobs.md`.

use lovebird::feeds::commands;
use lovebird::jobs::JobVersion;
use lovebird::tables::{Change, Table, changes};
use lovebird::topics::Topic;
use lovebird::{Context, Keyed};

type Countries = Table<String, String>;

#[derive(serde::Serialize, serde::Deserialize)]
enum Input {
    Login(String),
    Country(Change<String, String>),
}

impl Keyed for Input {
    fn key(&self) -> &[u8] {
        match self {
            Input::Login(user) => user.as_bytes(),
            Input::Country(change) => change.key.as_bytes(),
        }
    }
}

use lovebird::jobs::{DiskJob, DiskJoin};
use lovebird::{DiskStateMachine, store};
use lovebird_redb::{RedbStore, Transaction, View};

const COUNTRIES: DiskJoin<String, String> = DiskJoin::new("countries");

struct LocateOnDisk;

impl DiskStateMachine for LocateOnDisk {
    type Store = RedbStore;
    type Command = Input;
    type Reply = ();
    type Query = String;
    type Answer = Option<String>;

    fn apply(&self, db: &mut Transaction, context: &Context, input: Input) -> store::Result<()> {
        match input {
            Input::Country(change) => COUNTRIES.update(db, change)?,
            Input::Login(user) => {
                let country = COUNTRIES.get(db, &user)?.unwrap_or("an unknown country".into());
                context.emit(&format!("{user} logged in from {country}"));
            }
        }
        Ok(())
    }

    fn query(&self, db: &View, _: &Context, user: String) -> store::Result<Option<String>> {
        COUNTRIES.get(db, &user)
    }
}

fn locate_on_disk() -> JobVersion<DiskJob<LocateOnDisk>> {
    JobVersion::on_disk("locate", 2, 2, || LocateOnDisk)
        .stream_by_log_time(commands::<Topic<String>>("logins"), |_time, user| Some(Input::Login(user)))
        .table(changes::<Countries>("countries"), |change| Some(Input::Country(change)))
        .output_to::<String>("located")
}
