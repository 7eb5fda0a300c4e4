//! The code for the gRPC messages is generated and committed, so that users need not generate it at each build.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

/// After a change of `lovebird.proto`, run this test with `LOVEBIRD_GENERATE=1`. With this variable, the test writes the new code.
#[test]
fn code_of_the_messages_is_up_to_date() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../transport/proto");
    let output = tempfile::tempdir().unwrap();
    let descriptors = protox::compile(["lovebird.proto"], [&folder]).unwrap();
    tonic_prost_build::configure()
        .out_dir(output.path())
        // Payloads are slices of the received message. They are not copied.
        .bytes(".")
        // Simulated builds carry messages over simulated links, so they do not need the gRPC client and server.
        .client_mod_attribute(".", "#[cfg(not(madsim))]")
        .server_mod_attribute(".", "#[cfg(not(madsim))]")
        // Leaves out the code that opens connections, because Lovebird's own client opens them.
        .build_transport(false)
        .compile_fds(descriptors)
        .unwrap();
    let generated = fs::read_to_string(output.path().join("lovebird.v1.rs")).unwrap();
    let committed = folder.join("lovebird.v1.rs");
    if std::env::var_os("LOVEBIRD_GENERATE").is_some() {
        fs::write(committed, generated).unwrap();
        return;
    }
    assert!(
        fs::read_to_string(committed).unwrap() == generated,
        "transport/proto/lovebird.v1.rs is not what lovebird.proto gives: run this test with LOVEBIRD_GENERATE=1"
    );
}
