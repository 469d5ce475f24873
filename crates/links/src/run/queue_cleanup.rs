//! Deletes the durable queue of a shovel from an exchange, once the shovel is gone or has another
//! source. Only the shovel's deletion discards messages: after an edit, a queue that has any is
//! unbound and kept, and the shovel [forwards them](super::former_queues) if it can.
//!
//! Every node's supervisor does this, because a paused shovel has no task, and the node of a running
//! one may have failed. Cost: one short connection from each node to each URI of the source.

use super::former_queues::{FormerQueue, FormerQueues};
use super::upstream_queues::deletion;
use crate::authority::Authority;
use crate::client::{Connection, short};
use crate::definition::shovel::{Shovel, Source};
use crate::definition::uri::Uri;
use crate::host::Host;
use crate::plan::shovel_queue::{inherits_queue, queue_name, shares_source_address};
use crate::plan::{Definition, LinkId, Plan};
use crate::status::{End, Failure};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;
use warren_client::CHANNEL;

/// Lets the shovel stop first. The delay doubles after each attempt, to 17 minutes in total.
const FIRST_DELAY: Duration = Duration::from_millis(500);
const ATTEMPTS: u32 = 11;
/// Limits the memory for sources that cannot be reached.
const DELETIONS_MAX: usize = 1024;

pub(crate) struct QueueCleanup {
    queues: BTreeMap<String, ShovelQueue>,
    deletions: JoinSet<()>,
    former_queues: FormerQueues,
}

impl QueueCleanup {
    pub(crate) fn new(former_queues: FormerQueues) -> Self {
        Self {
            queues: BTreeMap::new(),
            deletions: JoinSet::new(),
            former_queues,
        }
    }

    /// Records the queues of a new plan, and starts to delete those that no shovel needs any more.
    pub(crate) fn update(&mut self, host: &Arc<dyn Host>, plan: &Plan) {
        self.former_queues
            .retain_shovels(|id| plan.links.contains_key(id));
        if plan.links.is_empty() && self.queues.is_empty() {
            return;
        }
        let (_, cluster_id) = host.announced_identity();
        // Nobody has authorized the connections of a definition that was never started.
        for (id, link) in plan.links.iter().filter(|(_, link)| link.revision > 0) {
            if let Ok(Definition::Shovel(shovel)) = &link.definition
                && let Some(name) = queue_name(&cluster_id, id, shovel)
            {
                // An edit may have returned to an earlier source.
                self.former_queues.forget(id, &name);
                let queue = ShovelQueue {
                    host: host.clone(),
                    name: name.clone(),
                    id: id.clone(),
                    shovel: shovel.clone(),
                    authority: link.authority.clone(),
                };
                if let Some(old) = self.queues.insert(name, queue)
                    && !shares_source_address(&old.shovel, shovel)
                {
                    old.warn(
                        "the source has another address; ignore this if it is the same broker",
                    );
                }
            }
        }
        while self.deletions.try_join_next().is_some() {}
        for (_, queue) in self.queues.extract_if(.., |_, queue| !queue.is_needed()) {
            if let Some(former) = queue.as_former().filter(|_| queue.successor().is_some()) {
                self.former_queues.add(&queue.id, former);
            }
            if self.deletions.len() < DELETIONS_MAX {
                let is_edited = queue.has_shovel();
                self.deletions.spawn(queue.delete(is_edited));
            } else {
                queue.warn("too many deletions are pending");
            }
        }
    }
}

struct ShovelQueue {
    host: Arc<dyn Host>,
    name: String,
    id: LinkId,
    shovel: Arc<Shovel>,
    authority: Arc<Authority>,
}

impl ShovelQueue {
    /// Reads the table, because a plan can be outdated, and leaves out the links beyond a limit.
    fn current_shovel(&self) -> Option<Shovel> {
        let text = self
            .host
            .table()
            .parameter(&self.id.parameter())
            .map(str::to_owned)?;
        Shovel::parse(&serde_json::from_str(&text).ok()?).ok()
    }

    fn is_needed(&self) -> bool {
        let (_, cluster_id) = self.host.announced_identity();
        self.current_shovel()
            .and_then(|shovel| queue_name(&cluster_id, &self.id, &shovel))
            .is_some_and(|name| name == self.name)
    }

    /// Returns the new queue of a shovel that forwards the messages of this one.
    fn successor(&self) -> Option<String> {
        let new = self
            .current_shovel()
            .filter(|new| inherits_queue(&self.shovel, new))?;
        queue_name(&self.host.announced_identity().1, &self.id, &new)
    }

    fn as_former(&self) -> Option<FormerQueue> {
        let Source::Exchange { name, key } = &self.shovel.source else {
            return None;
        };
        Some(FormerQueue {
            name: self.name.clone(),
            exchange: name.clone(),
            key: key.clone(),
        })
    }

    fn has_shovel(&self) -> bool {
        self.host.table().parameter(&self.id.parameter()).is_some()
    }

    /// Visits every URI, because they may lead to independent brokers.
    async fn delete(self, is_edited: bool) {
        let mut remaining: Vec<&Uri> = self.shovel.source_uris.iter().collect();
        for attempt in 0..ATTEMPTS {
            sleep(FIRST_DELAY * 2_u32.pow(attempt)).await;
            for uri in std::mem::take(&mut remaining) {
                match Box::pin(self.connect_and_delete(uri, is_edited)).await {
                    Ok(()) => {}
                    Err(failure) if attempt + 1 == ATTEMPTS => self.warn(&failure.reason),
                    Err(_) => remaining.push(uri),
                }
            }
            if remaining.is_empty() {
                return;
            }
        }
    }

    async fn connect_and_delete(&self, uri: &Uri, is_edited: bool) -> Result<(), Failure> {
        let host = &*self.host;
        let (vhost, name) = (uri.vhost_or("/"), format!("Shovel {}", self.id.name));
        if uri.address.is_none() && !host.table().vhost_exists(vhost) {
            return Ok(());
        }
        let mut source =
            Connection::open(host, &self.authority, End::Source, (uri, vhost), &name).await?;
        let deleted = self.delete_at(&mut source, is_edited).await;
        source.close().await;
        deleted
    }

    async fn delete_at(&self, source: &mut Connection, is_edited: bool) -> Result<(), Failure> {
        let counts = source.queue_counts(short(&self.name)).await?;
        // The shovel may have been set again, which only a node with a lease is sure to know.
        if !self.host.has_lease() {
            return Err(source.failure("this node has no lease"));
        }
        match counts.filter(|_| source.manages_queues() && !self.is_needed()) {
            None => Ok(()),
            Some(counts) if counts.consumers > 0 => Err(source.failure("the queue has a consumer")),
            Some(_) if !source.describes_queues() => {
                Err(source.failure("the broker accepts no requests"))
            }
            Some(_) if is_edited && self.has_shovel() => self.delete_if_empty(source).await,
            Some(_) => source
                .call(CHANNEL, deletion(short(&self.name)))
                .await
                .map(drop),
        }
    }

    async fn delete_if_empty(&self, source: &mut Connection) -> Result<(), Failure> {
        let successor = self.successor();
        // Until then, a message that matches both keys would reach neither queue.
        if let Some(queue) = &successor
            && source.queue_counts(short(queue)).await?.is_none()
        {
            return Err(source.failure("the shovel has not declared its new queue"));
        }
        if let Some(former) = self.as_former()
            && former.retire(source).await?
            && successor.is_none()
        {
            tracing::warn!(
                vhost = self.id.vhost,
                name = self.id.name,
                queue = self.name,
                "a shovel has left messages in the queue of its former source; move them, then delete the queue"
            );
        }
        Ok(())
    }

    fn warn(&self, reason: &str) {
        tracing::warn!(
            vhost = self.id.vhost,
            name = self.id.name,
            queue = self.name,
            reason,
            "a shovel may have left its queue at its former source; delete it there, or it keeps collecting messages"
        );
    }
}
