//! Checks that the stores keep the contracts of their traits, and that the formats on disk do not change.

mod stores;
mod formats;
mod group_formats;
mod sealed_segments;
