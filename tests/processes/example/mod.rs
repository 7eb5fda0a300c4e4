//! The arithmetic example as its users see it.

mod connections;
mod groups;
mod http;
mod launcher;
mod models;
mod monitoring;
#[cfg(target_os = "linux")]
mod surroundings;
