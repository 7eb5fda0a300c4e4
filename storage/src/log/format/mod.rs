//! The bytes of the log on disk. A segment contains frames, and a frame contains operations. A full segment ends with a footer, which
//! contains an index of its entries.

pub(super) mod segment;
pub(super) mod frame;
pub(super) mod operation;
pub(super) mod index;
pub(super) mod footer;
