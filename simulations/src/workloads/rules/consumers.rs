//! Trials of the rules for consumers and for the messages that they hold.

use super::{Outcome, POLL, Trial, WAIT, WAIT_MS};
use crate::client::{Client, Event};
use crate::invariants::{Breach, Deadline};
use crate::workloads::Worker;
use std::time::Duration;
use warren_protocol::OwnedTable;

/// A node tells a new leader how long a message was held, by a clock that may run 1 % fast.
const DRIFT_MAX: Duration = Duration::from_millis(50);

/// Two consumers that could take one message each, and settle none, get one between them. It holds
/// while their node has no fault.
pub(super) async fn single_active(trial: &Trial, worker: &mut Worker) -> Outcome {
    let arguments = OwnedTable::from_iter([("x-single-active-consumer", true)]);
    let (mut client, since) = (trial.client(worker, &arguments).await?, trial.oracle.now());
    for tag in ["first", "second"] {
        client
            .consume_as(tag, &trial.queue, 1, &OwnedTable::new())
            .await?;
        client.publish("", &trial.queue, false).await?;
    }
    if served(&mut client, 2 * WAIT).await?.len() > 1 {
        let verdict = Breach::always("two consumers were active at once".into());
        trial.judge_unless_faulted(&client, since, verdict);
    }
    client.close().await
}

/// The consumer with the lower priority gets only what the other has no room for. It holds in calm:
/// over a new link, consumers are attached one by one.
pub(super) async fn priority(trial: &Trial, worker: &mut Worker) -> Outcome {
    let mut client = trial.client(worker, &OwnedTable::new()).await?;
    let since = trial.oracle.now();
    for (tag, priority) in [("low", 0), ("high", 1)] {
        let arguments = OwnedTable::from_iter([("x-priority", priority)]);
        client.consume_as(tag, &trial.queue, 2, &arguments).await?;
    }
    for _ in 0..3 {
        client.publish("", &trial.queue, false).await?;
    }
    let mut served = served(&mut client, Deadline::LATE_MAX).await?;
    served.sort();
    if served != ["high", "high", "low"] {
        trial.judge(Breach::in_calm(since, format!("{served:?} were served")));
    }
    client.close().await
}

/// The consumer's tag of each delivery, until nothing has come for so long.
async fn served(client: &mut Client, silence: Duration) -> Outcome<Vec<String>> {
    let mut tags = Vec::new();
    while let Some(event) = client.next_event(silence).await? {
        if let Event::Delivered(delivery) = event {
            tags.push(delivery.consumer);
        }
    }
    Ok(tags)
}

/// A consumer that holds a message is cancelled: not early while its node has no fault. In calm
/// that is not late, and the message is ready again.
pub(super) async fn timeout(trial: &Trial, worker: &mut Worker) -> Outcome {
    const EVENT: &str = "the consumer's timeout";
    let (mut client, oracle) = (
        trial.client(worker, &OwnedTable::new()).await?,
        &trial.oracle,
    );
    let arguments = OwnedTable::from_iter([("x-consumer-timeout", WAIT_MS)]);
    let since = oracle.now();
    client
        .consume_as("slow", &trial.queue, 1, &arguments)
        .await?;
    let mut deadline = Deadline {
        asked: oracle.now(),
        answered: None,
        span: WAIT - DRIFT_MAX,
    };
    client.publish("", &trial.queue, false).await?;
    loop {
        match client.next_event(POLL).await? {
            Some(Event::Delivered(_)) => deadline.answered = Some(oracle.now()),
            Some(Event::Confirmed(_, false)) => return client.close().await,
            Some(Event::Confirmed(_, true) | Event::Returned(_)) => {}
            Some(Event::Cancelled) if oracle.may_have_stranded_since(since) => {
                return client.close().await;
            }
            Some(Event::Cancelled) => break,
            None => trial.judge(deadline.had_not_come(EVENT, oracle.now())),
        }
    }
    trial.judge_unless_faulted(&client, since, deadline.came(EVENT, oracle.now()));
    if client.get(&trial.queue, false).await?.is_none() {
        trial.judge(Breach::in_calm(since, "the message did not go back".into()));
    }
    client.close().await
}

/// A rejected message pauses, the second time for twice as long or by a multiplier. The pause is
/// not short while the client's node has no fault, and not long in calm.
pub(super) async fn delayed_retry(trial: &Trial, worker: &mut Worker) -> Outcome {
    const EVENT: &str = "the rejected message";
    let mut arguments = OwnedTable::new();
    arguments
        .put("x-queue-type", "quorum")
        .put("x-delayed-retry-type", "failed")
        .put("x-delayed-retry-min", WAIT_MS)
        .put("x-delayed-retry-max", 3 * WAIT_MS);
    let multiplier = *worker.pick(&[None, Some(3_u16)]);
    if let Some(multiplier) = multiplier {
        arguments.put("x-delayed-retry-multiplier", i32::from(multiplier));
    }
    let (mut client, oracle) = (trial.client(worker, &arguments).await?, &trial.oracle);
    let since = oracle.now();
    client.publish_and_wait("", &trial.queue).await?;
    let Some(mut held) = client.get(&trial.queue, false).await? else {
        return client.close().await;
    };
    for times in [1, multiplier.map_or(2, u32::from)] {
        let deadline = Deadline {
            asked: oracle.now(),
            answered: Some(oracle.now()),
            span: times * WAIT,
        };
        client.requeue(held.tag).await?;
        held = loop {
            let asked = oracle.now();
            if let Some(got) = client.get(&trial.queue, false).await? {
                break got;
            }
            trial.judge(deadline.had_not_come(EVENT, asked));
            tokio::time::sleep(POLL).await;
        };
        trial.judge_unless_faulted(&client, since, deadline.came(EVENT, oracle.now()));
    }
    client.close().await
}
