//! The guide's first service, as its reader builds it.
#![allow(missing_docs, unreachable_pub)]

include!("../../examples/jobs/service.rs");
include!("../../examples/jobs/server.rs");
