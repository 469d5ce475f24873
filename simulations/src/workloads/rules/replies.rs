//! The trial of direct reply-to, between two nodes: a reply reaches only its caller, and at most
//! once. In calm it does reach it.

use super::{Outcome, Trial};
use crate::client::Event;
use crate::invariants::{Breach, Deadline};
use crate::message::MessageId;
use crate::workloads::Worker;
use std::collections::BTreeSet;
use warren_protocol::{OwnedTable, Properties, ShortStr};

const REPLY_TO: &str = "amq.rabbitmq.reply-to";
const CALLS: usize = 20;

pub(super) async fn call(trial: &Trial, worker: &mut Worker) -> Outcome {
    let mut server = trial.client(worker, &OwnedTable::new()).await?;
    let (node, since) = (worker.node_other_than(server.node()), trial.oracle.now());
    let mut caller = worker.connect_to(node).await?;
    caller.consume_no_ack(REPLY_TO).await?;
    let mut awaited = BTreeSet::new();
    for _ in 0..CALLS {
        let request = Properties {
            reply_to: Some(ShortStr::truncated(REPLY_TO)),
            ..Properties::default()
        };
        caller
            .publish_with("", &trial.queue, false, request)
            .await?;
        worker.think().await;
        while let Some(request) = server.get(&trial.queue, false).await? {
            let properties = Properties::parse(&request.properties).unwrap_or_default();
            let address = properties.reply_to.unwrap_or_default().to_string_lossy();
            awaited.insert(server.publish("", &address, false).await?);
            server.ack(request.tag, false).await?;
        }
    }
    server.close().await?;
    while let Some(event) = caller.next_event(Deadline::LATE_MAX).await? {
        if let Event::Delivered(reply) = event
            && !MessageId::read(&reply.body).is_some_and(|id| awaited.remove(&id))
        {
            let what = "a reply came twice, or to another caller";
            trial.judge(Breach::always(what.into()));
        }
    }
    if let Some(id) = awaited.first() {
        trial.judge(Breach::in_calm(since, format!("the reply {id} never came")));
    }
    caller.close().await
}
