//! Deletes the durable queue of a shovel from an exchange, once the shovel is gone or has another
//! source. Only the shovel's deletion discards messages: after an edit, the queue is unbound at once,
//! and kept if it has any. The shovel [forwards them](super::former_queues) if it may.
//!
//! Every node's supervisor does this, because a paused shovel has no task, and the node of a running
//! one may have failed. Cost: a few short connections from each node to each URI of the source.

use super::exchange_source::declare_if_missing;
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
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use warren_amqp091::{ACCESS_REFUSED, Method, QueueBind};
use warren_amqp091_client::CHANNEL;

/// Lets the shovel stop first. The delay doubles after each attempt, to 17 minutes in total.
/// A change of the shovel starts the attempts again.
const FIRST_DELAY: Duration = Duration::from_millis(500);
const ATTEMPTS: u32 = 11;
/// If the new definition has further hosts and is not started, the old queue stays bound for this
/// many attempts, or 7.5 s.
const ATTEMPTS_BEFORE_GAP: u32 = 4;
/// Limits the memory for sources that cannot be reached.
const DELETIONS_MAX: usize = 1024;

/// How long after the last attempt a corrected definition still starts new ones.
const CORRECTION_TIMEOUT: Duration = Duration::from_hours(24);

/// The queues of the current definitions, by name. A deletion looks up its queue's successor there.
type Queues = BTreeMap<String, ShovelQueue>;

pub(crate) struct QueueCleanup {
    queues: watch::Sender<Queues>,
    deletions: JoinSet<()>,
    former_queues: FormerQueues,
}

impl QueueCleanup {
    pub(crate) fn new(former_queues: FormerQueues) -> Self {
        Self {
            queues: watch::Sender::default(),
            deletions: JoinSet::new(),
            former_queues,
        }
    }

    /// Records the queues of a new plan, and starts to delete those that no shovel needs any more.
    pub(crate) fn update(&mut self, host: &Arc<dyn Host>, plan: &Plan) {
        self.former_queues
            .retain_shovels(|id| plan.links.contains_key(id));
        let sender = self.queues.clone();
        sender.send_modify(|queues| self.update_queues(host, plan, queues));
    }

    fn update_queues(&mut self, host: &Arc<dyn Host>, plan: &Plan, queues: &mut Queues) {
        if plan.links.is_empty() && queues.is_empty() {
            return;
        }
        let mut planned = BTreeSet::new();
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
        // A paused shovel may be corrected before its new definition has ever been started.
        for (name, queue) in queues.iter_mut() {
            if !planned.contains(name)
                && let Some(next) = queue.successor_in(plan).filter(|next| next.name == *name)
            {
                *queue = next;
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
                let is_edited = queue.definition().is_some();
                self.deletions
                    .spawn(queue.delete(is_edited, self.queues.subscribe()));
            } else {
                queue.warn("too many deletions are pending");
            }
        }
    }
}

/// The queue that replaces an edited shovel's queue at the same source.
enum Successor {
    None,
    /// Its definition names further hosts, and nobody has authorized them yet.
    Unstarted,
    Known(ShovelQueue),
}

/// Returns whether two URIs differ in their address, and in their virtual host.
fn differences(a: &Uri, b: &Uri) -> (bool, bool) {
    (a.address != b.address, a.vhost_or("/") != b.vhost_or("/"))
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
    fn definition(&self) -> Option<String> {
        let table = self.host.table();
        table.parameter(&self.id.parameter()).map(str::to_owned)
    }

    fn current_shovel(&self) -> Option<Shovel> {
        Shovel::parse(&serde_json::from_str(&self.definition()?).ok()?).ok()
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

    /// Makes attempts until the queue is gone, and starts them again whenever the shovel changes.
    async fn delete(self, is_edited: bool, mut queues: watch::Receiver<Queues>) {
        // The URIs may lead to independent brokers.
        let mut remaining: Vec<&Uri> = self.shovel.source_uris.iter().collect();
        // An edit has an additional attempt without a delay, which only unbinds.
        let first = u32::from(!is_edited);
        let (mut attempt, mut definition) = (first, self.definition());
        while !remaining.is_empty() && (attempt <= ATTEMPTS || is_edited && definition.is_some()) {
            let changed = queues.wait_for(|_| self.definition() != definition);
            let delay = match attempt {
                ..=ATTEMPTS => FIRST_DELAY * (2_u32.pow(attempt) / 2),
                _ => CORRECTION_TIMEOUT,
            };
            match timeout(delay, changed).await.map(|woken| woken.is_ok()) {
                Ok(true) => {
                    (attempt, definition) = (first, self.definition());
                    continue;
                }
                Ok(false) => return,
                Err(_) if attempt > ATTEMPTS => return,
                Err(_) => {}
            }
            for uri in std::mem::take(&mut remaining) {
                let successor = is_edited.then(|| self.successor(&queues));
                if let Err(failure) =
                    Box::pin(self.connect_and_delete(uri, successor.as_ref(), attempt)).await
                {
                    if attempt == ATTEMPTS {
                        self.warn(&failure.reason);
                    }
                    remaining.push(uri);
                }
            }
            attempt += 1;
        }
    }

    fn successor(&self, queues: &watch::Receiver<Queues>) -> Successor {
        match self
            .current_shovel()
            .and_then(|new| self.successor_name(&new))
        {
            Some(name) => {
                (queues.borrow().get(&name).cloned()).map_or(Successor::Unstarted, Successor::Known)
            }
            None => Successor::None,
        }
    }

    /// Without a `successor`, the shovel was deleted rather than edited.
    async fn connect_and_delete(
        &self,
        uri: &Uri,
        successor: Option<&Successor>,
        attempt: u32,
    ) -> Result<(), Failure> {
        if uri.address.is_none() && !self.host.table().vhost_exists(uri.vhost_or("/")) {
            return Ok(());
        }
        let (mut source, uri) = match (self.connect(uri).await, successor) {
            // The edit may be due to a changed password.
            (Err(failure), Some(Successor::Known(next))) => {
                let new = next.remote_uris_like(uri).next().ok_or(failure)?;
                (next.connect(new).await?, new)
            }
            (connected, _) => (connected?, uri),
        };
        let deleted = self.delete_at((&mut source, uri), successor, attempt).await;
        source.close().await;
        deleted
    }

    /// Returns the source's URIs that have the host and the virtual host of `uri`.
    fn remote_uris_like<'a>(&'a self, uri: &'a Uri) -> impl Iterator<Item = &'a Uri> {
        let own = self.shovel.source_uris.iter();
        own.filter(move |own| own.address.is_some() && differences(own, uri) == (false, false))
    }

    async fn connect(&self, uri: &Uri) -> Result<Connection, Failure> {
        let (target, name) = ((uri, uri.vhost_or("/")), format!("Shovel {}", self.id.name));
        Connection::open(&*self.host, &self.authority, End::Source, target, &name).await
    }

    async fn delete_at(
        &self,
        (source, uri): (&mut Connection, &Uri),
        successor: Option<&Successor>,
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
            Some(_) if let Some(next) = successor.filter(|_| self.definition().is_some()) => {
                // Until then, a message that matches both keys would reach neither queue.
                self.bind_successor((source, uri), next, attempt).await?;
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
    /// unable to connect. A definition that has no such right collects nothing. A mistyped password or
    /// exchange says nothing about the rights, so it is an error, and the old queue keeps collecting.
    async fn bind_successor(
        &self,
        (source, uri): (&mut Connection, &Uri),
        successor: &Successor,
        attempt: u32,
    ) -> Result<(), Failure> {
        let next = match successor {
            Successor::Known(next) => next,
            Successor::Unstarted if attempt < ATTEMPTS_BEFORE_GAP => {
                return Err(source.failure("the new definition has not been started"));
            }
            Successor::Unstarted | Successor::None => return Ok(()),
        };
        let lacks_right = |failure: &Failure| failure.reply_code == Some(ACCESS_REFUSED);
        // The login may be limited to one connection.
        let has_same_login = |new: &Uri| (&new.user, &new.password) == (&uri.user, &uri.password);
        if next.remote_uris_like(uri).any(has_same_login) {
            return match next.bind(source).await {
                Err(failure) if lacks_right(&failure) && source.is_open() => {
                    source.call(CHANNEL, Method::ChannelOpen).await.map(drop)
                }
                bound => bound,
            };
        }
        let mut uris = Vec::from_iter(next.shovel.source_uris.iter());
        uris.sort_by_key(|new| differences(new, uri));
        for new in uris {
            if let Ok(mut connection) = next.connect(new).await {
                let bound = next.bind(&mut connection).await;
                connection.close().await;
                return match bound {
                    Err(failure) if lacks_right(&failure) => Ok(()),
                    bound => bound,
                };
            }
        }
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
