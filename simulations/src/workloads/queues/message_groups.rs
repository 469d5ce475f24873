//! The message group workload: publishes to a private grouped queue and consumes from it, through one
//! node after another. It holds, requeues, rejects and acknowledges messages at random.

use crate::client::{Client, ClientError, Event};
use crate::invariants::{Breach, MessageGroups};
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use std::time::Duration;
use warren_amqp091::{OwnedTable, Properties, ShortStr, Table};

const KEYS: usize = 4;
/// The client does not publish to a group that has this many messages.
const BACKLOG_MAX: usize = 6;
const DELAY_MS: i32 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// In steady state, an unblocked group with a message must deliver within this time.
const STALL_MAX: Duration = Duration::from_secs(3);
/// The client leaves a node that has been silent for this long, as one that is cut off would be.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// The use of one connection.
struct Visit<'a> {
    client: Client,
    queue: &'a str,
    model: &'a mut MessageGroups,
    held: Vec<HeldMessage>,
    /// When each group was last seen to be empty or blocked.
    excused_at: [Duration; KEYS],
}

struct HeldMessage {
    id: MessageId,
    key: usize,
    tag: u64,
    until: Duration,
}

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    let (queue, may_drop) = (format!("g.{}", ctx.host), ctx.chance(0.25));
    let (arguments, mut model) = (draw_arguments(ctx, may_drop), MessageGroups::new(may_drop));
    while let Some(mut client) = ctx.connect().await {
        if client.declare_with(&queue, &arguments).await.is_err() {
            drop(client);
            tokio::time::sleep(Duration::from_millis(500)).await;
            continue;
        }
        let visit = Visit {
            client,
            queue: &queue,
            model: &mut model,
            held: Vec::new(),
            excused_at: [ctx.oracle.now(); KEYS],
        };
        // The model allows for whatever a broken connection leaves undone.
        let _ = visit.run(ctx).await;
    }
}

fn draw_arguments(ctx: &mut WorkloadContext, may_drop: bool) -> OwnedTable {
    // The `group-id` of AMQP 1.0 is the `app_id` of AMQP 0-9-1.
    let group_by = match ctx.uses_amqp10() && ctx.chance(0.7) {
        true => "property:app_id",
        false => "header:group",
    };
    let mut arguments = OwnedTable::from_iter([("x-group-by", group_by)]);
    if ctx.chance(0.5) {
        arguments
            .put("x-queue-type", "quorum")
            .put("x-delivery-limit", -1);
    } else if ctx.chance(0.5) {
        arguments.put("x-queue-mode", "lazy");
    }
    if ctx.chance(0.6) {
        arguments
            .put("x-delayed-retry-type", "all")
            .put("x-delayed-retry-min", DELAY_MS);
    }
    if ctx.chance(0.3) {
        // Dead letters have no route, and are parked.
        arguments.put("x-dead-letter-exchange", "missing");
    }
    if may_drop {
        let (limit, value) = *ctx.pick(&[("x-max-length", 5), ("x-message-ttl", 400)]);
        arguments.put(limit, value);
    }
    arguments
}

impl Visit<'_> {
    async fn run(mut self, ctx: &mut WorkloadContext) -> Result<(), ClientError> {
        self.client = ctx.pick_protocol(self.client).await?;
        self.client.confirm().await?;
        for tag in ["first", "second"] {
            self.client
                .consume_as(tag, self.queue, KEYS as u16, &OwnedTable::new())
                .await?;
        }
        let mut heard_at = ctx.oracle.now();
        let end = heard_at + Duration::from_secs(*ctx.pick(&[1, 5, 10]));
        while ctx.oracle.now() < end && !ctx.oracle.is_stopping() {
            match self.client.next_event(POLL_INTERVAL).await? {
                Some(Event::Cancelled) => break,
                Some(event) => {
                    heard_at = ctx.oracle.now();
                    self.handle(event, ctx);
                }
                None if ctx.oracle.now() > heard_at + SILENCE_MAX => return Ok(()),
                None => self.publish(ctx).await?,
            }
            self.check_progress(ctx);
            self.settle_due(ctx).await?;
        }
        self.client.close().await
    }

    fn handle(&mut self, event: Event, ctx: &mut WorkloadContext) {
        if let Event::Confirmed(ids, true) = &event {
            ids.iter().for_each(|id| self.model.confirmed(*id));
        } else if let Event::Delivered(got) = event
            && let Some(id) = MessageId::from_body(&got.message.body)
        {
            ctx.oracle
                .trace(&ctx.host, format_args!("got {id} from '{}'", self.queue));
            let hold_ms = *ctx.pick(&[0, 0, 0, 0, 30, 30, 100, 1500]);
            let until = ctx.oracle.now() + Duration::from_millis(hold_ms);
            match self.model.delivered(id) {
                Ok(key) => self.held.push(HeldMessage {
                    id,
                    key,
                    tag: got.tag,
                    until,
                }),
                Err(error) => ctx
                    .oracle
                    .report_violation(MessageGroups::NAME, format!("'{}': {error}", self.queue)),
            }
        }
    }

    async fn publish(&mut self, ctx: &mut WorkloadContext) -> Result<(), ClientError> {
        let key = ctx.below(KEYS);
        if self.model.backlog(key) + self.client.unconfirmed() >= BACKLOG_MAX {
            return Ok(());
        }
        let mut headers = OwnedTable::from_iter([("group", key as i32)]);
        if ctx.chance(0.05) {
            headers.put("x-delivery-delay", DELAY_MS);
        }
        let (headers, group) = (headers.to_bytes(), key.to_string());
        let properties = Properties {
            headers: Table::parse(&headers).ok(),
            app_id: ctx.uses_amqp10().then(|| ShortStr::truncated(&group)),
            priority: *ctx.pick(&[None, None, Some(9)]),
            ..Properties::default()
        };
        self.model.published(self.client.next_id(), key);
        self.client
            .publish_with("", self.queue, false, properties)
            .await
            .map(drop)
    }

    async fn settle_due(&mut self, ctx: &mut WorkloadContext) -> Result<(), ClientError> {
        while let Some(at) = self
            .held
            .iter()
            .position(|held| held.until <= ctx.oracle.now())
        {
            let HeldMessage { id, tag, .. } = self.held.remove(at);
            if ctx.chance(0.15) {
                self.client.requeue(tag).await?;
                continue;
            }
            ctx.oracle.trace(&ctx.host, format_args!("settles {id}"));
            self.model.settled(id);
            match ctx.chance(0.1) {
                true => self.client.reject(tag, false).await?,
                false => self.client.ack(tag, false).await?,
            }
        }
        Ok(())
    }

    fn check_progress(&mut self, ctx: &WorkloadContext) {
        let now = ctx.oracle.now();
        for (key, since) in self.excused_at.iter_mut().enumerate() {
            if self.model.backlog(key) == 0 || self.held.iter().any(|held| held.key == key) {
                *since = now;
            } else if now > *since + STALL_MAX {
                ctx.oracle.report_breach(Breach {
                    description: format!(
                        "'{}': the unblocked group {key} made no progress",
                        self.queue
                    ),
                    steady_from: Some(std::mem::replace(since, now)),
                });
            }
        }
    }
}
