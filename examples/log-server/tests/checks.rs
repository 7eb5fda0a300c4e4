//! The plain check of the catalog, and the rules for files and schemas.
#![cfg(not(madsim))]

#[test]
fn the_catalog_keeps_its_invariants() {
    log_server::workload::workload().check();
}
