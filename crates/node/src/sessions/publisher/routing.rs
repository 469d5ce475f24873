//! The way of a user's message to its queues: permissions, routes, `CC` and `BCC`.
//!
//! Cost: a route and the permissions along it are looked up once for each version of the table.

use super::routes::{Hop, Known, RouteCache, Sought};
use super::{Draft, Hops, Publisher, Tag, Target, copies};
use crate::access::audit::{self, Who};
use crate::access::permissions::{Access, Permissions};
use crate::node::directory::owners::{Address, Owners, lane_of};
use crate::sessions::replies;
use smallvec::SmallVec;
use tokio::time::Instant;
use warren_model::command::Place;
use warren_model::head::Flags;
use warren_model::{Level, NodeId, QueueId, Refusal};
use warren_protocol::{Properties, SYNTAX_ERROR, property_flags};
use warren_routing::Table;

/// The user who publishes. A publisher has the same one all its life, since the routes that it
/// remembers were found with that user's permissions.
pub(crate) struct Author<'a> {
    pub(crate) user: &'a str,
    pub(crate) vhost: &'a str,
    pub(crate) permissions: &'a Permissions,
    /// For the audit log.
    pub(crate) who: &'a dyn Fn() -> Who,
}

/// The part of a message's headers that affects its routing.
#[derive(Clone, Copy, Default)]
pub(super) struct ByHeaders<'a> {
    /// The keys of `CC` and `BCC`.
    pub(super) copies: &'a [u8],
    pub(super) flags: Flags,
}

impl Publisher {
    /// Routes a message and puts it into its batches. Returns how many outcomes will come if it has
    /// a tag: 0 if it has no route. The caller sees to it that the node may route.
    #[inline]
    pub(crate) fn publish(
        &mut self,
        author: &Author<'_>,
        draft: &Draft<'_>,
        tag: Option<Tag>,
    ) -> Result<u32, Refusal> {
        self.with_way(author, draft, |publisher, draft, hops, by_headers| {
            publisher.passing.intake.to_confirm += u64::from(tag.is_some());
            publisher.dispatch(author.vhost, draft, hops, by_headers, tag)
        })
    }

    /// Calls `then` with the message as its queues get it, those queues, and what its headers add.
    #[inline]
    pub(super) fn with_way<R>(
        &mut self,
        author: &Author<'_>,
        draft: &Draft<'_>,
        then: impl FnOnce(&mut Self, &Draft<'_>, &[Hop], ByHeaders<'_>) -> R,
    ) -> Result<R, Refusal> {
        let mut hops = Hops::new();
        if !property_flags(draft.properties).is_ok_and(|f| f.has_headers()) {
            self.way(author, draft, &[], &mut hops)?;
            return Ok(then(self, draft, &hops, ByHeaders::default()));
        }
        let properties = Properties::parse(draft.properties)
            .map_err(|_| Refusal::new(SYNTAX_ERROR, "malformed properties"))?;
        let copies = copies::of(properties.headers.unwrap_or_default())?;
        self.way(author, draft, &copies, &mut hops)?;
        let flags = self.flags(&hops, &properties)?;
        let keeps_bcc = flags.has(Flags::BLIND_COPIES);
        let rewritten = (!keeps_bcc)
            .then(|| properties.without_header("BCC"))
            .flatten();
        let properties = rewritten.as_deref().unwrap_or(draft.properties);
        Ok(then(
            self,
            &Draft {
                properties,
                ..*draft
            },
            &hops,
            ByHeaders {
                copies: &copies,
                flags,
            },
        ))
    }

    /// The flags of a message's record. Nodes of older releases would pass over them.
    fn flags(&self, hops: &[Hop], properties: &Properties<'_>) -> Result<Flags, Refusal> {
        let headers = properties.headers.unwrap_or_default();
        let flags = Flags::of_publish(headers, hops.iter().any(|hop| hop.is_delayed));
        let level = self.node.metadata().table().level();
        match (level >= Level::QUEUE_RULES, flags.delay_header()) {
            (true, _) => Ok(flags),
            (false, None) => Ok(Flags::default()),
            (false, Some(header)) => Err(Refusal::precondition_failed(format!(
                "the header '{header}' takes a newer release on all nodes"
            ))),
        }
    }

    /// Gives a message to its queues and reply addresses. Returns how many outcomes will come.
    #[inline]
    pub(super) fn dispatch(
        &mut self,
        vhost: &str,
        draft: &Draft<'_>,
        hops: &[Hop],
        ByHeaders { copies, flags }: ByHeaders<'_>,
        tag: Option<Tag>,
    ) -> u32 {
        let queues = if flags.has(Flags::EXCHANGE_DELAY) {
            self.enqueue_delayed(draft, flags, hops, tag)
        } else {
            self.enqueue(draft, flags, hops, tag)
        };
        // No queue has an address for its name.
        if queues > 0 && copies.is_empty() {
            return queues;
        }
        queues + self.reply(vhost, draft, copies, tag)
    }

    /// The header `x-delay` counts only for queues behind an exchange that delays.
    fn enqueue_delayed(
        &mut self,
        draft: &Draft<'_>,
        flags: Flags,
        hops: &[Hop],
        tag: Option<Tag>,
    ) -> u32 {
        let (later, now): (Hops, Hops) = hops.iter().copied().partition(|hop| hop.is_delayed);
        self.enqueue(draft, flags.without(Flags::EXCHANGE_DELAY), &now, tag)
            + self.enqueue(draft, flags, &later, tag)
    }

    fn reply(&mut self, vhost: &str, draft: &Draft<'_>, copies: &[u8], tag: Option<Tag>) -> u32 {
        let addresses = reply_addresses(draft, copies);
        for &(node, address) in &addresses {
            let blind = (!copies.is_empty()).then(|| {
                Properties::parse(draft.properties)
                    .ok()?
                    .without_header("BCC")
            });
            let head = replies::Head {
                vhost: vhost.to_owned(),
                address: address.to_owned(),
                properties: blind.flatten().unwrap_or_else(|| draft.properties.to_vec()),
            };
            let is_sent = replies::send(&self.node, node, head, draft.body);
            self.outcomes.extend(tag.map(|tag| (tag, is_sent)));
        }
        addresses.len() as u32
    }

    /// Tells the node what was published to exchanges since the last time.
    pub(crate) fn count_traffic(&mut self, at: Instant) {
        self.node
            .counters()
            .count_intake(std::mem::take(&mut self.passing.intake));
        if !self.passing.flush(at) {
            self.cache = RouteCache::default();
        }
    }

    /// The way of a message, if its author may use all of its keys: remembered, or found in the
    /// routing table. It is written in place, since moving what was just written stalls.
    #[inline]
    fn way(
        &mut self,
        author: &Author<'_>,
        draft: &Draft<'_>,
        copies: &[u8],
        hops: &mut Hops,
    ) -> Result<(), Refusal> {
        let sought = Sought {
            exchange: draft.exchange,
            key: draft.routing_key,
            copies,
        };
        let version = self.node.metadata().table().version();
        let Some(known) = self.cache.find(version, sought) else {
            *hops = self.find_route(author, draft, sought)?;
            return Ok(());
        };
        match known.hops {
            [only] => hops.push(*only),
            all => hops.extend_from_slice(all),
        }
        self.node.access.denials.count(known.denied);
        self.passing.count(known.number, known.hops.len());
        self.passing
            .intake
            .count(draft.body.len(), known.hops.len());
        Ok(())
    }

    fn find_route(
        &mut self,
        author: &Author<'_>,
        draft: &Draft<'_>,
        sought: Sought<'_>,
    ) -> Result<Hops, Refusal> {
        let keys: SmallVec<[&[u8]; 4]> = std::iter::once(sought.key)
            .chain(copies::keys(sought.copies))
            .collect();
        let (node, vhost) = (self.node.clone(), author.vhost);
        let table = node.metadata().table().read();
        let exchange = String::from_utf8_lossy(draft.exchange);
        let permissions = author.permissions;
        if let Err(refusal) =
            permissions.check_publish(&table, author.user, vhost, &exchange, &keys)
        {
            let who = (author.who)();
            audit::change_refused(&who, "exchange.publish", vhost, &exchange, &refusal.text);
            return Err(refusal);
        }
        let ask = warren_routing::Publish {
            vhost,
            exchange: draft.exchange,
            routing_keys: &keys,
            properties: draft.properties,
        };
        table
            .route(&ask, &mut self.route)
            .map_err(|e| e.refusal())?;
        let number = self
            .passing
            .number(&node.counters().traffic, vhost, draft.exchange);
        let owners = node.owners(&table);
        let mut hops = Hops::with_capacity(self.route.queues.len());
        let checks = node.settings().queue_write_checks;
        let mut denied = 0;
        for i in 0..self.route.queues.len() {
            let queue = self.route.queues[i];
            if checks && self.is_denied(author, &table, queue.id, &exchange) {
                denied += 1;
            } else {
                hops.push(Hop {
                    is_delayed: self.route.is_delayed(queue.id),
                    ..self.hop(&owners, queue.id, queue.place)
                });
            }
        }
        if self.route.cacheable {
            let known = Known {
                hops: &hops,
                denied,
                number,
            };
            self.cache.remember(table.index(), sought, known);
        }
        node.access.denials.count(denied);
        self.passing.count(number, hops.len());
        self.passing.intake.count(draft.body.len(), hops.len());
        Ok(hops)
    }

    pub(super) fn hop(&mut self, owners: &Owners, queue: QueueId, place: Place) -> Hop {
        let target = match place {
            Place::Shard(shard) => Some(Target::Shard(shard)),
            Place::Node(node, incarnation) => {
                let (owner, lane) = (owners.of_incarnation(node, incarnation), lane_of(queue));
                owner.map(|node| Target::Lane(Address { node, lane }))
            }
        };
        let outgoing = target.map(|target| self.outgoing(target) as u16);
        Hop {
            queue,
            outgoing,
            is_delayed: false,
        }
    }

    /// Whether the author may not write to a queue that a message was routed to.
    fn is_denied(
        &self,
        author: &Author<'_>,
        table: &Table,
        queue: QueueId,
        exchange: &str,
    ) -> bool {
        let Some(view) = table.queue_by_id(queue) else {
            return false;
        };
        let (user, vhost, name) = (author.user, author.vhost, view.name);
        let is_allowed = author
            .permissions
            .allow(table, user, vhost, Access::Write, name);
        if !is_allowed {
            self.node
                .access
                .denials
                .tell(author.who, vhost, exchange, name);
        }
        !is_allowed
    }
}

/// The reply addresses among a message's keys, each once. The default exchange alone leads there.
pub(super) fn reply_addresses<'a>(
    draft: &Draft<'a>,
    copies: &'a [u8],
) -> SmallVec<[(NodeId, &'a str); 1]> {
    let mut addresses = SmallVec::new();
    if draft.exchange.is_empty() {
        let keys = std::iter::once(draft.routing_key).chain(copies::keys(copies));
        addresses.extend(keys.filter_map(replies::parse));
        addresses.sort_unstable();
        addresses.dedup();
    }
    addresses
}
