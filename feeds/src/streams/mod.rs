//! Sources bring outside changes into a log, and jobs compute from logs. Each is a plugin of the feeds' runner.

mod time;
pub mod sources;
pub mod jobs;
