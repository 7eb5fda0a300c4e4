//! Runs a failed command again on a copy of the state, for the debugger.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use bytes::BytesMut;

use super::Archive;
use super::replay::Replay;
use crate::format::reply::first_reply;
use crate::format::skip::{KeptRecord, RecordId};
use crate::service::context::Context;
use crate::service::panics::contain;

impl Archive {
    /// Runs `record` on the state before it, or on the nearest one that this archive has, and reports to `out`. A store is
    /// unpacked into the empty folder `scratch`. The inner error says how the command has failed.
    #[doc(hidden)]
    pub fn retry(
        &self,
        record: &KeptRecord,
        scratch: &Path,
        out: &mut dyn Write,
    ) -> io::Result<Result<(), String>> {
        let source = &*self.explorer.source;
        let RecordId { index, term, time } = record.id;
        let machine = contain(|| (source.make)().0).map_err(io::Error::other)?;
        let describer = machine.describer();
        writeln!(out, "record {index}: {}", (describer.command)(&record.command))?;

        let bases = source.past.bases();
        let base = bases.iter().rfind(|base| base.index < index).or(bases.first());
        let base = *base.ok_or_else(|| io::Error::other("these files have no state"))?;
        let nearest = index.saturating_sub(1).min(source.past.last_index()).max(base.index);
        if nearest + 1 != index {
            writeln!(
                out,
                "The state before it is not in these files, so it runs on the state at log index {nearest}."
            )?;
        }
        out.flush()?;

        let context = Context::new(record.origin, index, term, Duration::from_nanos(time))
            .with_version(record.versions.service)
            .with_library_version(record.versions.library);
        let mut reply = BytesMut::new();
        let (outcome, events) = context.describing_events(|context| {
            if let Some(store) = machine.store() {
                let file = base.last.map(|last| source.past.snapshot(last)).transpose()?;
                return store.try_on_image(file.as_deref(), scratch, context, &record.command, &mut reply);
            }
            let mut replay = Replay::begin(source, base).map_err(io::Error::other)?;
            while replay.index() < nearest {
                replay.step(source, |_| ()).map_err(io::Error::other)?;
            }
            let applied = contain(|| {
                replay.machine.apply(context, record.versions.library, &record.command, &mut reply)
            });
            Ok(applied.and_then(|decoded| decoded.map_err(|error| error.to_string())))
        });
        if let Some(reply) = first_reply(&reply) {
            writeln!(out, "reply: {}", reply.map_or_else(|text| format!("({text})"), describer.reply))?;
            events.iter().try_for_each(|event| writeln!(out, "event: {event}"))?;
        }
        outcome
    }
}
