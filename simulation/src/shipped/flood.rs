//! Notices links that send commands round a circle for ever, before their logs fill the memory.

use std::collections::BTreeSet;

use lovebird::check::engine::{Finding, Kind};
use lovebird_core::service::detached::Content;
use lovebird_core::sometimes::unobserved;

use super::programs::lanes;
use super::recording::{RecordedGroup, Recording};

/// Clients stop sending when the logs have this many commands.
pub(super) const COMMANDS_ENOUGH: u64 = 5000;

/// A link may make many commands of each record. But it then delivers its backlog in few batches. So from this many
/// commands on, the batches are counted.
const COMMANDS_SUSPECT: u64 = 4 * COMMANDS_ENOUGH;
const BATCHES_MAX: u64 = 200;

/// The limit for a circle in which the commands multiply.
const COMMANDS_MAX: u64 = 300_000;

/// Counts the commands in all logs, except those of jobs.
#[derive(Default)]
pub(super) struct Growth {
    commands: u64,
    batches: u64,
    last_time_ns: u64,
}

impl Growth {
    /// Returns whether a flood begins with this command. The commands of a batch have the same log time.
    pub(super) fn add(&mut self, time_ns: u64) -> bool {
        let was_flood = self.is_flood();
        self.commands += 1;
        self.batches += u64::from(self.commands > COMMANDS_SUSPECT && time_ns != self.last_time_ns);
        self.last_time_ns = time_ns;
        self.is_flood() && !was_flood
    }

    pub(super) fn is_enough(&self) -> bool {
        self.commands >= COMMANDS_ENOUGH
    }

    pub(super) fn is_flood(&self) -> bool {
        self.batches > BATCHES_MAX || self.commands > COMMANDS_MAX
    }
}

/// `last` is the last record of a group whose log does not stop growing.
pub(super) fn endless_links(recording: &Recording, group: &RecordedGroup, last: &Content) -> Finding {
    let lanes = lanes(&recording.definition.current);
    let incoming = lanes.iter().filter(|lane| lane.target() == Some(&group.group.name));
    let names = Vec::from_iter(incoming.map(|lane| lane.name()).collect::<BTreeSet<_>>());
    Finding::new(Kind::Feed, format!("The link {} never becomes idle.", names.join(" or ")))
        .with(format!("the log of {} still grows, long after the clients have stopped", group.label()))
        .with(format!("last record: {}", unobserved(|| group.family.types.show_content(last))))
        .advise("Each circle needs a command that causes no further one.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_backlog_is_no_flood_but_endless_rounds_are() {
        let floods = |batch_commands: u64| {
            let mut growth = Growth::default();
            (0..100_000).filter(|number| growth.add(number / batch_commands)).count()
        };
        assert_eq!(floods(2000), 0);
        assert_eq!(floods(20), 1);
    }
}
