//! The gauges and the early warnings for the budgets of numbered keys and sessions, and the gauges of the other keys.

use std::time::Duration;

use super::Telemetry;
use super::metrics::{self, Labels};
use crate::session::KeyUsage;

/// A node warns from this share of a budget on.
const WARNING_BEGINS: f64 = 0.75;

/// The warning ends below this share. It is lower, so that a steady load does not repeat the warning.
const WARNING_ENDS: f64 = 0.7;

/// A warning ends this long after its last sample, for example because the group has left the node.
const WARNING_LASTS: Duration = Duration::from_secs(60);

/// One of the budgets.
struct Budget {
    label: &'static str,
    share: fn(&KeyUsage) -> f64,
    warning: Option<&'static str>,
}

const BUDGETS: [Budget; 2] = [
    Budget {
        label: "name_bytes",
        share: |usage| usage.name_bytes as f64 / usage.budgets.name_bytes as f64,
        warning: Some(
            "numbered idempotency keys have used most of their budget, and new names are refused when it is \
             full: raise it with `lovebird keys --max-name-mib`",
        ),
    },
    // Clients that have left fill this budget with replies that nobody needs. So it has no warning.
    Budget {
        label: "session_reply_bytes",
        share: |usage| usage.session_reply_bytes as f64 / usage.budgets.session_reply_bytes as f64,
        warning: None,
    },
];

/// Warns of the count of keys, which `is_limited` before version 9 of the library's rules.
pub(crate) fn warn_of_count(usage: &KeyUsage, is_limited: bool, telemetry: &Telemetry) {
    let share = if is_limited { usage.keys as f64 / usage.budgets.keys as f64 } else { 0.0 };
    let warning = "idempotency keys have used most of their budget, and new keys are refused when it is full: finish the upgrade, or raise \
                   it with `lovebird keys --max-keys`";
    warn(telemetry, "keys", share, warning);
}

fn warn(telemetry: &Telemetry, subject: &str, share: f64, warning: &str) {
    if share >= WARNING_BEGINS {
        telemetry.raise_alarm(subject, warning.to_owned(), WARNING_LASTS);
    } else if share >= WARNING_ENDS {
        telemetry.prolong_alarm(subject, WARNING_LASTS);
    } else {
        telemetry.end_alarm(subject);
    }
}

/// One sample of the groups of a name.
#[derive(Debug, Default)]
pub(crate) struct KeyGauges {
    keys: u64,
    /// For each budget, the share in the fullest group.
    shares: [f64; 2],
    /// The shortest window of a group whose keys leave early.
    window: Option<u32>,
    is_incomplete: bool,
}

impl KeyGauges {
    /// Adds a group, and raises or ends its warnings.
    pub(crate) fn add(&mut self, usage: &KeyUsage, window: Option<u32>, telemetry: &Telemetry) {
        self.window = self.window.into_iter().chain(window).min();
        self.keys += usage.keys;
        for (budget, highest) in BUDGETS.iter().zip(&mut self.shares) {
            let share = (budget.share)(usage);
            *highest = highest.max(share);
            if let Some(warning) = budget.warning {
                warn(telemetry, budget.label, share, warning);
            }
        }
    }

    /// Notes that a group was busy. The gauges then keep their values until the next sample.
    pub(crate) fn miss(&mut self) {
        self.is_incomplete = true;
    }

    pub(crate) fn publish(&self, labels: &Labels) {
        if self.is_incomplete {
            return;
        }
        labels.gauge(metrics::KEYS).set(self.keys as f64);
        labels.gauge(metrics::KEY_WINDOW_SECONDS).set(self.window.unwrap_or(0));
        for (budget, share) in BUDGETS.iter().zip(self.shares) {
            labels.and("budget", budget.label).gauge(metrics::KEY_BUDGET_USED_RATIO).set(share);
        }
    }
}
