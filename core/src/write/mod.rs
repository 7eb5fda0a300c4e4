//! How a command passes through a node. The command goes from the client's stream to the log, and the outcome goes back to the client.
//!
//! 1. The [`propose_server`] receives commands from a client or another node, and checks them. Each [`proposal`] then waits in the node's
//!    queue.
//! 2. On a follower, the [`forwarder`] sends the queued proposals to the leader.
//! 3. On the leader, the [`proposer`] combines queued proposals into one entry. The [`leader_state`] decides which commands may enter
//!    the log. In the primary-backup model, the leader also executes the clients' requests, and the log gets the results. The [`planner`]
//!    runs this work on the right thread. The [`pipeline`](crate::peers::pipeline) limits the entries in flight.
//!
//! The leader's proposer also writes the wakes for the service's timers.

pub(crate) mod propose_server;
mod request;
pub(crate) mod tenant_stream;
pub(crate) mod proposal;
pub(crate) mod forwarder;
pub(crate) mod proposer;
pub(crate) mod leader_state;
pub(crate) mod door;
pub(crate) mod planner;
