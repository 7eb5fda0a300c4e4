//! An operator's calls that drain nodes before a stop. `lovebird drain` decides whether that is safe.

use super::{Operator, OperatorError};
use crate::ports::transport::refusal::Code;
use crate::ports::transport::{TransportError, calls};

impl Operator {
    /// Asks each given node whether it is drained or stopping.
    #[doc(hidden)]
    pub async fn drained(&self) -> Vec<(String, Result<bool, TransportError>)> {
        self.ask_all(|node| async move {
            match calls::is_drained(node, 0).await {
                Err(error) if is_unknown(&error) => Ok(false),
                answer => answer,
            }
        })
        .await
    }

    /// Asks each given node whether its disk has no room for commands.
    #[doc(hidden)]
    pub async fn lacking_room(&self) -> Vec<(String, Result<bool, TransportError>)> {
        self.ask_all(|node| async move {
            match calls::lacks_room(node, 0).await {
                Err(error) if is_unknown(&error) => Ok(false),
                answer => answer,
            }
        })
        .await
    }

    /// Drains all given nodes, or ends their drain. No leader hands over to a drained node. A restart ends the drain, too.
    #[doc(hidden)]
    pub async fn set_drained(&self, is_drained: bool) -> Result<(), OperatorError> {
        for (address, answer) in self.ask_all(|node| calls::set_drained(node, 0, is_drained)).await {
            match answer {
                Ok(()) => {}
                Err(error) if is_unknown(&error) && !is_drained => {}
                Err(error) if is_unknown(&error) => {
                    return Err(OperatorError::Refused(format!(
                        "the node at {address} runs a release before 0.3.0: use --check, and stop it with SIGTERM"
                    )));
                }
                Err(error @ TransportError::Denied(_)) => {
                    return Err(OperatorError::Refused(error.to_string()));
                }
                Err(error) => return Err(OperatorError::Unavailable(error.to_string())),
            }
        }
        Ok(())
    }

    /// Makes a drained node hand over all its leaderships, and waits until it has none. The handle must name only this node.
    #[doc(hidden)]
    pub async fn hand_over_all(&self) -> Result<(), OperatorError> {
        self.insist(|node| calls::hand_over_all(node, 0)).await
    }
}

/// Whether the node's release lacks the call.
fn is_unknown(error: &TransportError) -> bool {
    matches!(error, TransportError::Refused(refusal) if refusal.code == Code::UnknownCall)
}
