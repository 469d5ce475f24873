//! The STOMP workload: one client sends to a private queue with receipts, and another acknowledges
//! its messages. Both move between the nodes.

use super::WorkloadContext;
use super::rounds::{POLL_INTERVAL, Round};
use crate::client::ClientError;
use crate::client::stomp::StompClient;
use crate::invariants::{Flow, Promise};
use futures::future::join;
use std::cell::RefCell;
use std::time::Duration;

pub(super) async fn run(ctx: &mut WorkloadContext) {
    for number in 0.. {
        let Some(round) = Round::begin(ctx, number) else {
            return;
        };
        let queue = Queue {
            name: format!("stomp-{}", round.name),
            flow: RefCell::new(Flow::new(&round.name, Promise::FlaggedRepeats)),
            round,
        };
        let clients = join(queue.send(ctx.fork()), queue.subscribe(ctx.fork()));
        let check = || queue.flow.borrow().check_complete();
        queue.round.complete(clients, Flow::NAME, check).await;
        if let Some(mut client) = ctx.connect().await {
            // A queue that remains has at most a few messages.
            let _ = client.delete_queue(&queue.name).await;
        }
    }
}

struct Queue {
    name: String,
    round: Round,
    flow: RefCell<Flow>,
}

impl Queue {
    async fn send(&self, mut ctx: WorkloadContext) {
        let mut last = 0;
        while self.round.is_open() {
            if let Some(mut client) = connect(&mut ctx).await
                && let Err(error) = self.send_bursts(&mut ctx, &mut client, &mut last).await
            {
                client.socket().check_error("SEND", &error);
            }
        }
        self.round.finish();
    }

    /// Numbers the messages after `last`. It never resends one, so its connections need no numbers.
    async fn send_bursts(
        &self,
        ctx: &mut WorkloadContext,
        client: &mut StompClient,
        last: &mut u32,
    ) -> Result<(), ClientError> {
        while self.round.is_open() && !ctx.should_leave(0.1) {
            let count = 1 + ctx.below(4);
            for _ in 0..count {
                *last += 1;
                self.flow.borrow_mut().record_send(*last, 0);
                let name = &self.name;
                let head =
                    format!("SEND\ndestination:/queue/{name}\npersistent:true\nreceipt:{last}");
                client.send(&head, &last.to_string()).await?;
            }
            for _ in 0..count {
                let receipt = client.response("RECEIPT", ctx.response_limit()).await?;
                let number = receipt.header("receipt-id").parse();
                let number = number.map_err(|_| client.socket().report_unexpected(&receipt))?;
                self.flow.borrow_mut().record_acknowledgement(number, 0);
            }
            ctx.think().await;
        }
        Ok(())
    }

    async fn subscribe(&self, mut ctx: WorkloadContext) {
        while !self.is_drained() {
            if let Some(mut client) = connect(&mut ctx).await
                && let Err(error) = self.receive(&mut ctx, &mut client).await
            {
                client.socket().check_error("SUBSCRIBE", &error);
                ctx.pause_before_retry().await;
            }
        }
    }

    async fn receive(
        &self,
        ctx: &mut WorkloadContext,
        client: &mut StompClient,
    ) -> Result<(), ClientError> {
        let (name, mode) = (&self.name, ctx.pick(&["client", "client-individual"]));
        let head = format!("SUBSCRIBE\nid:1\ndestination:/queue/{name}\nack:{mode}");
        client.send(&head, "").await?;
        while !self.is_drained() {
            let frame = client.receive("MESSAGE", POLL_INTERVAL).await?;
            if let Some(frame) = &frame {
                let number = frame.body().parse().unwrap_or(0);
                let is_flagged = frame.header("redelivered") == "true";
                let verdict = self.flow.borrow_mut().check_delivery(number, 0, is_flagged);
                ctx.oracle.report_if_failed(Flow::NAME, verdict);
            }
            if ctx.should_leave(0.02) {
                break;
            }
            if let Some(frame) = frame {
                let head = format!("ACK\nid:{}", frame.header("ack"));
                client.send(&head, "").await?;
            }
        }
        Ok(())
    }

    fn is_drained(&self) -> bool {
        self.round.is_finished_for(Duration::ZERO) && self.flow.borrow().check_complete().is_ok()
    }
}

async fn connect(ctx: &mut WorkloadContext) -> Option<StompClient> {
    let (node, limit) = (ctx.any_node(), ctx.response_limit());
    let client = StompClient::connect(&ctx.oracle, &ctx.host, node, limit).await;
    match &client {
        Ok(_) => ctx.cover_workload(),
        Err(_) => ctx.pause_before_retry().await,
    }
    client.ok()
}
