//! Whether this node takes its cluster for a [trial](crate::format::fork). `node/trial.rs` spreads the end of a trial.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::metadata::NodeMetadata;
use crate::format::identity::ClusterId;

pub(crate) struct Trial {
    is_on: AtomicBool,
    metadata: Arc<NodeMetadata>,
}

impl Trial {
    pub(crate) async fn load(cluster: ClusterId, metadata: Arc<NodeMetadata>) -> Trial {
        let is_on = cluster.began_as_trial() && !metadata.is_declared_real().await;
        Trial { is_on: is_on.into(), metadata }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// The trial goes on until its end is durable.
    pub(crate) async fn end(&self) -> io::Result<()> {
        self.metadata.declare_real().await?;
        self.is_on.store(false, Ordering::Relaxed);
        Ok(())
    }
}
