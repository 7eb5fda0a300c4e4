//! Everyday types work everywhere, a running service can switch to them, and bincode names what it cannot hold.

#[path = "../../programs/seats/service.rs"]
#[allow(unreachable_pub)]
pub(crate) mod seats;
pub(crate) mod everyday;
mod switch;
mod unfit;
