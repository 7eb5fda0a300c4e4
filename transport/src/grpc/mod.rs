//! gRPC over HTTP/2, for production.

mod busy;
mod codec;
mod requests;
mod client;
mod accept;
#[cfg(feature = "testing")]
pub mod fuzzing;
mod handler;
mod health;
mod router;
mod connection_limit;
mod replies;
mod server;
#[cfg(feature = "shared-port")]
pub(crate) mod shared_port;
mod status;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use accept::{files_max, raise_files_max};
pub use client::GrpcTransport;
pub use server::serve;
