//! Made-up data, to try the example.

use std::time::UNIX_EPOCH;

use crate::model::{Member, Posting, View, now};

pub fn members() -> [(&'static str, Member); 4] {
    [("ada", "software"), ("bob", "finance"), ("cy", "software"), ("dee", "software")]
        .map(|(name, industry)| (name, Member { industry: industry.to_owned() }))
}

pub fn postings() -> [(u32, Posting); 3] {
    [
        (1, "Rust engineer", "Build a replicated log."),
        (2, "C++ engineer", "Make our trading system faster."),
        (3, "Data analyst", "Ask our warehouse good questions."),
    ]
    .map(|(number, title, text)| (number, Posting { title: title.to_owned(), text: text.to_owned() }))
}

/// One view every ten seconds, for the last three hours. Eve has no profile.
pub fn views() -> Vec<View> {
    let (run, start) = (UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos(), now() - 3 * 3600);
    let view = |number: u32| View {
        id: format!("sample-{run:x}/{}", number + 1),
        member: ["ada", "bob", "cy", "dee", "eve"][number as usize % 5].to_owned(),
        posting: 1 + number % 3,
        time: start + 10 * number,
    };
    (0..3 * 360).map(view).collect()
}
