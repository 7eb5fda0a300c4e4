//! `docs/times.csv` lists each fixed time of core, transport and client, and says what it assumes.

use std::collections::BTreeSet;

use super::none;
use super::source::sources_in;

#[test]
fn each_fixed_time_is_listed_with_its_assumption() {
    let mut defined = BTreeSet::new();
    for source in sources_in(&["core/src", "transport/src", "src"]) {
        if ["/tests/", "/testing/", "/conformance/", "/check/"]
            .iter()
            .any(|folder| source.path.contains(folder))
        {
            continue;
        }
        for item in source.code.split("const ").skip(1).filter_map(|rest| rest.split(';').next()) {
            let item = item.split_whitespace().collect::<Vec<_>>().join(" ").replace("std::time::", "");
            if let Some((name, value)) = item.split_once(": Duration = ") {
                defined.insert(format!("{},{name},{}", source.path, value.replace("Duration::from_", "")));
            }
        }
    }
    let rows = include_str!("../../docs/times.csv").lines().skip(1).filter_map(|row| row.rsplit_once(','));
    let listed: BTreeSet<_> =
        rows.filter(|(_, assumes)| !assumes.is_empty()).map(|(time, _)| time.to_owned()).collect();
    none(&Vec::from_iter(
        (&defined ^ &listed).iter().map(|time| format!("docs/times.csv and the code differ: {time}")),
    ));
}
