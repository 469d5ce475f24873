//! The scenario for direct reply-to between two nodes. A reply must reach only its caller, at most
//! once, and in steady state it must arrive.

use super::{Scenario, ScenarioResult};
use crate::client::Event;
use crate::invariants::{Breach, Deadline};
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use std::collections::BTreeSet;
use warren_protocol::{OwnedTable, Properties, ShortStr};

const REPLY_TO: &str = "amq.rabbitmq.reply-to";
const CALLS: usize = 20;

pub(super) async fn run(scenario: &Scenario, ctx: &mut WorkloadContext) -> ScenarioResult {
    let mut server = scenario.client(ctx, &OwnedTable::new()).await?;
    let (node, since) = (ctx.node_other_than(server.node()), scenario.oracle.now());
    let mut caller = ctx.connect_to(node).await?;
    caller.consume_no_ack(REPLY_TO).await?;
    let mut awaited = BTreeSet::new();
    for _ in 0..CALLS {
        let request = Properties {
            reply_to: Some(ShortStr::truncated(REPLY_TO)),
            ..Properties::default()
        };
        caller
            .publish_with("", &scenario.queue, false, request)
            .await?;
        ctx.think().await;
        while let Some(request) = server.get(&scenario.queue, false).await? {
            let properties = Properties::parse(&request.message.properties).unwrap_or_default();
            let address = properties.reply_to.unwrap_or_default().to_string_lossy();
            awaited.insert(server.publish("", &address, false).await?);
            server.ack(request.tag, false).await?;
        }
    }
    server.close().await?;
    while let Some(event) = caller.next_event(Deadline::LATE_MAX).await? {
        if let Event::Delivered(reply) = event
            && !MessageId::from_body(&reply.message.body).is_some_and(|id| awaited.remove(&id))
        {
            let description = "a reply was duplicated or delivered to the wrong caller";
            scenario.report(Breach::always(description.into()));
        }
    }
    if let Some(id) = awaited.first() {
        scenario.report(Breach::in_steady_state(
            since,
            format!("reply {id} never arrived"),
        ));
    }
    caller.close().await
}
