//! The code for the gRPC messages is generated and committed, so that users need not generate it at each build.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// After a change of `lovebird.proto`, run this test with `LOVEBIRD_GENERATE=1`. With this variable, the test writes the new code.
#[test]
fn code_of_the_messages_is_up_to_date() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../transport/proto");
    let output = tempfile::tempdir().unwrap();
    let descriptors = protox::compile(["lovebird.proto"], [&folder]).unwrap();
    tonic_prost_build::configure()
        .out_dir(output.path())
        // Payloads are slices of the received message. They are not copied.
        .bytes(".")
        // The transport makes and serves the calls from the table of calls.
        .build_client(false)
        .build_server(false)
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

/// Lists all methods, fields and enum values of a protocol, with their numbers and types.
fn declarations(folder: &str) -> BTreeSet<String> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let file = protox::compile(["lovebird.proto"], [folder]).unwrap().file.remove(0);
    let mut all = BTreeSet::new();
    for service in &file.service {
        all.extend(service.method.iter().map(|method| format!("{}: {method:?}", service.name())));
    }
    for message in &file.message_type {
        let fields =
            message.field.iter().map(|field| (field.number, field.label, field.r#type, field.type_name()));
        all.extend(fields.map(|field| format!("{}: {field:?}", message.name())));
    }
    for enumeration in &file.enum_type {
        all.extend(enumeration.value.iter().map(|value| format!("{}: {value:?}", enumeration.name())));
    }
    all
}

#[test]
fn the_protocol_still_has_everything_that_release_0_1_uses() {
    let (mut old, new) =
        (declarations("../library/upgrades/fixtures/0.1"), declarations("../../transport/proto"));
    // This optional field held a hint at the leader. Its number is reserved.
    old.retain(|declaration| !declaration.starts_with("NotCommitted: (Some(3),"));
    assert!(old.len() > 100 && old.is_subset(&new), "{:#?}", old.difference(&new).collect::<Vec<_>>());
}
