//! The STOMP workload: one client sends to a private queue with receipts, and another acknowledges
//! its messages. Both move between the nodes, and commit, abort or abandon transactions.

use super::WorkloadContext;
use super::rounds::{POLL_INTERVAL, Round};
use crate::client::ClientError;
use crate::client::stomp::StompClient;
use crate::invariants::{Flow, Promise};
use futures::future::join;
use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The header of a connection's only transaction.
const TRANSACTION: &str = "transaction:t";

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
        while self.must_send(last) {
            if let Some(mut client) = connect(&mut ctx).await
                && let Err(error) = self.send_bursts(&mut ctx, &mut client, &mut last).await
            {
                client.socket().check_error("SEND", &error);
            }
        }
        self.round.finish();
    }

    /// The last message must get its receipt, or a server that refuses everything would pass.
    fn must_send(&self, last: u32) -> bool {
        self.round.is_open() || !self.flow.borrow().is_acknowledged(last)
    }

    /// Numbers the messages after `last`. It never resends one, so its connections need no numbers.
    async fn send_bursts(
        &self,
        ctx: &mut WorkloadContext,
        client: &mut StompClient,
        last: &mut u32,
    ) -> Result<(), ClientError> {
        while self.must_send(*last) && !ctx.should_leave(0.1) {
            let numbers = *last + 1..=*last + *ctx.pick::<u32>(&[1, 2, 3, 4]);
            *last = *numbers.end();
            match ctx.chance(0.4) {
                true => self.send_transaction(ctx, client, numbers).await?,
                false => self.send_with_receipts(ctx, client, numbers).await?,
            }
            ctx.think().await;
        }
        Ok(())
    }

    async fn send_with_receipts(
        &self,
        ctx: &mut WorkloadContext,
        client: &mut StompClient,
        numbers: RangeInclusive<u32>,
    ) -> Result<(), ClientError> {
        for number in numbers.clone() {
            self.flow.borrow_mut().record_send(number, 0);
            let receipt = format!("receipt:{number}");
            self.send_message(client, number, &receipt).await?;
        }
        for _ in numbers {
            let receipt = client.response("RECEIPT", ctx.response_limit()).await?;
            let number = receipt.header("receipt-id").parse();
            let number = number.map_err(|_| client.socket().report_unexpected(&receipt))?;
            self.flow.borrow_mut().record_acknowledgement(number, 0);
        }
        Ok(())
    }

    /// The messages count as sent only with the COMMIT, so any other arrival is a violation.
    async fn send_transaction(
        &self,
        ctx: &mut WorkloadContext,
        client: &mut StompClient,
        numbers: RangeInclusive<u32>,
    ) -> Result<(), ClientError> {
        client.send(&in_transaction("BEGIN"), "").await?;
        for number in numbers.clone() {
            self.send_message(client, number, TRANSACTION).await?;
        }
        ctx.think().await;
        if ctx.should_leave(0.2) {
            ctx.oracle.record(&ctx.host, "leaves an open transaction");
            return Err(ClientError::Disconnected);
        }
        if ctx.chance(0.3) {
            return client.send(&in_transaction("ABORT"), "").await;
        }
        for number in numbers.clone() {
            self.flow.borrow_mut().record_send(number, 0);
        }
        client
            .send(&in_transaction("COMMIT\nreceipt:commit"), "")
            .await?;
        client.response("RECEIPT", ctx.response_limit()).await?;
        for number in numbers {
            self.flow.borrow_mut().record_acknowledgement(number, 0);
        }
        Ok(())
    }

    async fn send_message(
        &self,
        client: &mut StompClient,
        number: u32,
        header: &str,
    ) -> Result<(), ClientError> {
        let name = &self.name;
        let head = format!("SEND\ndestination:/queue/{name}\npersistent:true\n{header}");
        client.send(&head, &number.to_string()).await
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
            let Some(frame) = client.receive("MESSAGE", POLL_INTERVAL).await? else {
                continue;
            };
            let number = frame.body().parse().unwrap_or(0);
            let is_flagged = frame.header("redelivered") == "true";
            let verdict = self.flow.borrow_mut().check_delivery(number, 0, is_flagged);
            ctx.oracle.report_if_failed(Flow::NAME, verdict);
            let ack = format!("ACK\nid:{}", frame.header("ack"));
            let [begin, staged, commit, abort] =
                ["BEGIN", &ack, "COMMIT", "ABORT"].map(in_transaction);
            let leaves = ctx.should_leave(0.03);
            let heads = match (leaves, ctx.below(3)) {
                (true, 0) => vec![begin, staged, abort],
                (true, 1) => vec![begin, staged],
                (true, _) => Vec::new(),
                (false, 0) => vec![begin, staged, commit],
                (false, _) => vec![ack],
            };
            // The acknowledgement of an earlier delivery may still take effect.
            if leaves && !is_flagged {
                self.flow.borrow_mut().record_return(number);
            }
            for head in heads {
                client.send(&head, "").await?;
            }
            if leaves {
                // The node must get those frames while the connection is still open.
                ctx.think().await;
                break;
            }
        }
        Ok(())
    }

    fn is_drained(&self) -> bool {
        self.round.is_finished_for(Duration::ZERO) && self.flow.borrow().check_complete().is_ok()
    }
}

fn in_transaction(head: &str) -> String {
    format!("{head}\n{TRANSACTION}")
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
