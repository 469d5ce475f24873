//! The unconfirmed workload: publishes with and without confirms to a private classic queue, whose
//! leader may deliver the latter before their commit. A quorum queue beside it must never do so.
//!
//! Each node has a publisher without confirms and a consumer of each queue, so that an isolated leader
//! still receives and delivers messages. Consumers acknowledge late, so that acknowledgements of lost
//! entries reach later leaders. The clients also [react](Reaction) to faults, because an entry is
//! uncommitted only for milliseconds.

use super::{ConsumeMode, WorkloadContext, publish, traffic};
use crate::client::{Client, ClientError, Event};
use futures::future::{join_all, join3};
use std::cell::Cell;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::sleep;
use warren_amqp091::OwnedTable;

/// The number of nodes that have their own clients.
const NODES: usize = 3;
/// The interval at which clients look for a new reaction.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The clients react only to a disturbance that follows this much time without one.
const CALM_MIN: Duration = Duration::from_millis(100);
/// The number of messages in a flood, which exceeds the limit of early deliveries.
const FLOOD: usize = 400;
/// The minimum time between two floods.
const FLOOD_INTERVAL: Duration = Duration::from_secs(3);
/// Consumers that leave first receive the messages that are in flight.
const LEAVE_DELAY: Duration = Duration::from_millis(40);
/// How long they stay away. That outlasts most short faults, and the return of the preferred leader.
const ABSENCE: Duration = Duration::from_secs(4);

/// What the clients do after a disturbance.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reaction {
    Nothing,
    /// The publishers on faulted nodes send a [`FLOOD`].
    Flood,
    /// The consumers leave, so that a later leader delivers the resent messages.
    Leave,
}

struct Queues {
    classic: String,
    quorum: String,
    classic_arguments: OwnedTable,
    flooded_at: Cell<Duration>,
    consumers_return_at: Cell<Duration>,
}

pub(super) async fn run(ctx: &mut WorkloadContext) {
    let settings = [
        None,
        None,
        Some(("x-max-priority", 5)),
        Some(("x-max-length", i32::MAX)),
    ];
    let queues = Queues {
        classic: format!("{}classic.{}", traffic::DRAINED_PREFIX, ctx.host),
        quorum: format!("{}quorum.{}", traffic::DRAINED_PREFIX, ctx.host),
        classic_arguments: OwnedTable::from_iter(*ctx.pick(&settings)),
        flooded_at: Cell::default(),
        consumers_return_at: Cell::default(),
    };
    let roles = (0..NODES).flat_map(|node| {
        let consumers = [&queues.classic, &queues.quorum].map(|queue| Role::Consumer(queue));
        let roles = consumers.into_iter().chain([Role::Publisher]);
        roles.map(move |role| (node, role))
    });
    let clients = join_all(roles.map(|(node, role)| queues.play(ctx.fork(), node, role)));
    let node = ctx.below(NODES);
    let confirming = queues.play(ctx.fork(), node, Role::ConfirmingPublisher);
    join3(clients, confirming, queues.react(ctx)).await;
}

#[derive(Clone, Copy)]
enum Role<'a> {
    Publisher,
    ConfirmingPublisher,
    Consumer(&'a str),
}

impl Queues {
    async fn react(&self, ctx: &mut WorkloadContext) {
        use Reaction::{Flood, Leave, Nothing};
        let mut seen = ctx.oracle.last_disturbance();
        while !ctx.oracle.is_stopping() {
            sleep(POLL_INTERVAL).await;
            let before = std::mem::replace(&mut seen, ctx.oracle.last_disturbance());
            if seen < before + CALM_MIN || self.are_consumers_away(ctx) {
                continue;
            }
            match *ctx.pick(&[Nothing, Nothing, Nothing, Flood, Flood, Flood, Leave]) {
                Flood if self.flooded_at.get() + FLOOD_INTERVAL <= seen => {
                    self.flooded_at.set(seen);
                }
                Leave => {
                    sleep(LEAVE_DELAY).await;
                    self.consumers_return_at.set(seen + ABSENCE);
                }
                Nothing | Flood => {}
            }
        }
    }

    fn are_consumers_away(&self, ctx: &WorkloadContext) -> bool {
        ctx.oracle.now() < self.consumers_return_at.get()
    }

    /// Runs one client, on one connection after another.
    async fn play(&self, mut ctx: WorkloadContext, node: usize, role: Role<'_>) {
        while !ctx.oracle.is_stopping() {
            if !(matches!(role, Role::Consumer(_)) && self.are_consumers_away(&ctx)) {
                // The client has already checked any failure. Here it only causes a reconnect.
                let _ = self.connect_and_play(&mut ctx, node, role).await;
            }
            ctx.pause_before_retry().await;
        }
    }

    async fn connect_and_play(
        &self,
        ctx: &mut WorkloadContext,
        node: usize,
        role: Role<'_>,
    ) -> Result<(), ClientError> {
        let nodes = ctx.cluster.client_nodes();
        let mut client = ctx.connect_to(nodes[node % nodes.len()]).await?;
        let quorum_arguments = OwnedTable::from_iter([("x-queue-type", "quorum")]);
        for (queue, arguments) in [
            (&self.classic, &self.classic_arguments),
            (&self.quorum, &quorum_arguments),
        ] {
            client.declare_with(queue, arguments).await?;
            ctx.oracle.state().private_queues.insert(queue.clone());
        }
        let until = ctx.oracle.now() + Duration::from_millis(ctx.below(20_000) as u64 + 2_000);
        match role {
            Role::Publisher => self.publish(ctx, client, until).await,
            Role::ConfirmingPublisher => self.publish_with_confirms(ctx, client, until).await,
            Role::Consumer(queue) => self.consume(ctx, client, queue, until).await,
        }
    }

    async fn publish(
        &self,
        ctx: &mut WorkloadContext,
        mut client: Client,
        until: Duration,
    ) -> Result<(), ClientError> {
        let mut flooded_at = self.flooded_at.get();
        // Some floods need no fault, and meet a queue without a backlog.
        let mut own_flood_at = ctx
            .chance(0.5)
            .then(|| ctx.oracle.now() + Duration::from_millis(ctx.below(1_000) as u64 + 500));
        while ctx.oracle.now() < until && !ctx.oracle.is_stopping() {
            let before = std::mem::replace(&mut flooded_at, self.flooded_at.get());
            let floods = (before != flooded_at && ctx.oracle.is_faulted(client.node()))
                || own_flood_at.take_if(|at| *at <= ctx.oracle.now()).is_some();
            let (count, bytes_max) = match floods {
                true => (FLOOD, 100),
                // A large message may need a reservation, and the next ones must then wait for it.
                false if ctx.chance(0.1) => (1, usize::MAX),
                false => (ctx.below(2) + 1, 6_000),
            };
            let is_classic = floods || ctx.chance(0.8);
            for _ in 0..count {
                client.skip_bodies_above(bytes_max);
                let id = client.next_id();
                if is_classic {
                    ctx.oracle.state().holds.allow_early_delivery(id);
                    client.publish("", &self.classic, false).await?;
                } else {
                    ctx.oracle.state().holds.forbid_early_delivery(id);
                    client.publish("", &self.quorum, false).await?;
                }
            }
            let pause = Duration::from_millis(ctx.below(40) as u64);
            client.next_event(pause).await?;
        }
        client.close().await
    }

    /// Publishes rarely, because no message is delivered early while one of these awaits its commit.
    async fn publish_with_confirms(
        &self,
        ctx: &mut WorkloadContext,
        mut client: Client,
        until: Duration,
    ) -> Result<(), ClientError> {
        client.confirm().await?;
        while ctx.oracle.now() < until && !ctx.oracle.is_stopping() {
            let id = client.next_id();
            ctx.oracle.state().holds.forbid_early_delivery(id);
            client.publish("", &self.classic, false).await?;
            publish::await_confirms(ctx, &mut client, 20).await?;
            sleep(Duration::from_millis(ctx.below(200) as u64)).await;
        }
        publish::await_confirms(ctx, &mut client, 0).await?;
        client.close().await
    }

    async fn consume(
        &self,
        ctx: &mut WorkloadContext,
        mut client: Client,
        queue: &str,
        until: Duration,
    ) -> Result<(), ClientError> {
        let is_no_ack = ctx.consume_mode() == ConsumeMode::NoAck;
        let (prefetch, ack_delay_ms) =
            *ctx.pick(&[(0, 0), (0, 600), (0, 2_500), (2, 0), (50, 300)]);
        match is_no_ack {
            true => client.consume_no_ack(queue).await?,
            false => client.consume(queue, prefetch).await?,
        }
        let mut unacked = VecDeque::new();
        while ctx.oracle.now() < until && !ctx.oracle.is_stopping() && !self.are_consumers_away(ctx)
        {
            match client.next_event(POLL_INTERVAL).await? {
                Some(Event::Delivered(got)) if is_no_ack => {
                    client.check_no_ack_delivery(queue, &got);
                }
                Some(Event::Delivered(got)) => {
                    client.check_delivery(queue, &got);
                    // A requeue is never late: that of a lost entry has no effect, and `messages` expects
                    // one unless there was a recent disturbance.
                    if ctx.chance(0.02) {
                        client.requeue(got.tag).await?;
                    } else {
                        let due = ctx.oracle.now() + Duration::from_millis(ack_delay_ms);
                        unacked.push_back((due, got.tag));
                    }
                }
                Some(Event::Cancelled) => break,
                Some(Event::Returned(_) | Event::Confirmed(..)) | None => {}
            }
            while let Some((_, tag)) = unacked.pop_front_if(|(due, _)| *due <= ctx.oracle.now()) {
                client.ack(tag, false).await?;
            }
        }
        match is_no_ack {
            true => super::consume::finish_no_ack(client, queue).await,
            false if ctx.chance(0.5) => client.close().await,
            false => Ok(()),
        }
    }
}
