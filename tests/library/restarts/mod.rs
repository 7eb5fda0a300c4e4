//! A node ends while its handles still exist. Then a new node starts in the same process, on the same directory.

mod draining;
mod dropped_runtime;
mod failed_start;
mod import_and_rescue;
mod life;
mod many_restarts;
mod shutdown;
mod single_node;
