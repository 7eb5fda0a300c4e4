//! Arguments for archives.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use lovebird_backup::KeepFor;

use super::interval;

/// The options of `export --follow`.
#[derive(Debug, clap::Args)]
#[group(requires = "follow", conflicts_with_all = ["file", "keep"])]
pub(crate) struct Follow {
    /// Keep an archive at --out, until you press Ctrl-C. It gets a restore point every few seconds, and
    /// `import --until` restores any of them.
    #[arg(long, requires = "out")]
    pub(crate) follow: bool,
    /// With --follow, copy the whole state again at this interval, by default 1d. The tool also does so when
    /// the log since the last copy has outgrown it.
    #[arg(long, value_name = "TIME", value_parser = interval)]
    pub(crate) base_every: Option<Duration>,
    /// With --follow, keep restore points for at least this time, or `forever`. The archive remembers
    /// the value for later runs. A new archive begins with 7d.
    #[arg(long, value_name = "TIME", value_parser = keep_for)]
    pub(crate) keep_for: Option<KeepFor>,
    /// With --follow, the folder for temporary files, with room for four snapshots. The default is the
    /// archive's folder, or for S3, $TMPDIR or /var/tmp.
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch: Option<PathBuf>,
    /// With --follow, serve Prometheus metrics at this address, such as 127.0.0.1:9100, under /metrics.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) metrics: Option<SocketAddr>,
}

fn keep_for(text: &str) -> Result<KeepFor, String> {
    match text {
        "forever" => Ok(KeepFor::Ever),
        _ => interval(text).map(KeepFor::Time).map_err(|expected| format!("{expected}, or `forever`")),
    }
}

/// The options of `import` for an archive.
#[derive(Debug, clap::Args)]
pub(crate) struct FromArchive {
    /// Restore the archive's last point at or before this time, such as 2026-12-30T14:05:00Z. For a cluster
    /// with one Raft group, you can also give the log index of the last record to restore. The default is the
    /// newest point.
    #[arg(long, value_name = "TIME|INDEX", value_parser = super::until::parse)]
    pub(crate) until: Option<lovebird_backup::Until>,
    /// The folder for the download from an archive. By default, it lies on the same disk as --data.
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch: Option<PathBuf>,
}

/// The arguments of `backups`.
#[derive(Debug, clap::Args)]
pub(crate) struct Backups {
    /// The folder or the s3://BUCKET/PREFIX that you gave to `export --out`, or one backup in it.
    #[arg(value_name = "PLACE")]
    pub(crate) place: PathBuf,
    /// Read every byte, with the checks of an import. The command fails if anything cannot be restored.
    #[arg(long)]
    pub(crate) check: bool,
    /// Leave out the restore points of an archive before this time, such as 2026-12-30T14:05:00Z. Use it after a
    /// repair, so that --check fails only for new damage.
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) since: Option<SystemTime>,
    /// The folder for the downloads of --check. The default is $TMPDIR or /var/tmp.
    #[arg(long, value_name = "DIR", requires = "check")]
    pub(crate) scratch: Option<PathBuf>,
}

fn time(text: &str) -> Result<SystemTime, String> {
    match super::until::parse(text) {
        Ok(lovebird_backup::Until::Time(time)) => Ok(time),
        _ => Err("expected a time with its zone, such as 2026-12-30T14:05:00Z".to_owned()),
    }
}
