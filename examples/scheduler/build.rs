//! Generates the messages and the gRPC service.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=scheduler.proto");
    let has_grpc = std::env::var_os("CARGO_CFG_MADSIM").is_none();
    tonic_prost_build::configure()
        // The order of a `HashMap` would differ between the replicas.
        .btree_map(".")
        .build_client(has_grpc)
        .build_server(has_grpc)
        .compile_fds(protox::compile(["scheduler.proto"], ["."])?)?;
    Ok(())
}
