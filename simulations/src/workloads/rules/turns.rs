//! Checks turns and priorities among consumers with any kind of prefetch, each on a random node.
//!
//! No consumer acknowledges, so their counts show which of them had room for each message. The check
//! holds only in steady state, because consumers reattach to a new leader one at a time.

use super::{POLL_INTERVAL, Scenario, ScenarioResult};
use crate::client::{Client, Event};
use crate::invariants::{Breach, Deadline};
use crate::workloads::WorkloadContext;
use std::time::Duration;
use warren_amqp091::OwnedTable;

/// The time after which a queue may skip a consumer whose node has not answered.
const OFFER_TIMEOUT: Duration = Duration::from_millis(500);
/// A consumer can lose its turn for a larger body, because its node has no memory for it.
const BODY_BYTES_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Prefetch {
    None,
    Consumer,
    Channel,
    LinkCredit,
}

#[derive(Clone, Copy, Debug)]
struct Share {
    prefetch: Prefetch,
    priority: i32,
    limit: u16,
    received: u16,
}

impl Share {
    fn room(self) -> u16 {
        match self.prefetch {
            Prefetch::None => u16::MAX,
            Prefetch::Consumer | Prefetch::Channel | Prefetch::LinkCredit => {
                self.limit.saturating_sub(self.received)
            }
        }
    }

    /// Whether `other` has a message that this consumer should have received.
    fn was_passed_by(self, other: Self) -> bool {
        let is_outranked = other.priority < self.priority && other.received > 0;
        let is_ahead = other.priority == self.priority && other.received > self.received + 1;
        self.room() > 0 && (is_outranked || is_ahead)
    }
}

pub(super) async fn run(scenario: &Scenario, ctx: &mut WorkloadContext) -> ScenarioResult {
    let mut publisher = scenario.client(ctx, &OwnedTable::new()).await?;
    let (oracle, since) = (&scenario.oracle, scenario.oracle.now());
    let (mut clients, mut shares) = (Vec::new(), Vec::new());
    for _ in 0..2 + ctx.below(3) {
        let (client, share) = subscribe(scenario, ctx).await?;
        clients.push(client);
        shares.push(share);
    }
    let has_offers = shares
        .iter()
        .any(|share| share.prefetch == Prefetch::Channel);
    for _ in 0..4 {
        let room = shares
            .iter()
            .fold(0, |sum, share| share.room().saturating_add(sum));
        let (count, began) = (room.min(*ctx.pick(&[1, 2, 6])), oracle.now());
        if !publish(scenario, &mut publisher, count).await? {
            break;
        }
        let problem = if !receive(scenario, &mut clients, &mut shares, count).await? {
            "a consumer with room got no message"
        } else if has_offers && oracle.now() >= began + OFFER_TIMEOUT - POLL_INTERVAL {
            break;
        } else if shares
            .iter()
            .any(|a| shares.iter().any(|b| a.was_passed_by(*b)))
        {
            "a consumer lost its turn"
        } else {
            continue;
        };
        // A client that was disconnected is no longer a consumer.
        for client in clients {
            client.close().await?;
        }
        scenario.report(Breach::in_steady_state(
            since,
            format!("{problem}: {shares:?}"),
        ));
        break;
    }
    publisher.close().await
}

async fn subscribe(
    scenario: &Scenario,
    ctx: &mut WorkloadContext,
) -> ScenarioResult<(Client, Share)> {
    let kinds = [
        Prefetch::None,
        Prefetch::Consumer,
        Prefetch::Channel,
        Prefetch::Channel,
        Prefetch::LinkCredit,
    ];
    let (prefetch, limit) = (*ctx.pick(&kinds), *ctx.pick(&[1, 3, 20]));
    let mut share = Share {
        prefetch,
        priority: 0,
        limit,
        received: 0,
    };
    if prefetch == Prefetch::LinkCredit {
        let mut client = ctx.connect_amqp10().await?;
        client.consume_with_credit(&scenario.queue, limit).await?;
        return Ok((client, share));
    }
    share.priority = *ctx.pick(&[-1, 0, 0, 0, 1]);
    let node = ctx.any_node();
    let mut client = ctx.connect_to(node).await?;
    let qos = warren_amqp091::BasicQos {
        prefetch_size: 0,
        prefetch_count: if prefetch == Prefetch::None { 0 } else { limit },
        global: prefetch == Prefetch::Channel,
    };
    let arguments = OwnedTable::from_iter([("x-priority", share.priority)]);
    client
        .consume_with_qos("worker", &scenario.queue, qos, &arguments)
        .await?;
    Ok((client, share))
}

/// Publishes a burst of small messages. Returns whether all were confirmed.
async fn publish(scenario: &Scenario, client: &mut Client, count: u16) -> ScenarioResult<bool> {
    for _ in 0..count {
        client.skip_bodies_above(BODY_BYTES_MAX);
        client.publish("", &scenario.queue, false).await?;
    }
    let mut confirmed = 0;
    while confirmed < usize::from(count) {
        let Some(Event::Confirmed(ids, true)) = client.next_event(Deadline::LATE_MAX).await? else {
            return Ok(false);
        };
        confirmed += ids.len();
    }
    Ok(true)
}

/// Counts `missing` deliveries. Returns false if they do not arrive.
async fn receive(
    scenario: &Scenario,
    clients: &mut [Client],
    shares: &mut [Share],
    mut missing: u16,
) -> ScenarioResult<bool> {
    let until = scenario.oracle.now() + 3 * Deadline::LATE_MAX;
    while missing > 0 && scenario.oracle.now() < until {
        for (client, share) in clients.iter_mut().zip(&mut *shares) {
            while let Some(Event::Delivered(_)) = client.next_event(POLL_INTERVAL / 10).await? {
                share.received += 1;
                missing = missing.saturating_sub(1);
            }
        }
    }
    Ok(missing == 0)
}
