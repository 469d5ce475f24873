//! The retry loop workload: rejects every message of a private queue into a second one, from which
//! it expires back into the first. In the end, the client counts the copies of each message.

use crate::client::{Client, ClientError};
use crate::invariants::RetryLoops;
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use warren_amqp091::OwnedTable;

/// The number of confirmed messages in the loop.
const MESSAGES: usize = 8;
/// Each message is written twice per round, so a large one would only cost time.
const BODY_BYTES_MAX: usize = 256;
const RETRY_DELAY_MS: i32 = 200;
const PAUSE: Duration = Duration::from_millis(40);
/// A copy that exists has returned to the work queue after this long without an arrival.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// The time after the faults within which every message must have returned.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(40);

struct RetryLoop {
    work: String,
    wait: String,
    queue_type: &'static str,
    confirmed: BTreeSet<MessageId>,
}

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    let mut retry = RetryLoop {
        work: format!("retry.{}", ctx.host),
        wait: format!("retry.{}.wait", ctx.host),
        queue_type: ctx.pick(&["classic", "quorum"]),
        confirmed: BTreeSet::new(),
    };
    while let Some(client) = ctx.connect().await {
        // The client has already checked any failure. Here it only causes a reconnect.
        let _ = retry.reject_all(ctx, client).await;
        tokio::time::sleep(PAUSE).await;
    }
    // The run's own timeout detects a queue that stays unreadable.
    let deadline = ctx.oracle.now() + ARRIVAL_TIMEOUT;
    while !retry.confirmed.is_empty() && retry.check(ctx, deadline).await.is_err() {
        tokio::time::sleep(PAUSE).await;
    }
}

impl RetryLoop {
    async fn reject_all(
        &mut self,
        ctx: &mut WorkloadContext,
        mut client: Client,
    ) -> Result<(), ClientError> {
        let route_to = |target: &str| {
            OwnedTable::from_iter([
                ("x-queue-type", self.queue_type),
                ("x-dead-letter-exchange", ""),
                ("x-dead-letter-routing-key", target),
            ])
        };
        let (of_work, mut of_wait) = (route_to(&self.wait), route_to(&self.work));
        of_wait.put("x-message-ttl", RETRY_DELAY_MS);
        client.declare_with(&self.work, &of_work).await?;
        client.declare_with(&self.wait, &of_wait).await?;
        client.confirm().await?;
        while !ctx.oracle.is_stopping() {
            if self.confirmed.len() < MESSAGES {
                client.skip_bodies_above(BODY_BYTES_MAX);
                let id = client.next_id();
                if client.publish_and_wait("", &self.work).await? == (false, true) {
                    self.confirmed.insert(id);
                }
            }
            match client.get(&self.work, false).await? {
                Some(got) => client.reject(got.tag, false).await?,
                None => tokio::time::sleep(PAUSE).await,
            }
        }
        client.close().await
    }

    /// Takes all messages without settling them, so that a lost connection adds no copy, and checks
    /// their number.
    async fn check(
        &self,
        ctx: &mut WorkloadContext,
        deadline: Duration,
    ) -> Result<(), ClientError> {
        let node = ctx.any_node();
        let mut client = ctx.connect_to(node).await?;
        let (mut copies, mut arrived_at) = (BTreeMap::new(), ctx.oracle.now());
        loop {
            while let Some(got) = client.get(&self.work, false).await? {
                if let Some(id) = MessageId::from_body(&got.message.body) {
                    *copies.entry(id).or_default() += 1;
                }
                arrived_at = ctx.oracle.now();
            }
            let is_complete = self.confirmed.iter().all(|id| copies.contains_key(id));
            let now = ctx.oracle.now();
            if now > arrived_at + QUIET_TIME && (is_complete || now > deadline) {
                break;
            }
            // A longer pause spares a client with injected disconnects most of its writes.
            client.next_event(QUIET_TIME / 4).await?;
        }
        let (verdict, is_exact) = {
            let loops = &ctx.oracle.state().retry_loops;
            let verdict = loops.check(&self.confirmed, &copies);
            (verdict, loops.forbids_copies())
        };
        if is_exact && verdict.is_ok() {
            let text = format_args!("'{}' holds each message once", self.work);
            ctx.oracle.record(&ctx.host, text);
        }
        ctx.oracle.report_if_failed(RetryLoops::NAME, verdict);
        let _ = client.close().await;
        Ok(())
    }
}
