//! Deletes the durable queue of a shovel from an exchange, once the shovel is gone or has another
//! source. Only the shovel's deletion discards messages: after an edit, the queue is unbound at once,
//! and kept if it has any. The shovel [forwards them](super::former_queues) if it may.
//!
//! Every node's supervisor does this, because a paused shovel has no task, and the node of a running
//! one may have failed. Cost: a few short connections from each node to each URI of the source.

use super::exchange_source::{declare_if_missing, is_refusal};
use super::former_queues::{FormerQueue, FormerQueues, Remains};
use super::upstream_queues::deletion;
use crate::authority::Authority;
use crate::client::{Connection, short};
use crate::definition::shovel::{Shovel, Source};
use crate::definition::uri::Uri;
use crate::host::Host;
use crate::plan::shovel_queue::{inherits_queue, queue_name, reaches_queue, shares_source_address};
use crate::plan::{Definition, LinkId, Plan};
use crate::status::{End, Failure};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;
use warren_client::CHANNEL;
use warren_protocol::{Method, QueueBind};

/// Lets the shovel stop first. The delay doubles after each attempt, to 17 minutes in total.
const FIRST_DELAY: Duration = Duration::from_millis(500);
const ATTEMPTS: u32 = 11;
/// If the new definition has further hosts and is not started, the old queue stays bound for this
/// many attempts, or 7.5 s.
const ATTEMPTS_BEFORE_GAP: u32 = 4;
/// Limits the memory for sources that cannot be reached.
const DELETIONS_MAX: usize = 1024;

/// The queues of the current definitions, by name. A deletion looks up its queue's successor there.
type Queues = Arc<Mutex<BTreeMap<String, ShovelQueue>>>;

pub(crate) struct QueueCleanup {
    queues: Queues,
    deletions: JoinSet<()>,
    former_queues: FormerQueues,
}

impl QueueCleanup {
    pub(crate) fn new(former_queues: FormerQueues) -> Self {
        Self {
            queues: Queues::default(),
            deletions: JoinSet::new(),
            former_queues,
        }
    }

    /// Records the queues of a new plan, and starts to delete those that no shovel needs any more.
    pub(crate) fn update(&mut self, host: &Arc<dyn Host>, plan: &Plan) {
        self.former_queues
            .retain_shovels(|id| plan.links.contains_key(id));
        let (mut queues, mut planned) = (self.queues.lock(), BTreeSet::new());
        if plan.links.is_empty() && queues.is_empty() {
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
                planned.insert(name.clone());
                let queue = ShovelQueue {
                    host: host.clone(),
                    name: name.clone(),
                    id: id.clone(),
                    shovel: shovel.clone(),
                    authority: link.authority.clone(),
                };
                if let Some(old) = queues.insert(name, queue)
                    && !shares_source_address(&old.shovel, shovel)
                {
                    old.warn(
                        "the source has another address; ignore this if it is the same broker",
                    );
                }
            }
        }
        while self.deletions.try_join_next().is_some() {}
        // An outdated plan lacks the successor, and the next plan follows.
        let is_obsolete =
            |name: &String, queue: &mut ShovelQueue| !planned.contains(name) && !queue.is_needed();
        for (_, queue) in Vec::from_iter(queues.extract_if(.., is_obsolete)) {
            if queue.is_inherited() {
                self.former_queues.add(&queue.id, queue.as_former());
            }
            // That queue is about to exist, even if its definition is never started.
            if let Some(next) = queue.successor_in(plan) {
                queues.entry(next.name.clone()).or_insert(next);
            }
            if self.deletions.len() < DELETIONS_MAX {
                let is_edited = queue.has_shovel();
                self.deletions
                    .spawn(queue.delete(is_edited, self.queues.clone()));
            } else {
                queue.warn("too many deletions are pending");
            }
        }
    }
}

#[derive(Clone)]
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

    /// Returns the name of the queue that replaces this one at the same source.
    fn successor_name(&self, new: &Shovel) -> Option<String> {
        queue_name(&self.host.announced_identity().1, &self.id, new)
            .filter(|_| reaches_queue(&self.shovel, new))
    }

    /// Returns that queue, with the rights of its own definition. It may not have been started, so it
    /// must name no new host.
    fn successor_in(&self, plan: &Plan) -> Option<Self> {
        let link = plan.links.get(&self.id)?;
        let Ok(Definition::Shovel(new)) = &link.definition else {
            return None;
        };
        let is_known = |uri: &Uri| {
            self.shovel
                .source_uris
                .iter()
                .any(|old| old.address == uri.address)
        };
        Some(Self {
            name: self
                .successor_name(new)
                .filter(|_| new.source_uris.iter().all(is_known))?,
            shovel: new.clone(),
            authority: link.authority.clone(),
            ..self.clone()
        })
    }

    fn is_inherited(&self) -> bool {
        self.current_shovel()
            .is_some_and(|new| inherits_queue(&self.shovel, &new))
    }

    fn as_former(&self) -> FormerQueue {
        FormerQueue {
            name: self.name.clone(),
            shovel: self.shovel.clone(),
        }
    }

    fn has_shovel(&self) -> bool {
        self.host.table().parameter(&self.id.parameter()).is_some()
    }

    /// Visits every URI, because they may lead to independent brokers.
    async fn delete(self, is_edited: bool, queues: Queues) {
        let mut remaining: Vec<&Uri> = self.shovel.source_uris.iter().collect();
        // An edit has an additional attempt without a delay, which only unbinds.
        for attempt in u32::from(!is_edited)..=ATTEMPTS {
            sleep(FIRST_DELAY * (2_u32.pow(attempt) / 2)).await;
            for uri in std::mem::take(&mut remaining) {
                match Box::pin(self.connect_and_delete(uri, is_edited.then_some(&queues), attempt))
                    .await
                {
                    Ok(()) => {}
                    Err(failure) if attempt == ATTEMPTS => self.warn(&failure.reason),
                    Err(_) => remaining.push(uri),
                }
            }
            if remaining.is_empty() {
                return;
            }
        }
    }

    /// After an edit, `successors` has the queue that replaces this one.
    async fn connect_and_delete(
        &self,
        uri: &Uri,
        successors: Option<&Queues>,
        attempt: u32,
    ) -> Result<(), Failure> {
        if uri.address.is_none() && !self.host.table().vhost_exists(uri.vhost_or("/")) {
            return Ok(());
        }
        let next = successors.and_then(|queues| self.successor(queues));
        let (mut source, uri) = match self.connect(uri).await {
            Ok(source) => (source, uri),
            // The edit may be due to a changed password.
            Err(failure) => {
                let uris = next.iter().flat_map(|next| next.shovel.source_uris.iter());
                let mut uris = uris.filter(|new| new.address.is_some());
                let new = uris.find(|new| {
                    new.address == uri.address && new.vhost_or("/") == uri.vhost_or("/")
                });
                let (next, new) = next.as_ref().zip(new).ok_or(failure)?;
                (next.connect(new).await?, new)
            }
        };
        let deleted = self
            .delete_at((&mut source, uri), successors, attempt)
            .await;
        source.close().await;
        deleted
    }

    fn successor(&self, queues: &Queues) -> Option<Self> {
        let name = self.successor_name(&self.current_shovel()?)?;
        queues.lock().get(&name).cloned()
    }

    async fn connect(&self, uri: &Uri) -> Result<Connection, Failure> {
        let (target, name) = ((uri, uri.vhost_or("/")), format!("Shovel {}", self.id.name));
        Connection::open(&*self.host, &self.authority, End::Source, target, &name).await
    }

    async fn delete_at(
        &self,
        (source, uri): (&mut Connection, &Uri),
        successors: Option<&Queues>,
        attempt: u32,
    ) -> Result<(), Failure> {
        let counts = source.queue_counts(short(&self.name)).await?;
        // The shovel may have been set again, which only a node with a lease is sure to know.
        if !self.host.has_lease() {
            return Err(source.failure("this node has no lease"));
        }
        match counts.filter(|_| source.manages_queues() && !self.is_needed()) {
            None => Ok(()),
            Some(_) if !source.describes_queues() => {
                Err(source.failure("the broker accepts no requests"))
            }
            Some(_) if let Some(queues) = successors.filter(|_| self.has_shovel()) => {
                // Until then, a message that matches both keys would reach neither queue.
                self.bind_successor((source, uri), queues, attempt).await?;
                self.retire(source, attempt).await
            }
            Some(counts) if counts.consumers > 0 => Err(source.failure("the queue has a consumer")),
            Some(_) => source
                .call(CHANNEL, deletion(short(&self.name)))
                .await
                .map(drop),
        }
    }

    async fn retire(&self, source: &mut Connection, attempt: u32) -> Result<(), Failure> {
        // Another edit may have returned to this source meanwhile.
        if self.is_needed() {
            return Ok(());
        }
        let former = self.as_former();
        former.unbind(source).await?;
        let counts = source.queue_counts(short(&self.name)).await?;
        if attempt == 0 || counts.is_some_and(|counts| counts.consumers > 0) {
            return Err(source.failure("the queue has a consumer"));
        }
        if former.retire(source).await? != Remains::Nothing && !self.is_inherited() {
            tracing::warn!(
                vhost = self.id.vhost,
                name = self.id.name,
                queue = self.name,
                "a shovel has left messages in the queue of its former source; move them, then delete the queue"
            );
        }
        Ok(())
    }

    /// Binds the new queue with the rights of its own definition, because its shovel may be paused or
    /// unable to connect. A definition that has no such right collects nothing.
    async fn bind_successor(
        &self,
        (source, uri): (&mut Connection, &Uri),
        queues: &Queues,
        attempt: u32,
    ) -> Result<(), Failure> {
        let Some(name) = self
            .current_shovel()
            .and_then(|new| self.successor_name(&new))
        else {
            return Ok(());
        };
        let Some(next) = queues.lock().get(&name).cloned() else {
            return match attempt < ATTEMPTS_BEFORE_GAP {
                true => Err(source.failure("the new definition has not been started")),
                false => Ok(()),
            };
        };
        // The login may be limited to one connection.
        let has_same_login = |new: &Uri| {
            (&new.address, &new.vhost, &new.user, &new.password)
                == (&uri.address, &uri.vhost, &uri.user, &uri.password)
        };
        if uri.address.is_some() && next.shovel.source_uris.iter().any(has_same_login) {
            return match next.bind(source).await {
                Err(failure) if is_refusal(&failure) && source.is_open() => {
                    source.call(CHANNEL, Method::ChannelOpen).await.map(drop)
                }
                bound => bound,
            };
        }
        let mut uris = Vec::from_iter(next.shovel.source_uris.iter());
        uris.sort_by_key(|new| {
            (
                new.address != uri.address,
                new.vhost_or("/") != uri.vhost_or("/"),
            )
        });
        for new in uris {
            if let Ok(mut connection) = next.connect(new).await {
                let bound = next.bind(&mut connection).await;
                connection.close().await;
                return bound.or_else(|failure| {
                    if is_refusal(&failure) {
                        Ok(())
                    } else {
                        Err(failure)
                    }
                });
            }
        }
        // A mistyped password says nothing about the rights, so the old queue keeps collecting.
        match uri.address {
            Some(_) => Err(source.failure("the new definition cannot log in")),
            None => Ok(()),
        }
    }

    async fn bind(&self, source: &mut Connection) -> Result<(), Failure> {
        let Source::Exchange { name, key } = &self.shovel.source else {
            return Ok(());
        };
        let binding = QueueBind {
            queue: short(&self.name),
            exchange: short(name),
            routing_key: short(key),
            ..QueueBind::default()
        };
        declare_if_missing(source, &self.name).await?;
        source.call(CHANNEL, binding).await.map(drop)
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
