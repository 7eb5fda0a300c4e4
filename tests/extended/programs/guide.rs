//! The guide's first service, as its reader builds it.

include!("../../../examples/jobs/service.rs");
include!("../../../examples/jobs/server.rs");

pub const MAIN: fn() -> std::process::ExitCode = main;
