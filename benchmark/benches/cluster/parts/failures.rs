//! What a caller's panicking commands cost the other callers.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use lovebird::clients::Cause;
use lovebird::{Client, ProposeError};
use lovebird_benchmark::{Spread, Table, grouped};

use super::goals::at_least;
use crate::load::{ClosedLoop, Mix};
use crate::parts::Part;
use crate::scale::Scale;
use crate::service::{FAILING_KEY, Put, Values};
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::{Lovebird, Settings};

const CALLERS: usize = 64;

const STATE_MIB: usize = 10;

/// Beside the failing commands, the rate must be at least this ratio times the rate without them.
const GOAL: f64 = 0.5;

/// One cluster takes turns with and without failing commands.
pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let system = Lovebird::start(dir, Settings { ballast_mib: STATE_MIB, ..Settings::default() }).await?;
    let bad_caller = system.client().await?;
    let subject = RunningSystem::new(system, dir);
    let load =
        ClosedLoop { callers: CALLERS, mix: Mix::writes(100), warm_up: scale.slice, time: scale.slice * 5 };
    let mut serial = 0;
    let mut undisturbed = Vec::new();
    let mut disturbed = Vec::new();
    for _ in 0..scale.rounds {
        undisturbed.push(subject.closed(Clients::Shared, load).await?.rate);
        tokio::select! {
            measured = subject.closed(Clients::Shared, load) => disturbed.push(measured?.rate),
            Err(error) = fail_each_second(&bad_caller, &mut serial) => return Err(error),
        }
    }

    let mut table = Table::new(
        format!(
            "failing commands: {CALLERS} callers write to a state of {STATE_MIB} MiB, {} rounds",
            scale.rounds
        ),
        &["another caller sends", "writes/s", "min to max"],
    );
    let mut add_row = |name: &str, rates: &[f64]| {
        let Spread { median, min, max } = Spread::of(rates);
        table.row([name.to_owned(), grouped(median), format!("{} to {}", grouped(min), grouped(max))]);
        median
    };
    let alone = add_row("nothing", &undisturbed);
    let beside = add_row("a new panicking command each second", &disturbed);
    let goal =
        at_least("writes beside a panicking command each second", "the rate without it", GOAL, beside, alone);
    Ok(Part { tables: vec![table], goals: vec![goal] })
}

/// Sends each command on time, even if earlier ones have no answer yet.
async fn fail_each_second(client: &Client<Values>, serial: &mut u64) -> Outcome<Infallible> {
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    let mut unanswered = FuturesUnordered::new();
    loop {
        tokio::select! {
            _ = seconds.tick() => {
                *serial += 1;
                unanswered.push(client.propose(Put { key: FAILING_KEY, value: Bytes::from(serial.to_string()) }));
            }
            Some(outcome) = unanswered.next() => {
                if !matches!(outcome, Err(ProposeError::NotCommitted { cause: Cause::Skipped, .. })) {
                    return Err(format!("a panicking command was not skipped: {outcome:?}").into());
                }
            }
        }
    }
}
