//! Maps and sorts that generate little code.
//!
//! Rust compiles a generic function again for each type and each closure. In a debug build, one more kind of `BTreeMap` is about a
//! hundred functions, and one more call of `sort_by_key` about twenty large ones. Every user's first build pays for them. The items here
//! give the same results in the same order.

mod collecting;
mod small_map;
mod sorting;

pub use collecting::CollectMap;
pub use small_map::SmallMap;
pub use sorting::SharedSort;
