//! Draws a run as one HTML page. The page needs only a browser.
//!
//! In the picture, time runs from left to right. Each node has a lane, and the colour of the lane shows the node's role. The lane also
//! shows the node's starts and stops, terms, commits and syncs. Messages are lines between lanes. Faults are shown above the lanes.
//! Subscribers and clients are shown below the lanes. When the page opens, it shows the seconds before the first violation. A list beside
//! the picture shows the visible events.
//!
//! # The data in the page
//!
//! The page holds the events as JSON. A run has some hundred thousand events, so the format is compact. Each event is a row of numbers. All
//! words are in one list, and a row contains only their positions in this list. Each event stores the time since the previous event.
//! `pack.rs` describes the rows. The script draws only the visible events.
//!
//! The details of events come from clients and users, and may contain any text. The JSON is inside a script element, and a `<` in such a
//! text could end this element. So the JSON contains no `<`. The script shows all texts as plain text, never as markup.

use super::pack;
use crate::trace::Event;

const PAGE: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/page.css");
/// The scripts of the page. In this order, they form the body of one function.
const SCRIPT: [&str; 5] = [
    include_str!("page/events.js"),
    include_str!("page/lanes.js"),
    include_str!("page/view.js"),
    include_str!("page/draw.js"),
    include_str!("page/input.js"),
];

/// The head of a page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heading {
    /// The title, such as `Seed 17`.
    pub title: String,
    /// Named facts about the run, such as its nodes, its model, its result, and the command that repeats the run.
    pub facts: Vec<(String, String)>,
}

/// Creates the whole page. The events may have any order.
///
/// The page shows the duration of these faults:
///
/// - A cut lasts until the link is healed. An isolation lasts until the node can reach the other nodes again.
/// - Bad network conditions, wrong clocks and slow disks last until the next fault of the same kind.
/// - A full disk lasts until the disk has free space again.
/// - The duration of a pause is in the event's detail.
///
/// If the kind of an event begins with `heal`, and the event names no node and no link, all faults in this list end. Faults that are not in
/// this list have no duration.
pub fn page(heading: &Heading, events: &[Event]) -> String {
    let data = pack::pack(heading, events).to_string();
    fill(PAGE, |name| match name {
        "title" => escape_text(&heading.title),
        "style" => STYLE.to_owned(),
        "script" => SCRIPT.concat(),
        _ => escape_script(&data),
    })
}

/// Replaces each `{{name}}` in the template. Braces in the inserted text are not replaced.
fn fill(template: &str, with: impl Fn(&str) -> String) -> String {
    let mut page = String::new();
    let mut rest = template;
    while let Some((before, name, after)) = rest
        .split_once("{{")
        .and_then(|(before, rest)| rest.split_once("}}").map(|(name, after)| (before, name, after)))
    {
        page.push_str(before);
        page.push_str(&with(name));
        rest = after;
    }
    page.push_str(rest);
    page
}

/// Escapes JSON for a script element. The escaped JSON has the same meaning. But it cannot end the script element, and cannot open a
/// comment.
fn escape_script(json: &str) -> String {
    json.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026")
}

/// Escapes a text for HTML.
fn escape_text(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
