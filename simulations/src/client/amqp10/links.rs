//! Maps the simulated client's operations to AMQP 1.0 links, without I/O.
//!
//! | Operation | Frames |
//! |---|---|
//! | Publish | An unsettled transfer, on a link for its address or on the anonymous link |
//! | Consume | A receiver whose credit follows the prefetch count, with random drains and pauses |
//! | Get | A drain with a credit of one |
//! | Cancel | A drain, or no credit and an echo |
//! | Ack, requeue, reject | `accepted`; `released` or `modified`; `rejected` or `modified` |
//! | Declare, bind, unbind, delete, count | A request on the management link |
//!
//! A delivery's tag is its id plus one.

use super::management::{ManagementLink, Request, Response};
use super::message;
use super::receiver::{Demand, Receiver};
use crate::client::Event;
use crate::invariants::{BareMessages, Breach};
use crate::message::MessageId;
use crate::options::pick;
use crate::oracle::Oracle;
use crate::workloads::traffic::{self, MEMORY_QUEUE};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;
use warren_amqp10::{DeliveryState, Modified, OwnedMap, Role, Value};
use warren_amqp10_client::{
    Client, Delivery, Error, Event as LinkEvent, LinkId, Options, SettleMode, Violation,
};
use warren_amqp091::Properties;

/// Pairs of a frame size and a session window. None delays a backlog by more than a few round trips.
const LIMITS: [(u32, u32); 4] = [(512, 1_000), (4_096, 64), (65_536, 16), (131_072, 100_000)];
/// In steady state, a node with an unanswered drain or echo must not be silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const DYNAMIC_PREFIX: &str = "/queues/amq.dyn-";
const TOPIC_PREFIX: &str = "/topic/";

/// The links of one connection.
pub(crate) struct Links {
    client: Client,
    oracle: Oracle,
    host: String,
    rng: StdRng,
    is_anonymous: bool,
    settle_mode: SettleMode,
    /// The filter set of new receivers.
    pub(super) filter: OwnedMap,
    senders: BTreeMap<Option<String>, LinkId>,
    receivers: BTreeMap<LinkId, Receiver>,
    /// The first request attaches this link.
    management: Option<ManagementLink>,
    /// A message that waits for credit.
    unsent: Option<(LinkId, MessageId, Vec<u8>)>,
    /// The messages without an outcome, by delivery id.
    unconfirmed: BTreeMap<u32, MessageId>,
    /// The time of the latest input or flow.
    active_at: Duration,
}

impl Links {
    pub(super) fn new(oracle: &Oracle, host: &str, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let (max_frame_size, incoming_window) = *pick(&mut rng, &LIMITS);
        let options = Options {
            max_frame_size,
            incoming_window,
            ..Options::guest(host)
        };
        oracle.trace(host, format_args!("switches to AMQP 1.0 with {options:?}"));
        Self {
            client: Client::new(&options),
            oracle: oracle.clone(),
            host: host.to_owned(),
            is_anonymous: rng.random(),
            settle_mode: *pick(&mut rng, &[SettleMode::First, SettleMode::Second]),
            rng,
            filter: OwnedMap::default(),
            senders: BTreeMap::new(),
            receivers: BTreeMap::new(),
            management: None,
            unsent: None,
            unconfirmed: BTreeMap::new(),
            active_at: oracle.now(),
        }
    }

    pub(crate) fn publish(
        &mut self,
        id: MessageId,
        exchange: &str,
        key: &str,
        properties: &Properties<'_>,
    ) {
        let address = message::address(exchange, key);
        let older = message::older_address(exchange, key).filter(|_| self.rng.random());
        let to = older.as_ref().unwrap_or(&address);
        let payload = message::encode(id, to, properties, &mut self.rng);
        let mut state = self.oracle.state();
        state.bare_messages.sent(id, &payload);
        if !traffic::is_drained(exchange, key) {
            state.kept_bytes += (payload.len() - id.body().len()) as u64;
        }
        let has_own_link = !self.is_anonymous || address.starts_with(DYNAMIC_PREFIX);
        let sender = self.senders.entry(has_own_link.then_some(address));
        let link =
            sender.or_insert_with_key(|address| self.client.attach_sender(address.as_deref()));
        state.messages.sent_on(id, *link);
        self.unsent = Some((*link, id, payload));
    }

    pub(crate) fn unconfirmed(&self) -> usize {
        self.unconfirmed.len()
    }

    pub(crate) fn consume(&mut self, queue: &str, prefetch_count: u16, no_ack: bool) {
        self.receive(queue, no_ack, Demand::Prefetch(prefetch_count));
    }

    pub(crate) fn consume_with_credit(&mut self, queue: &str, credit: u16) {
        self.receive(queue, false, Demand::Total(credit));
    }

    pub(crate) fn get(&mut self, queue: &str, no_ack: bool) {
        self.receive(queue, no_ack, Demand::One);
    }

    /// Stops the receivers. They stay attached, because a detach would return their deliveries.
    pub(crate) fn cancel(&mut self) {
        self.receivers
            .values_mut()
            .for_each(|receiver| receiver.demand = Demand::Stop);
    }

    pub(crate) fn ack(&mut self, tag: u64, multiple: bool) {
        // The tag 0 stands for all deliveries.
        let last = (tag as u32).wrapping_sub(1);
        let first = if multiple { 0 } else { last };
        self.settle(first..=last, DeliveryState::Accepted);
    }

    pub(crate) fn reject(&mut self, tag: u64, requeue: bool) {
        let annotations = OwnedMap::new(|map| {
            if self.rng.random() {
                map.symbol("x-opt-tag").value(Value::Ulong(tag));
            }
            if self.rng.random_bool(0.05) {
                map.symbol("x-opt-trace").string(&"at line\n".repeat(600));
                map.symbol("invalid-key").value(Value::Null);
            }
        });
        let outcome = match (self.rng.random(), requeue) {
            (false, true) => DeliveryState::Released,
            (false, false) => DeliveryState::Rejected(None),
            (true, _) => DeliveryState::Modified(Modified {
                delivery_failed: self.rng.random(),
                undeliverable_here: !requeue,
                message_annotations: annotations.elements(),
            }),
        };
        let id = tag as u32 - 1;
        self.settle(id..=id, outcome);
    }

    pub(super) fn request(&mut self, request: &Request) {
        let attach = || ManagementLink::attach(&mut self.client);
        self.management.get_or_insert_with(attach).start(request);
    }

    pub(super) fn take_response(&mut self) -> Option<Response> {
        self.management.as_mut()?.response.take()
    }

    pub(super) fn attach_dynamic(&mut self, role: Role) -> LinkId {
        self.client.attach_dynamic(role, self.settle_mode)
    }

    pub(super) fn subscribe(&mut self, key: &str) {
        let address = format!("{TOPIC_PREFIX}{key}");
        let link = self.client.attach_receiver(&address, self.settle_mode);
        self.add_receiver(link, &address, self.settle_mode, Demand::Idle);
    }

    /// Makes later publishes or gets use an attached dynamic link, and returns the name of its queue.
    pub(super) fn adopt_dynamic(&mut self, link: LinkId, role: Role) -> Option<String> {
        let address = self
            .client
            .address(link)
            .filter(|address| address.starts_with(DYNAMIC_PREFIX))?;
        let queue = address.strip_prefix("/queues/")?.to_owned();
        match role {
            Role::Sender => _ = self.senders.insert(Some(address.to_owned()), link),
            Role::Receiver => self.add_receiver(link, &queue, self.settle_mode, Demand::Idle),
        }
        Some(queue)
    }

    /// Starts to detach all links except the management link, regardless of their credit.
    pub(super) fn detach(&mut self) {
        self.receivers
            .values_mut()
            .for_each(|receiver| receiver.demand = Demand::Idle);
        for link in self.receivers.keys().chain(self.senders.values()) {
            self.oracle
                .trace(&self.host, format_args!("detaches {link:?}"));
            self.client.detach(*link, self.rng.random());
        }
    }

    /// Removes the links whose detach the node has answered. A later outcome is then a violation.
    pub(super) fn remove_detached(&mut self) {
        self.receivers.clear();
        self.senders.clear();
        self.unconfirmed.clear();
    }

    pub(crate) fn close(&mut self) {
        self.receivers.clear();
        self.client.close();
    }

    /// Returns whether the latest operation is incomplete.
    pub(super) fn is_waiting(&self) -> bool {
        let is_stopping = |(link, receiver): (&LinkId, &Receiver)| {
            !matches!(receiver.demand, Demand::Prefetch(_)) && self.client.awaits_flow(*link)
        };
        self.client.is_waiting()
            || self.unsent.is_some()
            || self.receivers.iter().any(is_stopping)
            || self.management.as_ref().is_some_and(|link| link.is_waiting)
    }

    /// Returns whether a drain or an echo is unanswered.
    pub(super) fn awaits_flow(&self) -> bool {
        self.receivers
            .keys()
            .any(|link| self.client.awaits_flow(*link))
    }

    /// Checks that no answer is overdue. The caller has just found the socket empty.
    pub(super) fn check_silence(&mut self) {
        let now = self.oracle.now();
        if self.awaits_flow() && now > self.active_at + SILENCE_MAX {
            self.oracle.report_breach(Breach {
                description: format!("{} got no answer to a drain or an echo", self.host),
                steady_from: Some(std::mem::replace(&mut self.active_at, now)),
            });
        }
    }

    /// Returns whether the node of a link survives every fault so far.
    pub(super) fn must_continue(&self, link: LinkId) -> bool {
        let address = self.client.address(link).unwrap_or_default();
        let is_in_memory = address == message::address("", MEMORY_QUEUE)
            || address.starts_with(TOPIC_PREFIX)
            || address.starts_with(DYNAMIC_PREFIX);
        !is_in_memory && !self.oracle.state().messages.has_losses()
    }

    /// Returns the frames to send, including a waiting message and renewed credit.
    pub(super) fn take_output(&mut self) -> Vec<u8> {
        if let Some((link, id, payload)) = &self.unsent
            && let Some(delivery_id) = self.client.try_send(*link, payload)
        {
            self.unconfirmed.insert(delivery_id, *id);
            self.unsent = None;
        }
        if let Some(management) = &mut self.management {
            management.flush(&mut self.client);
        }
        for (&link, receiver) in &mut self.receivers {
            if !self.client.awaits_flow(link)
                && let Some((credit, mode)) =
                    receiver.next_flow(self.client.credit(link), &mut self.rng)
            {
                let event = format_args!(
                    "gives {link:?} of '{}' credit {credit}, {mode:?}",
                    receiver.queue
                );
                self.oracle.trace(&self.host, event);
                self.client.set_credit(link, credit, mode);
                self.active_at = self.oracle.now();
            }
        }
        std::mem::take(self.client.poll_output())
    }

    /// Queues the events of all complete frames, and returns the number of bytes consumed.
    pub(super) fn handle_input(
        &mut self,
        input: &[u8],
        events: &mut VecDeque<Event>,
    ) -> Result<usize, Error> {
        self.active_at = self.oracle.now();
        let mut rest = input;
        while let Some(event) = self.client.handle_input(&mut rest)? {
            match event {
                LinkEvent::Delivered(delivery) => match &mut self.management {
                    Some(link) if link.receiver == delivery.link => {
                        link.handle_response(&delivery.payload)?
                    }
                    Some(_) | None => events.push_back(self.handle_delivery(&delivery)?),
                },
                LinkEvent::Settled(ids, outcome) => self.handle_outcome(ids, outcome, events)?,
            }
        }
        Ok(input.len() - rest.len())
    }

    fn handle_delivery(&mut self, delivery: &Delivery<'_>) -> Result<Event, Violation> {
        let receiver = self
            .receivers
            .get_mut(&delivery.link)
            .filter(|receiver| delivery.is_settled == (receiver.mode == SettleMode::Presettled))
            .ok_or(Violation::Unexpected("settle mode"))?;
        receiver
            .unsettled
            .extend((!delivery.is_settled).then_some(delivery.id));
        let got = message::decode(delivery).ok_or(Violation::Unexpected("message format"))?;
        // Only streams are filtered. Their entries have no message ids, and their workload checks them.
        if !self.filter.elements().is_empty() {
            return Ok(Event::Delivered(got));
        }
        let verdict = self
            .oracle
            .state()
            .bare_messages
            .check(&got.message.body, &delivery.payload);
        let verdict = verdict.map_err(|error| format!("'{}' delivered {error}", receiver.queue));
        self.oracle.report_if_failed(BareMessages::NAME, verdict);
        Ok(Event::Delivered(got))
    }

    fn handle_outcome(
        &mut self,
        delivery_ids: RangeInclusive<u32>,
        outcome: DeliveryState<'_>,
        events: &mut VecDeque<Event>,
    ) -> Result<(), Violation> {
        let unexpected = Violation::Unexpected("disposition");
        let ids = delivery_ids.map(|id| self.unconfirmed.remove(&id).ok_or(unexpected));
        let ids = ids.collect::<Result<Vec<_>, _>>()?;
        let is_acked = match outcome {
            DeliveryState::Accepted => true,
            DeliveryState::Rejected(_) => false,
            // AMQP 0-9-1 returns and then confirms an unroutable message.
            DeliveryState::Released => {
                events.extend(ids.iter().copied().map(Event::Returned));
                true
            }
            DeliveryState::Modified(_) | DeliveryState::Received(_) | DeliveryState::Other(_) => {
                return Err(unexpected);
            }
        };
        events.push_back(Event::Confirmed(ids, is_acked));
        Ok(())
    }

    /// Sets the demand of an idle receiver, or attaches another.
    fn receive(&mut self, queue: &str, no_ack: bool, demand: Demand) {
        let mode = if no_ack {
            SettleMode::Presettled
        } else {
            self.settle_mode
        };
        let is_suitable = |idle: &&mut Receiver| {
            (&*idle.queue, idle.mode, idle.demand) == (queue, mode, Demand::Idle)
        };
        if let Some(idle) = self.receivers.values_mut().find(is_suitable) {
            idle.demand = demand;
            return;
        }
        let address = message::address("", queue);
        let link = self
            .client
            .attach_filtered(&address, mode, self.filter.elements());
        self.add_receiver(link, queue, mode, demand);
    }

    fn add_receiver(&mut self, link: LinkId, queue: &str, mode: SettleMode, demand: Demand) {
        let receiver = Receiver {
            queue: queue.to_owned(),
            mode,
            demand,
            restlessness: *pick(&mut self.rng, &[0.0, 0.1, 0.5]),
            unsettled: Default::default(),
        };
        self.receivers.insert(link, receiver);
    }

    /// Sends one disposition for the unsettled deliveries among `ids`.
    fn settle(&mut self, ids: RangeInclusive<u32>, outcome: DeliveryState<'_>) {
        let settled: Vec<u32> = self
            .receivers
            .values_mut()
            .flat_map(|receiver| receiver.unsettled.extract_if(ids.clone(), |_| true))
            .collect();
        if let Some((&first, &last)) = settled.iter().min().zip(settled.iter().max()) {
            let event = format_args!("settles deliveries {first} to {last}: {outcome:?}");
            self.oracle.trace(&self.host, event);
            self.client.settle(first..=last, outcome, self.settle_mode);
        }
    }
}
