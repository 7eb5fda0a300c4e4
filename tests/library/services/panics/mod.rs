//! User code that panics. Each file tests one method of the service.

mod apply;
mod execute;
mod query;
mod snapshot;
