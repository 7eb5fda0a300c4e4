//! Turns a builder into a reshape.

use std::sync::Arc;

use lovebird_storage::RealDisk;
use lovebird_transport::{GrpcTransport, Security};

use super::NodeBuilder;
use super::settings::Settings;
use crate::reshape::Reshape;

impl<S> NodeBuilder<S> {
    /// Prepares a [reshape](crate::reshape), instead of starting a node. It moves the data of a running cluster into the
    /// shape of this builder's services and groups.
    ///
    /// Configure the builder as for the first node of the new cluster, with an empty [`NodeBuilder::data_dir`]. Without an
    /// id or an address, that node takes those of the old cluster's first member.
    pub fn reshape(self) -> Reshape {
        let Settings { config, mut program, groups, unfit, .. } = self.settings;
        let definitions = groups.definitions(config.rebalances).map_err(|error| error.to_string());
        let program = unfit.map_or(definitions, Err).map(|definitions| {
            program.groups = definitions;
            program
        });
        Reshape::new(
            config,
            program,
            Arc::new(RealDisk),
            Arc::new(GrpcTransport::with_security(Security::Plaintext)),
        )
    }
}
