//! The scenario for direct reply-to between two nodes. A reply must reach only its caller, at most
//! once. It must arrive in steady state. Otherwise its caller may be cancelled instead, and a reply can be
//! lost unnoticed only with a node.

use super::{Scenario, ScenarioResult};
use crate::client::Event;
use crate::invariants::{Breach, Deadline};
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_amqp091::{OwnedTable, Properties, ShortStr};

const REPLY_TO: &str = "amq.rabbitmq.reply-to";
const CALLS: usize = 20;
/// The time after a disturbance within which the nodes are linked again.
const RELINK_TIME: Duration = Duration::from_secs(5);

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
    loop {
        let was_steady = scenario.oracle.is_steady_for(RELINK_TIME);
        match caller.next_event(Deadline::LATE_MAX).await? {
            Some(Event::Delivered(reply)) => {
                if !MessageId::from_body(&reply.message.body).is_some_and(|id| awaited.remove(&id))
                {
                    let description = "a reply was duplicated or delivered to the wrong caller";
                    scenario.report(Breach::always(description.into()));
                }
            }
            Some(Event::Cancelled) => {
                let description = "the caller was cancelled".into();
                scenario.report(Breach::in_steady_state(since, description));
                break;
            }
            Some(Event::Returned(_) | Event::Confirmed(..)) => {}
            None => {
                let Some(id) = awaited.first() else { break };
                let description = format!("reply {id} never arrived");
                let last_end = scenario.oracle.state().deletions.incarnations.last_end;
                if last_end >= since || scenario.oracle.is_stopping() {
                    scenario.report(Breach::in_steady_state(since, description));
                    break;
                }
                if was_steady && scenario.oracle.is_steady_for(RELINK_TIME) {
                    scenario.report(Breach::always(description));
                    break;
                }
            }
        }
    }
    caller.close().await
}
