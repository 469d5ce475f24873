//! Publishes numbered messages from one persistent session to another, or to a shared subscription
//! with two members.

use super::session::{Event, Session};
use crate::client::mqtt::Message;
use crate::invariants::{Flow, Promise};
use crate::workloads::WorkloadContext;
use crate::workloads::rounds::Round;
use futures::future::{join, join_all};
use std::cell::RefCell;
use std::time::Duration;

/// How long the subscribers wait for duplicates after the last acknowledgement.
const LINGER: Duration = Duration::from_millis(300);

pub(super) async fn run(ctx: &mut WorkloadContext, round: &Round, promise: Promise) {
    // A dot makes the message and the binding carry their original names.
    let topic = format!("{}/{}", round.name, ctx.pick(&["flow", "flow.v1"]));
    let wildcard = format!("{}/+", round.name);
    let filter = ctx.pick(&[&topic, &wildcard]).to_string();
    let (filter, members) = match promise {
        Promise::NoLoss => (format!("$share/group/{filter}"), 2),
        Promise::FlaggedRepeats | Promise::AtLeastOnce | Promise::ExactlyOnce => (filter, 1),
    };
    let run = FlowRound {
        round,
        flow: RefCell::new(Flow::new(&topic, promise)),
        topic,
        qos: 1 + u8::from(promise == Promise::ExactlyOnce),
    };
    let clients = async {
        let mut subscribers = Vec::new();
        for member in 0..members {
            let mut session = Session::new(ctx, format!("{}-sub{member}", round.name));
            session.subscribe(&filter, run.qos).await;
            subscribers.push(run.receive(ctx.fork(), session));
        }
        join(run.publish(ctx), join_all(subscribers)).await;
    };
    let check = || run.flow.borrow().check_complete();
    round.complete(clients, Flow::NAME, check).await;
    let verdict = run.flow.borrow().check_order();
    ctx.oracle.report_if_failed(Flow::NAME, verdict);
}

struct FlowRound<'a> {
    round: &'a Round,
    topic: String,
    qos: u8,
    flow: RefCell<Flow>,
}

impl FlowRound<'_> {
    async fn publish(&self, ctx: &mut WorkloadContext) {
        let mut session = Session::new(ctx, format!("{}-pub", self.round.name));
        let mut number = 0;
        // A server that refuses everything must not pass.
        let is_acknowledged = |number| self.flow.borrow().is_acknowledged(number);
        while self.round.is_open() || session.has_given_up() || !is_acknowledged(number) {
            if session.has_given_up() {
                session.rest().await;
            }
            for _ in 0..=ctx.below(4) {
                number += 1;
                session.publish(Message {
                    topic: self.topic.clone(),
                    number,
                    qos: self.qos,
                    retain: false,
                });
            }
            while !session.is_idle() {
                self.record(ctx, session.poll().await);
            }
            ctx.think().await;
        }
        self.round.finish();
        session.end().await;
    }

    async fn receive(&self, ctx: WorkloadContext, mut session: Session) {
        while !self.round.is_finished_for(LINGER) || self.flow.borrow().check_complete().is_err() {
            self.record(&ctx, session.poll().await);
        }
        session.end().await;
    }

    fn record(&self, ctx: &WorkloadContext, events: Vec<Event>) {
        let mut flow = self.flow.borrow_mut();
        for event in events {
            match event {
                Event::Sent { number, connection } => flow.record_send(number, connection),
                Event::Acknowledged { number, connection } => {
                    flow.record_acknowledgement(number, connection);
                }
                Event::Received {
                    number,
                    id,
                    is_duplicate,
                } => {
                    let verdict = flow.check_delivery(number, id, is_duplicate);
                    ctx.oracle.report_if_failed(Flow::NAME, verdict);
                }
            }
        }
    }
}
