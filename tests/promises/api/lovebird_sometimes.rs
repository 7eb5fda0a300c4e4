// Written by `scripts/generate.py bd48c8b6`. Do not edit.

#[cfg(any(madsim))]
mod madsim {
use crate::*;
const _: () = { fn f() -> Exactly<std::vec::Vec<&'static lovebird_sometimes::Point>> { call0(Exactly(()), lovebird_sometimes::points) } };
const _: () = { fn f() where lovebird_sometimes::Point: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin + std::panic::RefUnwindSafe + std::panic::UnwindSafe {} };
const _: () = { fn f<'this>(a0: &'this lovebird_sometimes::Point) -> Exactly<&'static str> { call1(Exactly((a0, )), <lovebird_sometimes::Point>::file) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sometimes::Point) -> Exactly<&'static str> { call1(Exactly((a0, )), <lovebird_sometimes::Point>::what) } };
const _: () = { fn f<'this>(a0: &'this lovebird_sometimes::Point) -> Exactly<u64> { call1(Exactly((a0, )), <lovebird_sometimes::Point>::reached) } };
use lovebird_sometimes::Point as _;
use lovebird_sometimes::points as _;
}

#[cfg(any(plain, featured, madsim))]
mod plain_featured_madsim {
use crate::*;
use lovebird_sometimes::sometimes as _;
}
