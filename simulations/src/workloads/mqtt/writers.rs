//! Several sessions retain values on one topic. Clean sessions watch their order, and a persistent one
//! must end with the retained value. Another persistent session subscribes to several retained settings,
//! and must get them all, however often it loses its connection.
//!
//! A cluster promises none of this before its upgrade from 1.1.0 has finished. Earlier rounds run unchecked,
//! so that their traffic crosses the change of level.

use super::session::{Event, Session};
use crate::client::ClientError;
use crate::client::mqtt::{Ack, Connect, Message, MqttClient, Packet, Request};
use crate::invariants::mqtt::{self, TopicOrder};
use crate::workloads::WorkloadContext;
use crate::workloads::rounds::{POLL_INTERVAL, Round};
use futures::future::{join_all, join4};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;
use warren_model::FeatureLevel;

const WRITERS: u32 = 3;
const WATCHERS: u32 = 3;
const SETTINGS: u32 = 8;

pub(super) async fn run(ctx: &mut WorkloadContext, round: &Round) {
    let topic = SharedTopic {
        round,
        name: format!("{}/{}", round.name, ctx.pick(&["lamp", "lamp.v1"])),
        is_checked: ctx.oracle.level().max(ctx.first_level) >= FeatureLevel::ORDERED_RETAINED,
        order: RefCell::default(),
        last_number: Cell::new(0),
        failure: RefCell::new(Ok(())),
    };
    let clients = async {
        let mut resident = Session::new(ctx, format!("{}-resident", round.name));
        resident.subscribe(&topic.name, *ctx.pick(&[1, 2])).await;
        let writers = Vec::from_iter((0..WRITERS).map(|n| topic.write(ctx.fork(), n)));
        let watchers = Vec::from_iter((0..WATCHERS).map(|n| topic.watch(ctx.fork(), n)));
        let write = async {
            join_all(writers).await;
            round.finish();
        };
        let (follow, configure) = (
            topic.follow(ctx.fork(), resident),
            topic.configure(ctx.fork()),
        );
        join4(write, join_all(watchers), follow, configure).await;
    };
    round
        .complete(clients, mqtt::NAME, || topic.failure.borrow().clone())
        .await;
    if topic.is_checked {
        let verdict = topic.order.borrow().check(&topic.name);
        ctx.oracle.report_if_failed(mqtt::NAME, verdict);
    }
}

struct SharedTopic<'a> {
    round: &'a Round,
    name: String,
    is_checked: bool,
    order: RefCell<TopicOrder>,
    last_number: Cell<u32>,
    /// The event that a client still waits for, in case the round does not end.
    failure: RefCell<Result<(), String>>,
}

/// Retains a value at QoS 1 until the server accepts it. The number 0 deletes it.
async fn retain(session: &mut Session, topic: &str, number: u32) {
    loop {
        session.publish(Message {
            topic: topic.to_owned(),
            number,
            qos: 1,
            retain: true,
        });
        while !session.is_idle() {
            let events = session.poll().await;
            if events
                .iter()
                .any(|event| matches!(event, Event::Acknowledged { .. }))
            {
                return;
            }
        }
    }
}

fn received(events: Vec<Event>) -> impl Iterator<Item = u32> {
    events.into_iter().filter_map(|event| match event {
        Event::Received { number, .. } => Some(number),
        Event::Sent { .. } | Event::Acknowledged { .. } => None,
    })
}

impl SharedTopic<'_> {
    async fn write(&self, mut ctx: WorkloadContext, writer: u32) {
        let mut session = Session::new(&mut ctx, format!("{}-pub{writer}", self.round.name));
        let (qos, mut last, mut acknowledged) = (*ctx.pick(&[1, 1, 2]), 1, 0);
        // A refused publish may be retained although a subscriber lacks it, so the last one must succeed.
        while self.round.is_open() || acknowledged != last {
            for _ in 0..=ctx.below(3) {
                last = self.last_number.get() + 1;
                self.last_number.set(last);
                session.publish(Message {
                    topic: self.name.clone(),
                    number: last,
                    qos,
                    retain: true,
                });
            }
            while !session.is_idle() {
                for event in session.poll().await {
                    match event {
                        Event::Sent { number, .. } => self.order.borrow_mut().record_send(number),
                        Event::Acknowledged { number, .. } => acknowledged = number,
                        Event::Received { .. } => {}
                    }
                }
            }
            ctx.think().await;
        }
        session.end().await;
    }

    async fn watch(&self, mut ctx: WorkloadContext, watcher: u32) {
        for number in (0u32..).take_while(|_| !self.round.is_finished_for(Duration::ZERO)) {
            let id = format!("{}-sub{watcher}-{number}", self.round.name);
            let (connect, node) = (
                Connect::clean(&id, super::any_version(&mut ctx)),
                ctx.any_node(),
            );
            if let Some(mut client) = super::connect(&mut ctx, node, &connect).await {
                let mut values = Vec::new();
                if let Err(error) = self.collect(&mut ctx, &mut client, &mut values).await {
                    client.check_error("SUBSCRIBE", &error);
                }
                self.order.borrow_mut().record_connection(values);
            }
        }
    }

    /// Subscribes now and then, and sometimes lets a backlog grow before that.
    async fn collect(
        &self,
        ctx: &mut WorkloadContext,
        client: &mut MqttClient,
        values: &mut Vec<u32>,
    ) -> Result<(), ClientError> {
        let (filter, qos) = (&self.name[..], *ctx.pick(&[0, 1, 1]));
        for id in 1..=*ctx.pick(&[1, 4, 20]) {
            client.send(Request::Subscribe { id, filter, qos }).await?;
            let until = ctx.oracle.now() + Duration::from_millis(*ctx.pick(&[100, 500, 3000]));
            while ctx.oracle.now() < until {
                if self.round.is_finished_for(Duration::ZERO) {
                    return Ok(());
                }
                if let Some(Packet::Publish { id, message, .. }) =
                    client.receive(POLL_INTERVAL).await?
                {
                    values.push(message.number);
                    if message.qos > 0 {
                        client.send(Request::Ack(Ack::Puback, id)).await?;
                    }
                }
            }
            tokio::time::sleep(Duration::from_millis(*ctx.pick(&[0, 0, 400]))).await;
        }
        Ok(())
    }

    /// Receives until the writers have finished, and the last value is the retained one.
    async fn follow(&self, mut ctx: WorkloadContext, mut session: Session) {
        let mut last = None;
        for attempt in 0u32.. {
            let until = ctx.oracle.now() + Duration::from_millis(300);
            while ctx.oracle.now() < until || !self.round.is_finished_for(Duration::ZERO) {
                last = received(session.poll().await).last().or(last);
            }
            let Some(retained) = self.read(&mut ctx, attempt).await else {
                continue;
            };
            if self.record(mqtt::check_last_value(&self.name, last, retained)) {
                break;
            }
        }
        session.end().await;
        let mut cleaner = Session::new(&mut ctx, format!("{}-cleaner", self.round.name));
        retain(&mut cleaner, &self.name, 0).await;
        cleaner.end().await;
    }

    /// Returns the value that a new subscriber gets.
    async fn read(&self, ctx: &mut WorkloadContext, attempt: u32) -> Option<u32> {
        let id = format!("{}-reader{attempt}", self.round.name);
        let (connect, node) = (Connect::clean(&id, super::any_version(ctx)), ctx.any_node());
        let mut client = super::connect(ctx, node, &connect).await?;
        let (id, filter, qos) = (1, &self.name[..], 0);
        client
            .send(Request::Subscribe { id, filter, qos })
            .await
            .ok()?;
        loop {
            let packet = client.receive(Duration::from_secs(2)).await.ok()??;
            if let Packet::Publish { message, .. } = packet {
                return Some(message.number);
            }
        }
    }

    async fn configure(&self, mut ctx: WorkloadContext) {
        let name = &self.round.name;
        let mut operator = Session::new(&mut ctx, format!("{name}-operator"));
        for number in 1..=SETTINGS {
            retain(&mut operator, &format!("{name}/setting/{number}"), number).await;
        }
        let mut device = Session::new(&mut ctx, format!("{name}-device"));
        device.begin_subscribe(&format!("{name}/setting/+"), 1);
        let mut missing = BTreeSet::from_iter(1..=SETTINGS);
        while !self.record(mqtt::check_retained_arrived(name, &missing)) || !device.is_idle() {
            received(device.poll().await).for_each(|number| _ = missing.remove(&number));
        }
        device.end().await;
        for number in 1..=SETTINGS {
            retain(&mut operator, &format!("{name}/setting/{number}"), 0).await;
        }
        operator.end().await;
    }

    /// Keeps the latest verdict, and returns whether it is a success.
    fn record(&self, verdict: Result<(), String>) -> bool {
        let verdict = if self.is_checked { verdict } else { Ok(()) };
        let is_ok = verdict.is_ok();
        *self.failure.borrow_mut() = verdict;
        is_ok
    }
}
