//! Services with the self-describing encoding run in the simulator.
#![cfg(madsim)]

mod seats;
mod switch;
