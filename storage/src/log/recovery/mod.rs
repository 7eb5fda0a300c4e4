//! Opens a log from its files. Removes an unfinished write, and refuses a log that has lost acknowledged data.

pub(super) mod open;
pub(super) mod replay;
pub(super) mod scan;
mod damage;
