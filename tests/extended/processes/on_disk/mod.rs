//! States on disk, with real files: both stores alone, and in the processes of `programs/ledger`.

mod conformance;
mod deletion;
mod full_disk;
mod healing;
mod kills;
mod large_images;
mod large_stores;
mod ledger;
mod power;
mod power_cuts;
mod redb;
mod redb_checks;
mod wrong_stores;
