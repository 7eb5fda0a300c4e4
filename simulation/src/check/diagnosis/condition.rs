//! The conditions on which a service must not depend, and the words that reports use for them.

/// The way in which a trial differs from the usual replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// No difference. The clocks stand still at the start of the run.
    Usual,
    /// The clocks are decades ahead, and jump before each record.
    Clock,
    /// The operating system gives other random numbers.
    Randomness,
    /// Hash tables have another order.
    HashOrder,
    /// Nothing is simulated. Only here, time passes within one call of `apply`.
    RealWorld,
    /// After each record, a new state machine continues from a snapshot.
    Restored,
}

impl Condition {
    /// The first of these conditions with an effect is the cause. A later one may include an earlier one: a restored hash table also has
    /// another order.
    pub(super) const ALL: [Condition; 6] =
        [Self::Usual, Self::Clock, Self::Randomness, Self::HashOrder, Self::RealWorld, Self::Restored];

    /// The first sentence of the report. `code` names the part of the service in which the effect shows.
    pub(crate) fn finding(self, code: &str) -> String {
        match self {
            Self::Usual => {
                format!("{code} depends on something outside the state, the command and the context.")
            }
            Self::Clock => format!("{code} depends on the system's clock, which differs between replicas."),
            Self::Randomness => {
                format!("{code} depends on the system's random numbers, which differ between replicas.")
            }
            Self::HashOrder => {
                format!("{code} depends on the order of a hash table, which differs between replicas.")
            }
            Self::RealWorld => {
                format!("{code} depends on how long it takes, or on the machine that runs it.")
            }
            Self::Restored => "`snapshot` or `restore` loses a part of the state.".to_owned(),
        }
    }

    /// Names the trial, after the words "a replay and".
    pub(crate) fn trial(self) -> &'static str {
        match self {
            Self::Usual => "a second one",
            Self::Clock => "one with another clock",
            Self::Randomness => "one with other random numbers",
            Self::HashOrder => "one with another order",
            Self::RealWorld => "one in real time",
            Self::Restored => "one that restores a snapshot after each record",
        }
    }

    pub(crate) fn remedy(self) -> &'static str {
        match self {
            Self::Usual => {
                "Look for a static variable, a file, or rand 0.8. Put such data into the command, or use `context.random()`."
            }
            Self::Clock => {
                "Use `context.time()` in place of `SystemTime::now()`, `Instant::now()` or `Utc::now()`."
            }
            Self::Randomness => {
                "Use `context.random()` in place of `rand`, `getrandom` or `Uuid::new_v4()`, or put the value into the command."
            }
            Self::HashOrder => {
                "Use a `BTreeMap` or a `BTreeSet`, also in replies and events, whose bytes the replicas compare. \
                 If only the order of a list within the snapshot differs, implement `Workload::digest`."
            }
            Self::RealWorld => {
                "Keep `Instant::elapsed()` out of the state, replies and events. Limit work by a count, not by time."
            }
            Self::Restored => "Put each field into the snapshot, and set each field in `restore`.",
        }
    }
}
