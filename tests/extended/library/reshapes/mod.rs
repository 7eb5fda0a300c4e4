//! Reshapes: from memory to disk, and into more groups.

mod checks;
mod growing;
mod kafka;
mod keys;
mod moves;
mod refusals;
mod rows;
mod servers;
pub mod site;
mod splits;
mod stops;
