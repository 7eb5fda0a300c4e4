//! `dashboard` and `top`: live views of the whole cluster.
//!
//! `poller` asks all members for their reports. `view` turns the reports into lanes, curves and events, and adds the
//! `grid` of the groups. `dashboard` serves the view as JSON to the page in `page/`, and `top` prints it.

mod poller;
mod grid;
mod progress;
mod view;
mod dashboard;
mod top;

pub(super) use dashboard::{Audience, dashboard};
pub(super) use poller::Poller;
pub(super) use top::{top, top_once};
