//! The messages of `proto/lovebird.proto`, as generated code. Only [`crate::wire`] uses these types.
#![allow(dead_code, missing_docs, unreachable_pub, unused_qualifications, clippy::all, clippy::unwrap_used)]

include!("../proto/lovebird.v1.rs");
