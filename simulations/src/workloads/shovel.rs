//! The workload that publishes through a shovel. Each client has its own shovel from a durable queue,
//! a stream or an exchange to a durable queue. When the run stops, the destination must have every
//! confirmed message.

use super::WorkloadContext;
use crate::client::{Client, ClientError, Event};
use crate::cluster::dialer::SILENT_BROKER;
use crate::invariants::Shovels;
use crate::message::MessageId;
use crate::operator::{OperatorAction, operate};
use crate::options::node_name;
use rand::RngExt;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_amqp091::OwnedTable;
use warren_links::{LinkId, Phase, Status};

/// How long the destination may stay empty at the end while messages are missing. It covers the
/// shovel's reconnect delay.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Low enough for an outage's retries to exceed it, and above the number of lost leases in a run.
const DELIVERY_LIMIT: i64 = 10;
/// The value of `links.max_per_vhost`. No run has more clients with a shovel.
pub(crate) const LIMITED_LINKS_MAX: usize = 4;

/// The difficulties that a shovel meets, besides the faults of nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ShovelScenario {
    Plain,
    /// The destination queue has a length limit, and refuses messages.
    FullDestination,
    /// Like [`Self::FullDestination`], but messages enter the queue without being routed.
    KeptRoute,
    /// The source has a delivery limit. The destination is an exchange that is at times missing, or
    /// internal so that publishes close the channel.
    FailingDestination,
    /// The source is a stream, in which a successor must continue.
    StreamSource,
    /// Two shovels compete for the source, over shared network connections to any node.
    SharedConnection,
    /// The author is a policymaker, who at times lacks permissions or has too many links.
    Policymaker,
    /// Both ends are AMQP 1.0 connections to any node.
    Amqp10,
    /// The source is an exchange, whose messages must collect while no node runs the shovel.
    ExchangeSource,
    /// Each end has two URIs, one of which leads to a broker that is silent during the handshake.
    SilentBroker,
    /// Like [`Self::SilentBroker`], with AMQP 1.0.
    SilentAmqp10Broker,
}

impl ShovelScenario {
    /// Those that any run may draw. The silent broker is not among them: a link that a fault keeps
    /// from its other broker may wait there for long.
    pub(crate) const ALL: [Self; 9] = [
        Self::Plain,
        Self::FullDestination,
        Self::KeptRoute,
        Self::FailingDestination,
        Self::StreamSource,
        Self::SharedConnection,
        Self::Policymaker,
        Self::Amqp10,
        Self::ExchangeSource,
    ];

    fn uses_network(self) -> bool {
        matches!(self, Self::SharedConnection | Self::Amqp10) || self.has_silent_broker()
    }

    fn uses_amqp10(self) -> bool {
        matches!(self, Self::Amqp10 | Self::SilentAmqp10Broker)
    }

    fn has_silent_broker(self) -> bool {
        matches!(self, Self::SilentBroker | Self::SilentAmqp10Broker)
    }

    /// Returns the definition of the shovel from `source`. `hosts` are the cluster's nodes.
    pub(crate) fn definition(self, source: &str, hosts: &[String]) -> String {
        let (key, delay) = match self {
            Self::Plain
            | Self::FullDestination
            | Self::KeptRoute
            | Self::StreamSource
            | Self::ExchangeSource
            | Self::Policymaker => ("dest-queue", "1"),
            Self::SharedConnection | Self::SilentBroker => ("dest-queue", "0.1"),
            Self::Amqp10 | Self::SilentAmqp10Broker => ("dest-address", "0.1"),
            Self::FailingDestination => ("dest-exchange", "0.1"),
        };
        let uris = if self.uses_network() {
            let silent = [SILENT_BROKER.to_owned()];
            let hosts = if self.has_silent_broker() {
                &silent
            } else {
                hosts
            };
            // The operator may remove all of today's nodes.
            let hosts = hosts.iter().map(String::as_str).chain(["127.0.0.1"]);
            let sharing = if self == Self::SharedConnection {
                "shared_connection=all&"
            } else {
                ""
            };
            let query = format!("{sharing}heartbeat=1&connection_timeout=500");
            let uris = hosts.map(|host| format!(r#""amqp://guest:guest@{host}?{query}""#));
            format!("[{}]", uris.collect::<Vec<_>>().join(", "))
        } else {
            r#""amqp://""#.to_owned()
        };
        let destination = destination_of(source);
        if self.uses_amqp10() {
            return format!(
                r#"{{"src-protocol": "amqp10", "src-uri": {uris}, "src-address": "/queues/{source}", "dest-protocol": "amqp10", "dest-uri": {uris}, "{key}": "/queues/{destination}", "reconnect-delay": {delay}}}"#
            );
        }
        let route = if self == Self::KeptRoute {
            r#", "dest-keep-route": true"#
        } else {
            ""
        };
        let from = if self == Self::ExchangeSource {
            r#""src-exchange": "amq.direct", "src-exchange-key""#
        } else {
            r#""src-queue""#
        };
        format!(
            r#"{{"src-uri": {uris}, {from}: "{source}", "dest-uri": {uris}, "{key}": "{destination}", "reconnect-delay": {delay}{route}}}"#
        )
    }
}

/// The situation of the author in [`ShovelScenario::Policymaker`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AuthorState {
    Permitted,
    WithoutPermissions,
    /// Other shovels take all places of the virtual host.
    OverLimit,
}

/// The state of the exchange in [`ShovelScenario::FailingDestination`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ExchangeState {
    Working,
    Missing,
    Internal,
}

/// Decides when the missing messages count as lost.
struct ArrivalDeadline(Duration);

impl ArrivalDeadline {
    fn starting_at(now: Duration) -> Self {
        Self(now + ARRIVAL_TIMEOUT)
    }

    /// Takes the result of [`collect`]. Only a complete read proves a loss, because dials of a node that
    /// has left can use up the time. The run's own timeout detects a destination that stays unreadable.
    fn is_missed(&mut self, collected: &Result<bool, ClientError>, now: Duration) -> bool {
        if matches!(collected, Ok(true)) {
            *self = Self::starting_at(now);
        }
        collected.is_ok() && now > self.0
    }
}

pub(super) async fn run(ctx: &mut WorkloadContext) {
    let source = format!("shovel.{}", ctx.host);
    let destination = destination_of(&source);
    let (oracle, id) = (ctx.oracle.clone(), LinkId::shovel("/", &source));
    let watch = async {
        let mut last = None;
        while !oracle.is_stopping() {
            match Shovels::find_runner(&id, &oracle.running()) {
                Ok(Some(node)) if last.replace(node) != Some(node) => {
                    oracle.record(&node_name(node), format_args!("runs shovel '{}'", id.name));
                }
                verdict => oracle.report_if_failed(Shovels::NAME, verdict.map(drop)),
            }
            tokio::time::sleep(POLL_INTERVAL / 5).await;
        }
    };
    let mut confirmed = BTreeSet::new();
    let work = async {
        let mut is_started = false;
        while let Some(mut client) = ctx.connect().await {
            is_started = is_started || start(ctx, &mut client, &source).await.is_ok();
            if is_started
                && publish(ctx, &mut client, &source, &mut confirmed)
                    .await
                    .is_ok()
            {
                let _ = client.close().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    futures::future::join(watch, work).await;
    let (count, mut missing) = (confirmed.len(), confirmed);
    let mut deadline = ArrivalDeadline::starting_at(oracle.now());
    let is_failing = [
        ShovelScenario::FailingDestination,
        ShovelScenario::Policymaker,
    ]
    .contains(&ctx.shovel_scenario);
    let mut next_repair = oracle.now();
    // A policymaker's other shovels would keep those of all clients stopped.
    while ctx.shovel_scenario == ShovelScenario::Policymaker
        && repair(ctx, &source).await.is_err()
        && oracle.now() < deadline.0
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    while let Some(first) = missing.first().copied() {
        // This is repeated, because a deletion that timed out may still take effect.
        if is_failing && oracle.now() >= next_repair && repair(ctx, &source).await.is_ok() {
            next_repair = oracle.now() + ARRIVAL_TIMEOUT / 4;
        }
        // Faults can end several source connections in a row, after which a shovel needs an operator.
        if ctx.shovel_scenario.uses_network() && has_status(ctx, &source, is_halted_by_source) {
            let (node, action) = (
                ctx.any_node(),
                OperatorAction::StartShovel(ctx.shovel_scenario),
            );
            let _ = operate(&ctx.cluster, node, &source, action).await;
        }
        let collected = collect(ctx, &destination, &mut missing).await;
        if deadline.is_missed(&collected, oracle.now()) {
            let missing = missing.len();
            let description = format_args!(
                "{missing} confirmed messages never reached '{destination}', such as {first}"
            );
            return oracle.report_violation(Shovels::NAME, description);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    oracle.record(
        &ctx.host,
        format_args!("all {count} confirmed messages reached '{destination}'"),
    );
}

/// Returns the name of the queue that the shovel of `source` fills.
fn destination_of(source: &str) -> String {
    format!("{source}.moved")
}

async fn start(
    ctx: &WorkloadContext,
    client: &mut Client,
    source: &str,
) -> Result<(), ClientError> {
    let (scenario, destination) = (ctx.shovel_scenario, destination_of(source));
    let (mut of_source, mut of_destination) = (OwnedTable::new(), OwnedTable::new());
    match scenario {
        ShovelScenario::Plain
        | ShovelScenario::SharedConnection
        | ShovelScenario::Policymaker
        | ShovelScenario::ExchangeSource
        | ShovelScenario::SilentBroker
        | ShovelScenario::SilentAmqp10Broker
        | ShovelScenario::Amqp10 => {}
        ShovelScenario::FullDestination | ShovelScenario::KeptRoute => {
            of_destination.put("x-max-length", 150_i64);
            of_destination.put("x-overflow", "reject-publish");
        }
        ShovelScenario::FailingDestination => {
            of_source.put("x-queue-type", "quorum");
            of_source.put("x-delivery-limit", DELIVERY_LIMIT);
        }
        ShovelScenario::StreamSource => _ = of_source.put("x-queue-type", "stream"),
    }
    client.declare_with(source, &of_source).await?;
    client.declare_with(&destination, &of_destination).await?;
    if scenario == ShovelScenario::FailingDestination {
        client.declare_exchange(source, "fanout", true).await?;
        client.bind(&destination, source, "").await?;
    }
    let action = OperatorAction::StartShovel(scenario);
    operate(&ctx.cluster, client.node(), source, action).await?;
    // A shovel owes these sources only the messages that are published once it runs.
    while [ShovelScenario::StreamSource, ShovelScenario::ExchangeSource].contains(&scenario)
        && !has_status(ctx, source, |status| status.phase == Phase::Running)
        && !ctx.oracle.is_stopping()
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn is_halted_by_source(status: &Status) -> bool {
    status.is_halted
        && matches!(&status.phase, Phase::Failed(failure) if failure.reason.contains("delivery limit"))
}

fn has_status(ctx: &WorkloadContext, source: &str, is_wanted: fn(&Status) -> bool) -> bool {
    let nodes = ctx.oracle.running();
    let mut reports = nodes
        .iter()
        .flat_map(|(_, node)| node.admin().forwarding().reports(None, usize::MAX));
    reports.any(|report| report.id.name == source && is_wanted(&report.status))
}

/// Replaces the destination exchange. It routes through its alternate exchange, which has the
/// source's name, so that it never exists without a route.
async fn set_exchange(
    client: &mut Client,
    source: &str,
    state: ExchangeState,
) -> Result<(), ClientError> {
    let exchange = destination_of(source);
    client.delete_exchange(&exchange).await?;
    if state == ExchangeState::Missing {
        return Ok(());
    }
    client
        .declare_with_alternate(&exchange, source, state == ExchangeState::Internal)
        .await
}

async fn repair(ctx: &mut WorkloadContext, source: &str) -> Result<(), ClientError> {
    let node = ctx.any_node();
    if ctx.shovel_scenario == ShovelScenario::Policymaker {
        let action = OperatorAction::SetAuthorState(AuthorState::Permitted);
        return operate(&ctx.cluster, node, source, action).await;
    }
    let mut client = ctx.connect_to(node).await?;
    set_exchange(&mut client, source, ExchangeState::Working).await?;
    client.close().await
}

/// Publishes until the run stops.
async fn publish(
    ctx: &mut WorkloadContext,
    client: &mut Client,
    source: &str,
    confirmed: &mut BTreeSet<MessageId>,
) -> Result<(), ClientError> {
    client.confirm().await?;
    let exchange = match ctx.shovel_scenario == ShovelScenario::ExchangeSource {
        true => "amq.direct",
        false => "",
    };
    let mut next_change = ctx.oracle.now();
    while !ctx.oracle.is_stopping() {
        if ctx.shovel_scenario == ShovelScenario::FailingDestination
            && ctx.oracle.now() >= next_change
        {
            let state = *ctx.pick(&[
                ExchangeState::Working,
                ExchangeState::Missing,
                ExchangeState::Internal,
            ]);
            ctx.oracle.record(
                &ctx.host,
                format_args!("makes the destination of '{source}' {state:?}"),
            );
            set_exchange(client, source, state).await?;
            next_change = ctx.oracle.now() + Duration::from_millis(ctx.rng.random_range(200..4000));
        }
        if ctx.shovel_scenario == ShovelScenario::Policymaker && ctx.oracle.now() >= next_change {
            let state = *ctx.pick(&[
                AuthorState::Permitted,
                AuthorState::Permitted,
                AuthorState::WithoutPermissions,
                AuthorState::OverLimit,
            ]);
            let text = format_args!("makes the author of '{source}' {state:?}");
            ctx.oracle.record(&ctx.host, text);
            let action = OperatorAction::SetAuthorState(state);
            operate(&ctx.cluster, client.node(), source, action).await?;
            next_change = ctx.oracle.now() + Duration::from_millis(ctx.rng.random_range(200..4000));
        }
        if client.unconfirmed() < 20 {
            client.publish(exchange, source, false).await?;
        }
        while let Some(event) = client.next_event(ctx.habits.think).await? {
            if let Event::Confirmed(ids, true) = event {
                confirmed.extend(ids);
            }
        }
    }
    Ok(())
}

/// Empties the destination, and returns whether it had any missing message.
async fn collect(
    ctx: &mut WorkloadContext,
    destination: &str,
    missing: &mut BTreeSet<MessageId>,
) -> Result<bool, ClientError> {
    let (node, before) = (ctx.any_node(), missing.len());
    let mut client = ctx.connect_to(node).await?;
    while let Some(got) = client.get(destination, true).await? {
        if let Some(id) = MessageId::from_body(&got.message.body) {
            missing.remove(&id);
        }
    }
    client.close().await.map(|()| missing.len() < before)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_needs_a_read_without_progress_after_the_deadline() {
        let mut deadline = ArrivalDeadline::starting_at(Duration::ZERO);
        for (seconds, collected, is_lost) in [
            (0, Ok(false), false),
            (24, Err(ClientError::TimedOut), false),
            (25, Ok(true), false),
            (44, Ok(false), false),
            (46, Ok(false), true),
        ] {
            let now = Duration::from_secs(seconds);
            assert_eq!(deadline.is_missed(&collected, now), is_lost, "at {now:?}");
        }
    }
}
