//! Tests the log engine from the outside: through its API and through its disk.

mod writes;
mod reads;
mod manual_writer;
mod background_work;
mod concurrency;
mod allocations;
mod recovery;
mod short_files;
mod reuse;
mod disk_errors;
mod unreadable_sectors;
mod inspection;
mod model;
mod groups;
mod forward;
