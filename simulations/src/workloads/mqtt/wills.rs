//! Connections with wills end in every way, while a persistent session collects the wills. Several
//! are open at any time, so that a failing node has some.

use super::session::{Event, Session};
use crate::client::ClientError;
use crate::client::mqtt::{Connect, Message, MqttClient, Request, Version};
use crate::invariants::mqtt::{self, Wills};
use crate::oracle::{Oracle, STEADY_AFTER};
use crate::workloads::WorkloadContext;
use crate::workloads::rounds::Round;
use futures::future::join;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;
use warren_model::Incarnation;

const CONNECTIONS_MAX: usize = 5;
const DELAY_S: u32 = 1;
/// How long the subscriber waits for wills that must not come. It exceeds their delay.
const LINGER: Duration = Duration::from_millis(1500);
/// A node that closes the socket within this time has not given up on storing the DISCONNECT.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The reason code of a DISCONNECT that keeps the will.
const WITH_WILL: u8 = 0x04;

pub(super) async fn run(ctx: &mut WorkloadContext, round: &Round) {
    let topic = Topic {
        round,
        name: format!("{}/wills", round.name),
        wills: RefCell::default(),
    };
    let clients = async {
        let mut session = Session::new(ctx, format!("{}-sub", round.name));
        session.subscribe(&topic.name, 1).await;
        join(topic.come_and_go(ctx), topic.collect(session)).await;
    };
    let check = || topic.wills.borrow().check_due(&topic.name);
    round.complete(clients, mqtt::NAME, check).await;
    let verdict = topic.wills.borrow().check_discarded(&topic.name);
    ctx.oracle.report_if_failed(mqtt::NAME, verdict);
}

struct Topic<'a> {
    round: &'a Round,
    name: String,
    wills: RefCell<Wills>,
}

/// An accepted connection with a will.
struct Device {
    number: u32,
    client: MqttClient,
    /// Its node's incarnation before the CONNECT.
    incarnation: Option<Incarnation>,
}

impl Topic<'_> {
    async fn collect(&self, mut session: Session) {
        while !self.round.is_finished_for(LINGER)
            || self.wills.borrow().check_due(&self.name).is_err()
        {
            for event in session.poll().await {
                if let Event::Received { number, .. } = event {
                    self.wills.borrow_mut().record_published(number);
                }
            }
        }
        session.end().await;
    }

    async fn come_and_go(&self, ctx: &mut WorkloadContext) {
        let mut devices = VecDeque::new();
        for number in (1..).take_while(|_| self.round.is_open()) {
            devices.extend(self.connect(ctx, number).await);
            if devices.len() > CONNECTIONS_MAX
                && let Some(device) = devices.pop_front()
            {
                self.end(ctx, device).await;
            }
            ctx.think().await;
            ctx.pause_before_retry().await;
        }
        for device in devices {
            self.end(ctx, device).await;
        }
        self.round.finish();
    }

    async fn connect(&self, ctx: &mut WorkloadContext, number: u32) -> Option<Device> {
        let will = Message {
            topic: self.name.clone(),
            number,
            qos: *ctx.pick(&[1, 2]),
            retain: false,
        };
        let delay_s = *ctx.pick(&[0, 0, DELAY_S]);
        let connect = Connect {
            session_expiry_s: 2 * delay_s,
            will: Some((will, delay_s)),
            ..self.clean_connect(ctx, number)
        };
        let node = ctx.any_node();
        let incarnation = live_incarnation(&ctx.oracle, node);
        Some(Device {
            number,
            client: super::connect(ctx, node, &connect).await?,
            incarnation,
        })
    }

    async fn end(&self, ctx: &mut WorkloadContext, mut device: Device) {
        let (number, client) = (device.number, &mut device.client);
        if let Err(error) = client.receive(Duration::ZERO).await {
            client.check_error("wait", &error);
            if !client.socket().was_reachable() {
                let text = format_args!("will {number} has lost its node");
                ctx.oracle.record(&ctx.host, text);
            }
            return self.wills.borrow_mut().record_due(number);
        }
        // The will is due whether or not the node gets the DISCONNECT, or the takeover succeeds.
        match ctx.below(5) {
            0 | 1 => return self.disconnect(ctx, device).await,
            2 if client.version() == Version::V5 => {
                drop(client.send(Request::Disconnect { code: WITH_WILL }).await)
            }
            3 => {
                let (node, connect) = (ctx.any_node(), self.clean_connect(ctx, number));
                super::connect(ctx, node, &connect).await;
            }
            _ => {}
        }
        self.wills.borrow_mut().record_due(number);
    }

    /// DISCONNECT has no response. A node has processed it if it closes the socket without a packet,
    /// and has neither stopped nor been marked down.
    async fn disconnect(&self, ctx: &WorkloadContext, mut device: Device) {
        let client = &mut device.client;
        let is_closed = client.send(Request::Disconnect { code: 0 }).await.is_ok()
            && matches!(
                client.receive(CLOSE_TIMEOUT).await,
                Err(ClientError::Lost(_))
            );
        let incarnation = live_incarnation(&ctx.oracle, client.socket().node());
        let is_alive = incarnation.is_some() && incarnation == device.incarnation;
        // In MQTT 3.1.1, a connection that the node ends for a fault gets no packet either.
        let is_unambiguous =
            client.version() == Version::V5 || ctx.oracle.is_steady_for(STEADY_AFTER);
        if is_closed && is_alive && is_unambiguous && client.socket().was_reachable() {
            self.wills.borrow_mut().record_discarded(device.number);
        }
    }

    fn clean_connect(&self, ctx: &mut WorkloadContext, number: u32) -> Connect {
        let id = format!("{}-dev{number}", self.round.name);
        Connect::clean(&id, super::any_version(ctx))
    }
}

/// Returns a running node's incarnation, unless its own table has it as down.
fn live_incarnation(oracle: &Oracle, number: usize) -> Option<Incarnation> {
    let (_, node) = oracle.running().into_iter().find(|(n, _)| *n == number)?;
    node.metadata().table().read().live_incarnation(node.id())
}
