//! Writes with and without subscribers that never read. Each subscriber has its own connection to the leader.
//!
//! A node cannot tell such a subscriber from one that reads until the buffers between them are full. So the first slice after they
//! subscribe has a figure of its own.

use std::path::Path;
use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird::{Client, Subscription};
use lovebird_benchmark::Goal;
use lovebird_transport::GrpcTransport;
use serde_json::json;

use super::writer::VALUE_BYTES;
use super::{control, median};
use crate::load::{ClosedLoop, Mix, closed};
use crate::parts::Part;
use crate::parts::goals::at_least;
use crate::scale::Scale;
use crate::service::Values;
use crate::system::{Outcome, System, Target};
use crate::systems::{Lovebird, Settings};

const RATIO_MIN: f64 = 0.95;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let system = Lovebird::start(dir, Settings::default()).await?;
    let leader = control::until("a node leads", async || Ok(system.leader().await)).await?;
    let (clients, mut acknowledged) = ([system.connect(Target::Node(leader)).await?], Vec::new());
    let mut write = async |warm_up| {
        let (callers, mix) = (scale.peak_callers, Mix::writes(VALUE_BYTES));
        let load = ClosedLoop { callers, mix, warm_up, time: scale.slice };
        closed(&clients, &[], dir, load, &mut acknowledged).await.map(|measured| measured.rate)
    };
    write(scale.warm_up).await?;
    let first_term = term(&system).await?;
    let (mut alone, mut filling, mut full) = (Vec::new(), Vec::new(), Vec::new());
    // The goal is close to 1, so this row needs more rounds than the others.
    for _ in 2..3 * scale.rounds {
        alone.push(write(scale.warm_up).await?);
        let readers = try_join_all((0..scale.feeds.readers).map(|_| subscribe(&system, leader))).await?;
        let mut rates = vec![write(Duration::ZERO).await?];
        while rates.iter().sum::<f64>() * scale.slice.as_secs_f64() < scale.feeds.filling_writes {
            rates.push(write(Duration::ZERO).await?);
        }
        filling.push(rates);
        full.push(write(scale.warm_up).await?);
        // Freeing the buffers must not slow down the writes without readers.
        drop(readers);
        write(Duration::ZERO).await?;
    }
    let elections = term(&system).await?.saturating_sub(first_term);

    let beside = format!("beside {} readers that never read", scale.feeds.readers);
    let goal = |when: &str, rates: &[f64]| {
        at_least(
            &format!("writes {beside}, {when}"),
            "writes alone",
            RATIO_MIN,
            median(rates),
            median(&alone),
        )
    };
    let goals = vec![
        goal("while their buffers fill", &filling.iter().map(|rates| rates[0]).collect::<Vec<_>>()),
        goal("afterwards", &full),
        Goal {
            figure: format!("elections {beside}"),
            goal: "none".to_owned(),
            measured: elections.to_string(),
            met: elections == 0,
        },
    ];
    let figures = json!({ "alone": alone, "filling": filling, "full": full, "elections": elections });
    Ok(Part { name: "readers", tables: Vec::new(), goals, figures })
}

/// Subscribes at the end of the log. Reads one record, because a subscription opens its stream only then.
async fn subscribe(system: &Lovebird, leader: usize) -> Outcome<(Client<Values>, Subscription<Values>)> {
    let mut addresses = system.addresses().to_vec();
    addresses.rotate_left(leader);
    let client = Client::<Values>::over(&GrpcTransport::new(), addresses);
    let mut subscription = client.subscribe(client.query(0, lovebird::Read::Linearizable).await?.index);
    subscription.next().await?;
    Ok((client, subscription))
}

/// The highest term of all nodes.
async fn term(system: &Lovebird) -> Outcome<u64> {
    let operator = lovebird::operate(system.addresses());
    control::until("a node answers", async || {
        Ok(operator.statuses().await.into_iter().filter_map(|(_, status)| Some(status.ok()?.term)).max())
    })
    .await
}
