//! Finds the delivery limit of a link's source. AMQP 0-9-1 has no request for it, and AMQP 1.0 shows
//! only a queue's type and arguments. A remote policy is therefore known only from a local copy.

use super::Task;
use crate::client::{Connection, short, table};
use crate::definition::uri::Uri;
use crate::plan::LinkKind;
use crate::status::End;
use std::time::Duration;
use tokio::time::timeout;
use warren_model::link::is_of_migration;

const UNLIMITED: u32 = u32::MAX;
/// A broker or proxy without AMQP 1.0 may never answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A link's source queue.
pub(super) struct SourceQueue<'a> {
    pub(super) task: &'a Task,
    pub(super) uri: &'a Uri,
    pub(super) name: &'a str,
    /// The arguments with which the link would declare it.
    pub(super) arguments: &'a [u8],
}

impl SourceQueue<'_> {
    /// Returns the limit, as far as this cluster's definitions show it.
    pub(super) fn defined_limit(&self, source: &Connection) -> Option<u32> {
        let id = &self.task.id;
        if self.task.is_own_cluster(source) {
            self.local_limit(self.task.endpoint(self.uri).1, self.name)
        } else if self.is_migrated() {
            self.local_limit(&id.vhost, self.name)
        } else if id.kind == LinkKind::Queue {
            self.local_limit(&id.vhost, &id.name)
                .filter(|limit| *limit != UNLIMITED)
        } else {
            table(self.arguments)
                .get("x-delivery-limit")?
                .as_integer()?
                .try_into()
                .ok()
        }
    }

    /// Returns whether [`Self::defined_limit`] is only an assumption.
    pub(super) fn is_foreign(&self, source: &Connection) -> bool {
        !self.task.is_own_cluster(source) && !self.is_migrated()
    }

    /// Asks the broker of an AMQP 0-9-1 source for the limit, on a connection named `name`.
    pub(super) async fn request_limit(&self, name: &str) -> Option<u32> {
        let request = async {
            let uri = self.uri.to_amqp10();
            let mut connection = self.task.connect(End::Source, &uri, name).await.ok()?;
            let counts = connection.queue_counts(short(self.name)).await;
            let limit = counts.ok().and(connection.described_delivery_limit());
            connection.close().await;
            limit
        };
        timeout(REQUEST_TIMEOUT, request).await.ok()?
    }

    /// A migration has copied the queue with its arguments and policies.
    fn is_migrated(&self) -> bool {
        is_of_migration(&self.task.id.parameter().name)
    }

    fn local_limit(&self, vhost: &str, queue: &str) -> Option<u32> {
        let table = self.task.host.table();
        let settings = table.queue_settings(&table.queue(vhost, queue)?);
        Some(settings.delivery_limit.unwrap_or(UNLIMITED))
    }
}

/// Combines the limit that the broker has described with the defined one, which may stand for a policy.
pub(super) fn effective_limit(described: Option<u32>, defined: Option<u32>) -> Option<u32> {
    match described {
        Some(UNLIMITED) => described,
        Some(_) | None => described.into_iter().chain(defined).min(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definition_lowers_a_limit_but_gives_none_to_an_unlimited_queue() {
        assert_eq!(effective_limit(Some(5), Some(1)), Some(1));
        assert_eq!(effective_limit(None, Some(1)), Some(1));
        assert_eq!(effective_limit(Some(UNLIMITED), Some(1)), Some(UNLIMITED));
    }
}
