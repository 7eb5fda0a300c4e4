//! Runs one source on the node that leads the first group.

mod table;

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use futures_util::future::join;
use lovebird_core::client::{Client, Committed};
use lovebird_core::error::{Cause, ProposeError};
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport;

use super::SourceFeed;
use super::reader::{BATCH_BYTES_MAX, Found, LARGE_BYTES, Output, Reader, bytes_of, without_spare_room};
use super::staging::{
    self, Advance, Batch, Change, Commands, Condition, Entry, Query, Refusal, SOURCES_NAME, Staging,
};
use super::target::Writer;
use crate::Mode;
use crate::delivery::isolation::Isolation;
use crate::delivery::on_one_node::{self, Work};
use crate::delivery::outlets::Failure;
use crate::delivery::place::Place;
use crate::delivery::runner::POLL_INTERVAL;

/// The time that a connector has for one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The least time from the beginning of a read without changes to the next read.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// The pause after a failure doubles from the first time to the second.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// A group that starts or elects is unavailable for a moment. That counts as a failure once the pause is this long.
const RETRY_UNREPORTED: Duration = Duration::from_secs(1);

/// The room in a staged batch for the group and the length of each command.
const FRAMING_BYTES_MAX: usize = 256 << 10;

const ERROR_BYTES_MAX: usize = 2000;

pub(crate) async fn supervise(source: SourceFeed, node: NodeAccess, place: Arc<Place>) {
    let isolation = Arc::new(Isolation::of_connector(CALL_TIMEOUT));
    let work: Work = Arc::new(move |_| Box::pin(run(source.clone(), place.clone(), isolation.clone())));
    on_one_node::supervise(node, work).await;
}

/// Starts a new worker after each failure and after each order.
async fn run(source: SourceFeed, place: Arc<Place>, isolation: Arc<Isolation>) {
    let mut pause = RETRY_MIN;
    loop {
        // The status says so if the group does not exist yet, or has no leader.
        let Ok(mut worker) = Worker::claim(&source, &place, &isolation).await else {
            runtime::sleep(POLL_INTERVAL).await;
            continue;
        };
        let last_order = worker.entry.last_order;
        tokio::select! {
            biased;
            () = next_order(&place, &source.name, last_order) => pause = RETRY_MIN,
            () = worker.work_and_wait(&mut pause) => {}
        }
    }
}

/// Returns when an operator has given another order than the one with this id. Until then, it wakes no group.
async fn next_order(place: &Place, source: &str, known: u64) {
    loop {
        runtime::sleep(POLL_INTERVAL).await;
        if has_order(place, source, known, transport::Read::Stale).await
            && has_order(place, source, known, transport::Read::Linearizable).await
        {
            return;
        }
    }
}

async fn has_order(place: &Place, source: &str, known: u64, read: transport::Read) -> bool {
    let entries = staging::ask(place, Query::Summaries, read).await;
    entries.is_ok_and(|entries| entries.get(source).is_none_or(|entry| entry.last_order != known))
}

struct Worker<'a> {
    source: &'a SourceFeed,
    place: &'a Place,
    isolation: &'a Isolation,
    staging: Client<Staging>,
    /// A copy of what is stored, except for its time.
    entry: Entry,
    has_worked: bool,
}

impl<'a> Worker<'a> {
    async fn claim(
        source: &'a SourceFeed,
        place: &'a Place,
        isolation: &'a Isolation,
    ) -> Result<Self, String> {
        let staging = staging::client(place).await?;
        let claim =
            Change::Claim { node: place.id().unwrap_or_default(), target: source.target.name.clone() };
        staging.propose((source.name.clone(), claim)).await.map_err(|error| error.to_string())?;
        let query = Query::Whole(source.name.clone());
        let mut entries = staging::ask(place, query, transport::Read::Linearizable).await?;
        let entry = entries.remove(&source.name).ok_or("the claim is missing")?;
        Ok(Worker { source, place, isolation, staging, entry, has_worked: false })
    }

    /// Returns when it is time for another attempt.
    async fn work_and_wait(&mut self, pause: &mut Duration) {
        let Err(failure) = self.work().await else { return pending().await };
        *pause = if self.has_worked { RETRY_MIN } else { RETRY_MAX.min(*pause * 2) };
        let may_pass = matches!(failure, Failure::Unreadable(_)) && *pause < RETRY_UNREPORTED;
        if !may_pass && self.report(failure).await.is_ok() && self.entry.condition == Condition::Lost {
            return pending().await;
        }
        runtime::sleep(*pause).await;
    }

    async fn report(&mut self, failure: Failure) -> Result<(), Failure> {
        let name = &self.source.name;
        let (condition, mut text) = match failure {
            Failure::Moved | Failure::Blocked => return Err(failure),
            Failure::Lost(cause) => {
                let remedy = format!("`lovebird feeds reset {name} --from first` reads everything again");
                (Condition::Lost, format!("the source is lost: {cause}. {remedy}"))
            }
            Failure::Refused(text) | Failure::Explained(_, text) | Failure::Unreadable(text) => {
                (Condition::Failing, text)
            }
        };
        text.truncate(text.floor_char_boundary(ERROR_BYTES_MAX));
        self.change(Change::Report { expected: self.entry.expected(), condition, error: Some(text) }).await
    }

    /// Succeeds only if nothing is left to do until the next order.
    async fn work(&mut self) -> Result<(), Failure> {
        if self.entry.mode == Mode::Removed {
            return self.remove().await;
        }
        let mut writer = match self.finish_staged().await {
            Ok(writer) => writer,
            // A reset is the way out of a batch that the target does not take.
            Err(_) if self.entry.must_reset => self.open_writer().await?,
            Err(failure) => return Err(failure),
        };
        if self.entry.mode == Mode::Paused {
            return Ok(());
        }
        if self.entry.must_reset {
            self.release().await?;
            self.stage(&writer, &Commands::new(), Advance::ToBeginning).await?;
        }
        self.check_stale_marks(&writer).await?;
        let reader = Reader::new(self.source.make_reader.clone(), self.isolation).await?;
        match self.follow(&reader, &mut writer).await {
            Err(Failure::Lost(cause)) if reader.asks_for_copy() => self.copy_again(&writer, cause).await,
            ended => ended,
        }
    }

    async fn follow(&mut self, reader: &Reader<'_>, writer: &mut Writer) -> Result<(), Failure> {
        let groups = writer.groups();
        let mut read_at = Instant::now();
        let mut read = reader.read(self.entry.position.clone(), groups).await?;
        loop {
            // The target hears of a reset only when the outside system can be read again.
            if self.entry.must_announce && (read.found != Found::NothingYet || read.is_after_copy) {
                self.announce_reset(reader, writer).await?;
            }
            let rests = read.found == Found::Nothing || read.batch.is_none();
            let mut commands = match read.batch {
                Some((output, advance)) => self.stage_output(reader, writer, output, advance).await?,
                None => Commands::new(),
            };
            if read.is_after_copy && !self.entry.stale_through.is_empty() {
                // The last rows of the copy count as stale until the table has them.
                writer.deliver(self.entry.batch.number, std::mem::take(&mut commands)).await?;
                self.delete_stale_rows(writer).await?;
            }
            if bytes_of(&commands) > LARGE_BYTES {
                // Otherwise the copies of this batch would add up with the memory of the next read.
                writer.deliver(self.entry.batch.number, std::mem::take(&mut commands)).await?;
            }
            if rests {
                self.note_no_changes(read.found == Found::Nothing).await?;
                runtime::sleep(Instant::now().until(read_at + IDLE_INTERVAL)).await;
            }
            read_at = Instant::now();
            let reading = reader.read(self.entry.position.clone(), groups);
            let (next, delivered) = join(reading, writer.deliver(self.entry.batch.number, commands)).await;
            delivered?;
            read = next?;
            self.has_worked |= read.found != Found::NothingYet;
        }
    }

    async fn announce_reset(&mut self, reader: &Reader<'_>, writer: &mut Writer) -> Result<(), Failure> {
        let commands = reader.announce_reset(writer.groups()).await?;
        if !self.mark_rows_stale(writer, &commands).await? {
            self.delete_all_rows(writer).await?;
            self.stage(writer, &commands, Advance::Announce).await?;
        }
        writer.deliver(self.entry.batch.number, commands).await
    }

    async fn note_no_changes(&mut self, is_idle: bool) -> Result<(), Failure> {
        let condition = match self.entry.condition {
            _ if is_idle => Condition::Idle,
            Condition::Idle => Condition::Reading,
            // A busy connector has not shown yet that its failure is over.
            other => other,
        };
        if condition != self.entry.condition {
            self.change(Change::Report { expected: self.entry.expected(), condition, error: None }).await?;
        }
        self.source.idle_reads.fetch_add(is_idle.into(), Ordering::Relaxed);
        Ok(())
    }

    async fn open_writer(&self) -> Result<Writer, Failure> {
        Writer::open(self.place, &self.source.name, &self.source.target).await
    }

    /// Delivers what an earlier worker has left.
    async fn finish_staged(&mut self) -> Result<Writer, Failure> {
        let mut writer = self.open_writer().await?;
        let mut commands = writer.resume(&self.entry.batch)?;
        if !commands.is_empty() && self.entry.batch.groups != writer.groups() {
            commands = writer.reroute(&self.entry.batch, commands)?;
            self.stage(&writer, &commands, Advance::Stay).await?;
        }
        writer.deliver(self.entry.batch.number, commands).await?;
        Ok(writer)
    }

    /// Returns the commands that are now staged.
    async fn stage_output(
        &mut self,
        reader: &Reader<'_>,
        writer: &mut Writer,
        output: Output,
        advance: Advance,
    ) -> Result<Commands, Failure> {
        if let Some(position) = output.before_clearing {
            // An incomplete update from before the truncate must not come again once its row is gone.
            self.stage(writer, &Commands::new(), advance.only_to(position)).await?;
        }
        if output.clears_table {
            self.delete_all_rows(writer).await?;
        }
        let commands = if output.edits.is_empty() {
            output.commands
        } else {
            self.complete(reader, writer, output.edits, &advance).await?
        };
        self.stage(writer, &commands, advance).await?;
        Ok(commands)
    }

    async fn stage(&mut self, writer: &Writer, commands: &Commands, advance: Advance) -> Result<(), Failure> {
        self.change(self.next_batch(writer, commands, advance)?).await
    }

    fn next_batch(&self, writer: &Writer, commands: &Commands, advance: Advance) -> Result<Change, Failure> {
        let encoded = Bincode::encode(commands).map_err(|error| Failure::Refused(error.0))?;
        if encoded.len() > BATCH_BYTES_MAX + FRAMING_BYTES_MAX {
            return Err(Failure::Refused(format!(
                "the commands of one batch may have {BATCH_BYTES_MAX} bytes, not {}: read or keep less",
                encoded.len()
            )));
        }
        let batch = Batch {
            // The target is ahead if an operator has recreated the group of the sources.
            number: self.entry.batch.number.max(writer.last_batch()) + 1,
            earlier: writer.total(),
            count: commands.len() as u64,
            groups: writer.groups(),
            commands: without_spare_room(encoded),
        };
        Ok(Change::Stage { expected: self.entry.expected(), batch, advance })
    }

    async fn remove(&mut self) -> Result<(), Failure> {
        if self.entry.position.is_none() {
            return Ok(());
        }
        // The outside system must be freed even if the target is gone. The batch stays for a later reset.
        drop(self.finish_staged().await);
        self.release().await?;
        let batch = self.entry.batch.clone();
        self.change(Change::Stage { expected: self.entry.expected(), batch, advance: Advance::ToBeginning })
            .await
    }

    async fn release(&self) -> Result<(), Failure> {
        let Some(position) = self.entry.position.clone() else { return Ok(()) };
        Reader::new(self.source.make_reader.clone(), self.isolation).await?.release(position).await
    }

    async fn change(&mut self, change: Change) -> Result<(), Failure> {
        let committed = self.staging.propose((self.source.name.clone(), change.clone())).await;
        self.note_outcome(change, committed)
    }

    /// Returns `false` if the change needs a version that is not in force, because of an older node or a version pin.
    async fn change_if_supported(&mut self, change: Change) -> Result<bool, Failure> {
        match self.staging.propose((self.source.name.clone(), change.clone())).await {
            Err(ProposeError::NotCommitted { cause: Cause::Refused, .. }) => Ok(false),
            committed => self.note_outcome(change, committed).map(|()| true),
        }
    }

    fn note_outcome(
        &mut self,
        change: Change,
        committed: Result<Committed<Result<(), Refusal>>, ProposeError>,
    ) -> Result<(), Failure> {
        let reply = committed.map_err(|error| Failure::Unreadable(format!("{SOURCES_NAME}: {error}")))?.reply;
        reply.and_then(|()| self.entry.change(change, SystemTime::UNIX_EPOCH)).map_err(|_| Failure::Moved)
    }
}
