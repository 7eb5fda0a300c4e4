//! Code for the tests with real processes: clusters of the arithmetic example, clients, load, and unreliable links.
//!
//! A [`Cluster`] runs node processes on loopback. When a cluster is dropped, it kills its processes and deletes their data. Tests wait for
//! conditions ([`wait`]), not for a fixed time, unless the test is about time. Each test binary runs only one cluster at a time. Several
//! clusters at the same time would slow each other down. This would cause elections. The exception is [`Cluster::start_light`].

pub mod cluster;
pub mod http;
pub mod links;
pub mod load;
pub mod node;
pub mod ports;
pub mod process;
pub mod program;
pub mod soak;
pub mod wait;

pub use cluster::Cluster;
pub use http::{Freshness, Http, NoReply, Reply};
pub use load::Load;
pub use node::{Node, Role, Status};
pub use wait::{WAIT_TIMEOUT, until};
