//! The flags that say what a node does at a record that it cannot apply. They override the program's own setting.

use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};

use super::{Outcome, Server};
use crate::{FailedRecords, Service};

#[derive(Args)]
pub(super) struct FailedRecordFlags {
    /// What the node does if a committed command panics or exceeds a limit. No command is skipped while a member
    /// has the mode stop. The default is the program's own setting, or else skip.
    #[arg(long, value_enum, value_name = "MODE")]
    failed_records: Option<Mode>,
    /// A command fails if it runs for longer than this, in milliseconds.
    #[arg(long, value_name = "MS", value_parser = value_parser!(u64).range(1..))]
    record_limit_ms: Option<u64>,
    /// A command fails if its SQL needs more memory than this, in bytes.
    #[arg(long, value_name = "BYTES", value_parser = value_parser!(u64).range(1 << 20..))]
    record_limit_bytes: Option<u64>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Mode {
    /// The replica stops.
    Stop,
    /// The replica waits for `lovebird skip`, or for a corrected build.
    Park,
    /// The cluster skips the command by itself, and its caller gets an error.
    Skip,
}

impl FailedRecordFlags {
    pub(super) fn apply(&self, settings: &mut Option<FailedRecords>) -> Outcome {
        let own = settings.unwrap_or_else(FailedRecords::park);
        match self.failed_records {
            None => {}
            Some(Mode::Stop) => *settings = None,
            Some(Mode::Park) => *settings = Some(own.skips_per_minute(0)),
            Some(Mode::Skip) => *settings = Some(own.automatic()),
        }
        let needs_mode = "a limit for records needs --failed-records park or --failed-records skip";
        if let Some(ms) = self.record_limit_ms {
            *settings = Some(settings.ok_or(needs_mode)?.time_limit(Duration::from_millis(ms)));
        }
        if let Some(bytes) = self.record_limit_bytes {
            *settings = Some(settings.ok_or(needs_mode)?.memory_limit(bytes));
        }
        Ok(())
    }
}

impl<S: Service> Server<S> {
    /// See [`NodeBuilder::failed_records`](crate::NodeBuilder::failed_records). The flag `--failed-records` overrides this.
    pub fn failed_records(self, settings: FailedRecords) -> Self {
        self.node(move |builder| builder.failed_records(settings))
    }
}
