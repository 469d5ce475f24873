//! The message trace scenario: publishes for a while and follows each message to its final queue,
//! reconnecting after failures.

use super::{Case, POLL_INTERVAL, Scenario, ScenarioResult, WAIT};
use crate::client::{Client, Event, WireDelivery};
use crate::invariants::{Arrival, Breach, Deadline, SettingsChecker};
use crate::message::MessageId;
use crate::operator::{OperatorAction, operate};
use crate::oracle::STEADY_AFTER;
use crate::workloads::WorkloadContext;
use std::time::Duration;
use warren_amqp091::{OwnedTable, Properties, ShortStr, Table};

/// How long the scenario publishes.
const PUBLISH_DURATION: Duration = Duration::from_secs(3);

struct MessageTrace<'a> {
    scenario: &'a Scenario,
    case: Case,
    /// Queue names and arguments, in the order of [`Case::queues`].
    queues: Vec<(String, OwnedTable)>,
    checker: SettingsChecker,
    publishes_until: Duration,
    is_released: bool,
}

pub(super) async fn run(
    scenario: &Scenario,
    case: Case,
    ctx: &mut WorkloadContext,
) -> ScenarioResult {
    let mut trace = MessageTrace::new(scenario, case);
    while trace.attempt(ctx).await.is_err() {
        trace.checker.connection_lost();
        tokio::time::sleep(2 * POLL_INTERVAL).await;
    }
    Ok(())
}

impl<'a> MessageTrace<'a> {
    fn new(scenario: &'a Scenario, case: Case) -> Self {
        let name = |index: usize| format!("{}{}", scenario.queue, ".dead".repeat(index));
        let mut queues: Vec<_> = (0..).map(name).zip(case.queues()).collect();
        for next in 1..queues.len() {
            let (_, arguments) = &mut queues[next - 1];
            arguments
                .put("x-dead-letter-exchange", "")
                .put("x-dead-letter-routing-key", &*name(next));
        }
        let mut checker = SettingsChecker::new(case.guarantees());
        checker.is_withheld = case.release().is_some();
        Self {
            scenario,
            case,
            queues,
            checker,
            publishes_until: scenario.oracle.now() + PUBLISH_DURATION,
            is_released: false,
        }
    }

    /// Continues the scenario on a new connection until it completes or the connection fails.
    async fn attempt(&mut self, ctx: &mut WorkloadContext) -> ScenarioResult {
        let (mut client, oracle) = (self.prepare(ctx).await?, &self.scenario.oracle);
        while oracle.now() < self.publishes_until {
            self.publish(ctx, &mut client).await?;
            if !self.case.consumes_after_publishing() {
                self.consume(ctx, &mut client).await?;
            }
            ctx.think().await;
        }
        let all_late = self.publishes_until + WAIT + 2 * Deadline::LATE_MAX;
        while let Some(id) = self.checker.missing()
            && !(self.case.guarantees().may_lose && oracle.now() > all_late)
        {
            if oracle.is_steady_for(STEADY_AFTER)
                && !oracle.has_saturated_disks()
                && oracle.now() > self.publishes_until + STEADY_AFTER
            {
                let description = format!("{id} was confirmed but never arrived");
                self.scenario.report(Breach::always(description));
            }
            self.release(ctx, &mut client).await?;
            self.consume(ctx, &mut client).await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        client.close().await
    }

    async fn prepare(&self, ctx: &mut WorkloadContext) -> ScenarioResult<Client> {
        let node = ctx.any_node();
        let mut client = ctx.connect_to(node).await?;
        let missing = usize::from(self.case == Case::Parking);
        for (queue, arguments) in self.queues.iter().rev().skip(missing) {
            let is_in_memory = self.case == Case::TtlInMemory && *queue == self.scenario.queue;
            client.declare_as(queue, !is_in_memory, arguments).await?;
        }
        if self.case == Case::DelayingExchange {
            let name = &self.scenario.queue;
            client.declare_delayed_exchange(name).await?;
            client.bind(name, name, "").await?;
        }
        if self.case == Case::Pause && self.checker.is_withheld {
            operate(
                &ctx.cluster,
                node,
                &self.scenario.queue,
                OperatorAction::Pause,
            )
            .await?;
        }
        if self.case.is_transacted() {
            client.select_tx().await?;
        } else {
            client.confirm().await?;
        }
        Ok(client)
    }

    /// Publishes a burst with several batches in flight, so that a leader is likely to fail with
    /// one outstanding.
    async fn publish(&mut self, ctx: &mut WorkloadContext, client: &mut Client) -> ScenarioResult {
        let (mut ids, oracle) = (Vec::new(), &self.scenario.oracle);
        if self.case == Case::TtlInMemory {
            // Redeclare the queue, because it may have been lost with its node.
            let (queue, arguments) = &self.queues[0];
            client.declare_as(queue, false, arguments).await?;
        }
        for _ in 0..=ctx.below(8) {
            ids.push(self.publish_one(ctx, client).await?);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        if self.case.is_transacted() {
            let commits = ctx.chance(0.7);
            client.end_transaction(commits).await?;
            self.checker.confirmed(&ids, commits, oracle.now());
        }
        while client.unconfirmed() > 0 || client.has_events() {
            match client.next_event(Duration::from_secs(30)).await? {
                Some(Event::Confirmed(ids, ok)) => self.checker.confirmed(&ids, ok, oracle.now()),
                Some(Event::Delivered(_) | Event::Returned(_) | Event::Cancelled) => {}
                None => return client.report_timeout("confirms"),
            }
        }
        Ok(())
    }

    async fn publish_one(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
    ) -> ScenarioResult<MessageId> {
        let (priority, delay) = (self.case.priority(ctx), self.case.delay(ctx));
        let delay_ms = delay.as_millis().to_string();
        let (exchange, header) = if self.case == Case::DelayingExchange {
            (&*self.scenario.queue, "x-delay")
        } else {
            ("", "x-delivery-delay")
        };
        let delay_header = OwnedTable::new().put(header, &*delay_ms).to_bytes();
        let properties = Properties {
            priority,
            expiration: (self.case == Case::ExactExpiry).then(|| ShortStr::truncated(&delay_ms)),
            headers: Table::parse(&delay_header)
                .ok()
                .filter(|_| matches!(self.case, Case::Delay | Case::DelayingExchange)),
            ..Properties::default()
        };
        let (id, now) = (client.next_id(), self.scenario.oracle.now());
        self.checker
            .published(id, priority.unwrap_or(0), delay, now);
        client
            .publish_with(exchange, &self.scenario.queue, false, properties)
            .await
    }

    /// Performs the operator action that releases the messages. This is repeated, because more
    /// messages may have been parked since, and a pause that timed out may take effect late.
    async fn release(&mut self, ctx: &WorkloadContext, client: &mut Client) -> ScenarioResult {
        let Some(action) = self.case.release() else {
            return Ok(());
        };
        self.checker.is_withheld = false;
        if self.case == Case::Parking {
            let (target, arguments) = &self.queues[1];
            client.declare_with(target, arguments).await?;
        }
        operate(&ctx.cluster, client.node(), &self.scenario.queue, action).await?;
        if !std::mem::replace(&mut self.is_released, true) {
            self.checker.released(self.scenario.oracle.now());
        }
        Ok(())
    }

    /// Consumes the messages that have reached their final queue. Then rejects messages in the
    /// first queue, if the case needs that to dead-letter them.
    async fn consume(&mut self, ctx: &mut WorkloadContext, client: &mut Client) -> ScenarioResult {
        let (scenario, began) = (self.scenario, self.scenario.oracle.now());
        let ends = self.queues.iter().enumerate();
        for (index, (queue, _)) in ends.skip(self.case.dead_letters_all().into()) {
            while let Some(got) = client.get(queue, false).await? {
                if self.case == Case::RolledBackAcks && ctx.chance(0.3) {
                    roll_back_ack(client, got.tag).await?;
                    continue;
                }
                scenario.report(id_of(&got).and_then(|id| {
                    let arrival = Arrival {
                        id,
                        is_dead_letter: index > 0,
                        redelivered: got.redelivered,
                    };
                    self.checker.arrived(arrival, scenario.oracle.now())
                }));
                client.ack(got.tag, false).await?;
            }
        }
        scenario.report(self.checker.check_none_overdue(began));
        if self.case.is_transacted() {
            client.end_transaction(true).await?;
        }
        if matches!(self.case, Case::Rejection | Case::DeliveryLimit) {
            let mut tags = Vec::new();
            while let Some(got) = client.get(&scenario.queue, false).await? {
                scenario
                    .report(id_of(&got).and_then(|id| self.checker.check_not_dead_lettered(id)));
                tags.push(got.tag);
            }
            for tag in tags {
                client.reject(tag, self.case == Case::DeliveryLimit).await?;
            }
        }
        Ok(())
    }
}

/// Acks a message and rolls the ack back. The message is then still unacked, and is requeued.
async fn roll_back_ack(client: &mut Client, tag: u64) -> ScenarioResult {
    client.end_transaction(true).await?;
    client.ack(tag, false).await?;
    client.end_transaction(false).await?;
    client.requeue(tag).await?;
    client.end_transaction(true).await
}

fn id_of(got: &WireDelivery) -> Result<MessageId, Breach> {
    MessageId::from_body(&got.message.body).ok_or_else(|| Breach {
        description: "a message body was modified".into(),
        steady_from: None,
    })
}
