//! Tests of snapshot files, and of the calls to the disk that create them. The conformance suite tests the behavior that is the same for
//! all stores.

mod support;
mod power_loss_disk;
mod reference_encoder;

mod writes;
mod transfers;
mod memory_use;
mod crashes;
mod disk_errors;
mod damage;
mod inspection;
