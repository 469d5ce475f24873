//! One session retains ascending values, while clean sessions keep subscribing on random nodes.

use super::session::{Event, Session};
use crate::client::ClientError;
use crate::client::mqtt::{Ack, Connect, FAILURE, Message, MqttClient, Packet, Request};
use crate::invariants::mqtt::{self, RetainedView};
use crate::workloads::WorkloadContext;
use crate::workloads::rounds::{POLL_INTERVAL, Round};
use futures::future::join;
use std::cell::Cell;
use std::time::Duration;

pub(super) async fn run(ctx: &mut WorkloadContext, round: &Round) {
    let topic = Topic {
        round,
        name: format!("{}/{}", round.name, ctx.pick(&["value", "value.v1"])),
        qos: *ctx.pick(&[1, 1, 2]),
        acknowledged: Cell::new(0),
    };
    let clients = async {
        let mut session = Session::new(ctx, format!("{}-pub", round.name));
        let writer = topic.write(ctx.fork(), &mut session);
        join(writer, topic.read(ctx)).await;
        // The empty payload deletes the value.
        topic.retain(&mut session, 0).await;
        session.end().await;
    };
    round.complete(clients, mqtt::NAME, || Ok(())).await;
}

struct Topic<'a> {
    round: &'a Round,
    name: String,
    qos: u8,
    /// The newest value that the server has acknowledged.
    acknowledged: Cell<u32>,
}

impl Topic<'_> {
    async fn write(&self, mut ctx: WorkloadContext, session: &mut Session) {
        for number in 1.. {
            // A late write of the old connection shows only if a newer value precedes it.
            let has_given_up = session.has_given_up();
            // A server that refuses everything must not pass.
            let was_refused = self.acknowledged.get() < number - 1;
            if !has_given_up && !was_refused && !self.round.is_open() {
                break;
            }
            self.retain(session, number).await;
            if has_given_up {
                session.rest().await;
            }
            ctx.think().await;
        }
        self.round.finish();
    }

    async fn retain(&self, session: &mut Session, number: u32) {
        session.publish(Message {
            topic: self.name.clone(),
            number,
            qos: self.qos,
            retain: true,
        });
        while !session.is_idle() {
            for event in session.poll().await {
                if let Event::Acknowledged { number, .. } = event {
                    self.acknowledged.set(number);
                }
            }
        }
    }

    async fn read(&self, ctx: &mut WorkloadContext) {
        for reader in (0u32..).take_while(|_| !self.round.is_finished_for(Duration::ZERO)) {
            let connect = Connect::clean(
                &format!("{}-sub{reader}", self.round.name),
                super::any_version(ctx),
            );
            let node = ctx.any_node();
            if let Some(mut client) = super::connect(ctx, node, &connect).await
                && let Err(error) = self.subscribe_repeatedly(ctx, &mut client).await
            {
                client.check_error("SUBSCRIBE", &error);
            }
            ctx.think().await;
        }
    }

    /// Each SUBSCRIBE requests the value again, while live ones arrive.
    async fn subscribe_repeatedly(
        &self,
        ctx: &mut WorkloadContext,
        client: &mut MqttClient,
    ) -> Result<(), ClientError> {
        let wildcard = format!("{}/#", self.round.name);
        let (filter, qos) = (*ctx.pick(&[&self.name, &wildcard]), *ctx.pick(&[0, 1]));
        let mut view = RetainedView::default();
        for id in 1..=*ctx.pick(&[1, 3, 8]) {
            let acknowledged = self.acknowledged.get();
            client.send(Request::Subscribe { id, filter, qos }).await?;
            let mut is_granted = false;
            while let Some(packet) = match is_granted && !view.is_value_due() {
                true => client.receive(POLL_INTERVAL / 4).await?,
                false => Some(client.response(ctx.response_limit()).await?),
            } {
                match packet {
                    Packet::Suback { code, .. } if code >= FAILURE => {
                        return Err(ClientError::ConnectionClosed(code.into(), "SUBACK".into()));
                    }
                    Packet::Suback { .. } => {
                        is_granted = true;
                        view.record_subscribe(acknowledged);
                    }
                    Packet::Publish { id, message, .. } if message.topic == self.name => {
                        let verdict = view.check(&self.name, message.number, message.retain);
                        ctx.oracle.report_if_failed(mqtt::NAME, verdict);
                        if message.qos > 0 {
                            client.send(Request::Ack(Ack::Puback, id)).await?;
                        }
                    }
                    Packet::Publish { .. }
                    | Packet::Connack { .. }
                    | Packet::Ack { .. }
                    | Packet::Closing { .. } => {
                        return Err(client.socket().report_unexpected(packet));
                    }
                }
            }
            // This subscription's value may still come, and would be taken for the next one's.
            if acknowledged == 0 {
                break;
            }
        }
        Ok(())
    }
}
