//! Reads at the leader: linearizable ones in all systems, and Lovebird's by lease.

use super::writes::{rows, table};
use crate::load::Mix;
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{Clients, Subject, named};
use crate::system::{Freshness, Outcome};

pub(crate) async fn measure(subjects: &[&dyn Subject], scale: &Scale) -> Outcome<Part> {
    let ours = named(subjects, &["lovebird"]);
    let mut part = Part::default();
    for (kind, fresh, subjects) in
        [("linearizable", Freshness::Linearizable, subjects), ("by lease", Freshness::Lease, &ours)]
    {
        let rows = rows(subjects, Clients::Shared, Mix::reads(fresh), &scale.read_callers, scale).await?;
        part.tables.push(table(format!("reads: {kind}, sent to the leader, {} rounds", scale.rounds), &rows));
    }
    Ok(part)
}
