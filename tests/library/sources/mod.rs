//! Sources. Those with PostgreSQL and real processes are in `integrations/postgres/tests/processes`.

mod delivery;
mod orders;
mod postgres_source;
pub mod queue;
mod reshapes;
