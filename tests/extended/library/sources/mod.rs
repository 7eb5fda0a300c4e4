//! Sources. Those with PostgreSQL and real processes are in `tests/python/postgres`.

mod delivery;
mod mirrors;
mod orders;
mod postgres_source;
pub mod queue;
pub mod resets;
mod reshapes;
mod versions;
