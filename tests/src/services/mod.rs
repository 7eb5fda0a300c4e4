//! The services that tests share. Each further type of service is compiled with its own client, codecs and replica, so use one of these.

pub mod account;
pub mod counts;
pub mod fragile;
pub mod shop;
pub(crate) mod sums;
pub mod turnover;
