//! Cuts, backups and archives. The tool's commands are tested in `tool/tests`, and faults in the simulator.

mod archives;
mod clocks;
mod cuts;
mod exactness;
mod forks;
mod imports;
mod places;
mod rehearsals;
mod remote;
mod seeds;
mod silent_nodes;
mod skips;
mod spare_nodes;
pub mod site;
