//! Tries one rule after the other on queues of its own, and follows each message to its end.

use super::Worker;
use crate::client::{Client, Event, Failure};
use crate::invariants::Rules;
use crate::message::MessageId;
use std::time::Duration;
use warren_protocol::OwnedTable;

/// How long a trial publishes.
const PUBLISHING: Duration = Duration::from_secs(3);
/// A time to live, or a delay.
const WAIT_MS: i32 = 1500;
/// A message is lost if it has not come after so long without a fault.
const CALM: Duration = Duration::from_secs(22);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    Ttl,
    Rejection,
    DeliveryLimit,
    DropHead,
    /// Dead letters wait for a target that refuses them, so a leader is likely to die with some.
    FullTarget,
    RejectPublish,
    Delay,
    SingleActive,
}

const RULES: [Rule; 8] = [
    Rule::Ttl,
    Rule::Rejection,
    Rule::DeliveryLimit,
    Rule::DropHead,
    Rule::FullTarget,
    Rule::RejectPublish,
    Rule::Delay,
    Rule::SingleActive,
];

struct Trial {
    rule: Rule,
    queue: String,
    /// Where its messages end: the dead-letter queue, or the same one.
    last: String,
    seen: Rules,
    publishes_until: Duration,
}

pub(super) async fn run(worker: &mut Worker) {
    let mut round = 0;
    while !worker.oracle.is_stopping() {
        round += 1;
        let queue = format!("r.{}.{round}", worker.host);
        let mut trial = Trial::new(*worker.pick(&RULES), queue, worker.oracle.now());
        while trial.attempt(worker).await.is_err() {
            // A get that was lost holds its message for a while, and the next one overtakes it.
            trial.seen.in_order = false;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

impl Trial {
    fn new(rule: Rule, queue: String, now: Duration) -> Self {
        let stays = matches!(rule, Rule::RejectPublish | Rule::Delay | Rule::SingleActive);
        let waits = matches!(rule, Rule::Ttl | Rule::Delay);
        // The hosts' clocks are a tick apart.
        let least = Duration::from_millis(if waits { WAIT_MS as u64 - 2 } else { 0 });
        Self {
            rule,
            last: if stays {
                queue.clone()
            } else {
                format!("{queue}.dead")
            },
            queue,
            seen: Rules::new(least, matches!(rule, Rule::Ttl | Rule::DropHead)),
            publishes_until: now + PUBLISHING,
        }
    }

    fn arguments(&self) -> OwnedTable {
        let mut arguments = OwnedTable::new();
        if self.last != self.queue {
            arguments
                .put("x-dead-letter-exchange", "")
                .put("x-dead-letter-routing-key", &*self.last);
        }
        match self.rule {
            Rule::Ttl => arguments.put("x-message-ttl", WAIT_MS),
            Rule::DeliveryLimit => arguments
                .put("x-queue-type", "quorum")
                .put("x-delivery-limit", 1),
            Rule::DropHead | Rule::FullTarget => arguments.put("x-max-length", 0),
            Rule::RejectPublish => arguments
                .put("x-max-length", 1)
                .put("x-overflow", "reject-publish"),
            Rule::SingleActive => arguments.put("x-single-active-consumer", true),
            Rule::Rejection | Rule::Delay => &mut arguments,
        };
        arguments
    }

    /// Goes on over a new connection until the trial is over, or that fails.
    async fn attempt(&mut self, worker: &mut Worker) -> Result<(), Failure> {
        let node = worker.any_node();
        let (mut client, oracle) = (worker.connect_to(node).await?, worker.oracle.clone());
        if self.last != self.queue {
            let mut arguments = OwnedTable::new();
            if self.rule == Rule::FullTarget {
                arguments
                    .put("x-max-length", 5)
                    .put("x-overflow", "reject-publish");
            }
            client.declare_with(&self.last, &arguments).await?;
        }
        client.declare_with(&self.queue, &self.arguments()).await?;
        if self.rule == Rule::SingleActive {
            return self.compete(worker, client).await;
        }
        client.confirm().await?;
        loop {
            if oracle.now() < self.publishes_until {
                self.publish(worker, &mut client).await?;
            } else if let Some(id) = self.seen.missing() {
                if oracle.is_calm_for(CALM) && oracle.now() > self.publishes_until + CALM {
                    let (rule, last) = (self.rule, &self.last);
                    oracle.violated(
                        Rules::NAME,
                        format_args!("{rule:?}: {id} was confirmed, and never came to '{last}'"),
                    );
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            } else {
                return client.close().await;
            }
            self.take(worker, &mut client).await?;
            worker.think().await;
        }
    }

    async fn publish(&mut self, worker: &mut Worker, client: &mut Client) -> Result<(), Failure> {
        let delay = (self.rule == Rule::Delay).then_some(("x-delivery-delay", WAIT_MS));
        let headers: OwnedTable = delay.into_iter().collect();
        // Several batches under way, so that a leader is likely to die with one.
        for _ in 0..=worker.below(8) {
            self.seen.published(client.next_id(), worker.oracle.now());
            client
                .publish_with("", &self.queue, false, &headers)
                .await?;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        while client.unconfirmed() > 0 || client.has_events() {
            match client.next_event(Duration::from_secs(30)).await? {
                Some(Event::Confirmed(ids, is_taken)) => self.seen.confirmed(&ids, is_taken),
                Some(Event::Delivered(_) | Event::Returned(_) | Event::Cancelled) => {}
                None => return client.hung("confirms"),
            }
        }
        Ok(())
    }

    /// Takes what has come to its end, then lets more die where that takes a client.
    async fn take(&mut self, worker: &Worker, client: &mut Client) -> Result<(), Failure> {
        let (oracle, rule) = (&worker.oracle, self.rule);
        let id = |body: &[u8]| MessageId::read(body).ok_or_else(|| "a body has changed".to_owned());
        let judge = |verdict: Result<(), String>| {
            oracle.judge(
                Rules::NAME,
                verdict.map_err(|what| format!("{rule:?}: {what}")),
            )
        };
        while let Some(got) = client.get(&self.last, false).await? {
            judge(id(&got.body).and_then(|id| self.seen.arrived(id, oracle.now())));
            client.ack(got.tag, false).await?;
        }
        if matches!(rule, Rule::Rejection | Rule::DeliveryLimit) {
            let mut tags = Vec::new();
            while let Some(got) = client.get(&self.queue, false).await? {
                judge(id(&got.body).and_then(|id| self.seen.alive(id)));
                tags.push(got.tag);
            }
            for tag in tags {
                client.reject(tag, rule == Rule::DeliveryLimit).await?;
            }
        }
        Ok(())
    }

    /// Two consumers that could take one message each, and settle none, get one between them.
    async fn compete(&mut self, worker: &Worker, mut client: Client) -> Result<(), Failure> {
        let (oracle, since) = (&worker.oracle, worker.oracle.now());
        for consumer in ["first", "second"] {
            client.consume_as(consumer, &self.queue, 1).await?;
            client.publish("", &self.queue, false).await?;
        }
        let mut deliveries = 0;
        while let Some(event) = client.next_event(PUBLISHING).await? {
            deliveries += u32::from(matches!(event, Event::Delivered(_)));
        }
        if deliveries > 1 && !oracle.was_faulted_since(client.node(), since) {
            oracle.violated(
                Rules::NAME,
                format_args!("two consumers of '{}' were active at once", self.queue),
            );
        }
        client.close().await
    }
}
