//! The arithmetic example as its users see it.

mod connections;
mod groups;
mod http;
mod launcher;
mod models;
mod monitoring;
