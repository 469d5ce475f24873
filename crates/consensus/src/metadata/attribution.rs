//! The metadata group's interface to the routing history: attributes proposals, and runs queries.
//!
//! Only attributed commands are recorded. Nodes therefore agree on the history although some of them
//! applied the older entries with a release that kept none.

use warren_model::Command;
use warren_model::change::{Attribution, Origin};
use warren_routing::changes::{ChangeError, ChangeReader};

use crate::metadata::{Metadata, MetadataCore};

impl Metadata {
    /// Runs `query` on this node's copy of the routing history, on the blocking pool.
    ///
    /// # Errors
    /// Fails if the query does, or if the state store has failed.
    pub async fn read_changes<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut ChangeReader<'_>) -> Result<T, ChangeError> + Send + 'static,
    ) -> Result<T, ChangeError> {
        self.core.machine.read_changes(query).await
    }
}

impl MetadataCore {
    /// Returns a function that adds `origin` and the present time to a command, if the history may
    /// record that command.
    pub(crate) fn attribute_to<'a>(
        &self,
        origin: &'a Origin,
    ) -> impl Fn(Command) -> Command + use<'a> {
        let time_ms = self.machine.hooks().now_ms();
        move |command| {
            if command.recorded_action().is_none() {
                return command;
            }
            command.attributed(Attribution {
                origin: origin.clone(),
                time_ms,
            })
        }
    }
}
