// Written by `scripts/generate.py bd48c8b6`. Do not edit.

#[cfg(any(plain, featured))]
mod plain_featured {
use crate::*;
const _: () = { fn f() -> Exactly<std::process::ExitCode> { call0(Exactly(()), lovebird_tool::main) } };
const _: () = { fn f() where lovebird_tool::certificates::Authority: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f(a0: &std::path::Path) -> Exactly<std::io::Result<lovebird_tool::certificates::Authority>> { call1(Exactly((a0, )), <lovebird_tool::certificates::Authority>::open) } };
const _: () = { fn f<'this>(a0: &'this lovebird_tool::certificates::Authority, a1: &str, a2: &lovebird_core::ports::access::Caller, a3: std::time::Duration) -> Exactly<std::io::Result<()>> { call4(Exactly((a0, a1, a2, a3, )), <lovebird_tool::certificates::Authority>::issue) } };
use lovebird_tool::certificates as _;
use lovebird_tool::certificates::Authority as _;
use lovebird_tool::main as _;
}
