//! Measures how long a command takes. The leader bounds its entries and its queue by this time.

use std::time::Duration;

/// Each measurement leaves this much of the weight of the earlier ones. So a single pause of the process is soon forgotten.
const MEMORY: f64 = 0.75;

/// Below this time for a command, [`Cost::commands_in`] allows more commands than were measured last.
const PROBED_MAX: Duration = Duration::from_millis(500);

/// A measurement counts as at most this long. An entry then has one command anyway, and a longer pause would be remembered for longer.
const SAMPLE_MAX: Duration = Duration::from_secs(1);

/// The average time of the recent commands. Zero until the first has been measured.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    seconds: f64,
    commands: f64,
    last_commands: u64,
}

impl Cost {
    /// Notes that these commands have taken this time together.
    pub(crate) fn note(&mut self, commands: u64, took: Duration) {
        if commands > 0 {
            self.seconds = self.seconds * MEMORY + took.min(SAMPLE_MAX).as_secs_f64();
            self.commands = self.commands * MEMORY + commands as f64;
            self.last_commands = commands;
        }
    }

    /// The time that this many commands will take.
    pub(crate) fn of(&self, commands: u64) -> Duration {
        Duration::from_nanos((self.seconds * 1e9 * commands as f64 / self.commands.max(1.0)) as u64)
    }

    /// The number of commands that fit into this time, and at least one.
    pub(crate) fn commands_in(&self, time: Duration) -> u32 {
        if self.seconds == 0.0 {
            return u32::MAX;
        }
        let fitting = (time.as_secs_f64() * self.commands / self.seconds) as u64;
        // The time may have gone into a step that all commands share, such as a store's commit. Only more of them at once can show that.
        let least = if self.of(1) < PROBED_MAX { self.last_commands * 2 } else { 1 };
        u32::try_from(fitting.max(least)).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: Duration = Duration::from_millis(150);

    /// The sizes of entries that each take one measurement of `fixed`, plus `each` for each command.
    fn entries(mut cost: Cost, fixed: Duration, each: Duration) -> impl Iterator<Item = u32> {
        std::iter::repeat_with(move || {
            let commands = cost.commands_in(ENTRY).min(8_192);
            cost.note(commands.into(), fixed + each * commands);
            commands
        })
    }

    #[test]
    fn an_entry_holds_what_fits_into_its_time() {
        for (each_us, commands) in [(0, u32::MAX), (1_024, 146), (20_480, 7), (400_000, 2), (3_000_000, 1)] {
            let mut cost = Cost::default();
            cost.note(1, Duration::from_micros(each_us));
            assert_eq!(cost.commands_in(ENTRY), commands, "{each_us} µs");
        }
    }

    #[test]
    fn entries_grow_again_after_a_long_command_and_beside_a_slow_commit() {
        for (first_ms, fixed_ms, rounds) in [(25_000, 0, 14), (300, 0, 12), (300, 300, 14)] {
            let mut cost = Cost::default();
            cost.note(1, Duration::from_millis(first_ms));
            let mut sizes = entries(cost, Duration::from_millis(fixed_ms), Duration::from_micros(1));
            let full = sizes.position(|commands| commands == 8_192).unwrap();
            assert!(full <= rounds, "{full} rounds after {first_ms} ms");
        }
    }
}
