//! Decides whether a replay of the log gives the replies and events of the last run, and what follows if it does not.
//!
//! | the replay gives | under the receipt's build, or an unknown one | under another build |
//! |---|---|---|
//! | the same bytes | nothing | nothing |
//! | the same bytes in another order, as with a `HashSet` | a warning | a warning |
//! | other bytes | a warning | the replica [parks](super::parking) |
//!
//! The same build cannot have changed a rule. It is not deterministic, or the last run had damaged memory, which the replay has mended.

use super::digests::Sums;
use crate::ports::medium::Receipt;

/// How far a replica has come with the receipt of its last run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReceiptCheck {
    /// There is no receipt, the replay has confirmed it, or a snapshot has replaced its records.
    #[default]
    Done,
    /// The replay has not passed the receipt yet. A difference will only cause a warning.
    Pending(Receipt),
    /// The same, for the receipt of another build. The replica serves nobody meanwhile.
    Binding(Receipt),
    Reordered(Receipt),
    Differs(Receipt),
    /// The replay contradicts a binding receipt.
    Contradicted(Receipt),
}

impl ReceiptCheck {
    /// The check after a replay whose records in the receipt's range have given `sums`. `None` says that they cannot be compared.
    pub(super) fn concluded(self, sums: Option<Sums>) -> Self {
        let Some(receipt) = self.awaited() else { return self };
        let Some(sums) = sums.filter(|sums| sums.exact != receipt.digest) else { return ReceiptCheck::Done };
        match self {
            _ if receipt.origin.is_some_and(|origin| origin.unordered_digest == sums.unordered) => {
                ReceiptCheck::Reordered(receipt)
            }
            ReceiptCheck::Binding(_) => ReceiptCheck::Contradicted(receipt),
            _ => ReceiptCheck::Differs(receipt),
        }
    }

    /// The receipt that the replay has yet to pass.
    pub(super) fn awaited(self) -> Option<Receipt> {
        match self {
            ReceiptCheck::Pending(receipt) | ReceiptCheck::Binding(receipt) => Some(receipt),
            _ => None,
        }
    }

    /// The receipt that must stay on the disk, because this run has not confirmed it.
    pub(super) fn unconfirmed(self) -> Option<Receipt> {
        match self {
            ReceiptCheck::Differs(receipt) | ReceiptCheck::Contradicted(receipt) => Some(receipt),
            _ => self.awaited(),
        }
    }
}
