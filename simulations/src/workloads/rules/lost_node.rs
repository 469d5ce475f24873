//! The trial of `x-consumer-disconnected-timeout`: a consumer holds a message for a while, and if
//! its node is killed meanwhile, a client at another node looks for that message.
//!
//! It does not come early while that node stays away and the queue keeps its leader, which alone
//! knows who held it.

use super::{Outcome, POLL, Trial};
use crate::client::{Client, Event, Failure};
use crate::invariants::Deadline;
use crate::workloads::Worker;
use std::time::Duration;
use warren_model::command::Place;
use warren_protocol::OwnedTable;

const EVENT: &str = "the lost consumer's message";
/// Longer than a node takes to be marked down, when the message would come without the rule.
const TIMEOUT_MS: i32 = 5000;
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);
/// How long the consumer waits for a kill.
const HOLDING: Duration = Duration::from_secs(4);

pub(super) async fn hold(trial: &Trial, worker: &mut Worker) -> Outcome {
    let mut arguments = OwnedTable::new();
    arguments
        .put("x-queue-type", "quorum")
        .put("x-consumer-disconnected-timeout", TIMEOUT_MS);
    let (mut holder, oracle) = (trial.client(worker, &arguments).await?, &trial.oracle);
    let (since, leader) = (oracle.now(), leader_of(trial));
    holder.publish_and_wait("", &trial.queue).await?;
    holder
        .consume_as("lost", &trial.queue, 1, &OwnedTable::new())
        .await?;
    let Some(Event::Delivered(_)) = holder.next_event(HOLDING).await? else {
        return holder.close().await;
    };
    let killed = match holder.next_event(HOLDING).await {
        Ok(_) => return holder.close().await,
        Err(Failure::Lost(_)) => oracle.killed(holder.node()),
        Err(failure) => return Err(failure),
    };
    let (Some(killed), Some((node, _))) = (killed, leader) else {
        return Ok(());
    };
    let deadline = Deadline {
        asked: killed,
        answered: Some(oracle.now()),
        span: TIMEOUT,
    };
    let other = worker.node_other_than(holder.node());
    let mut witness = worker.connect_to(other).await?;
    let has_come = look_for(trial, &mut witness, &deadline).await?;
    let is_led_alike = leader_of(trial) == leader && !oracle.was_faulted_since(node, since);
    if has_come && is_led_alike && oracle.killed(holder.node()) == Some(killed) {
        trial.judge(deadline.came(EVENT, oracle.now()));
    }
    witness.close().await
}

/// Asks until the message comes, or the run ends.
async fn look_for(trial: &Trial, witness: &mut Client, deadline: &Deadline) -> Outcome<bool> {
    while !trial.oracle.is_stopping() {
        let asked = trial.oracle.now();
        if witness.get(&trial.queue, false).await?.is_some() {
            return Ok(true);
        }
        trial.judge(deadline.had_not_come(EVENT, asked));
        tokio::time::sleep(POLL).await;
    }
    Ok(false)
}

/// The node that leads the trial's queue in the latest term, and that term.
fn leader_of(trial: &Trial) -> Option<(usize, u64)> {
    let leaders = trial
        .oracle
        .running()
        .into_iter()
        .filter_map(|(number, node)| {
            let place = node
                .metadata()
                .table()
                .read()
                .queue("/", &trial.queue)?
                .place;
            let Place::Shard(shard) = place else {
                return None;
            };
            Some((number, node.shard_status(shard)?.leading?))
        });
    leaders.max_by_key(|(_, term)| *term)
}
