//! Publishes for a while, and follows each message to the queue that it ends in.

use super::{Case, Outcome, POLL, Trial, WAIT};
use crate::client::{Client, Event, Incoming};
use crate::invariants::{Arrival, Breach, Deadline, Rules};
use crate::message::MessageId;
use crate::operator::{Action, operate};
use crate::workloads::Worker;
use std::time::Duration;
use warren_protocol::{OwnedTable, Properties, ShortStr, Table};

/// How long a trial publishes.
const PUBLISHING: Duration = Duration::from_secs(3);
/// A message is lost if it has not come after so long without a fault.
const CALM: Duration = Duration::from_secs(22);

struct Journey<'a> {
    trial: &'a Trial,
    case: Case,
    /// Names and arguments, in the order of [`Case::queues`].
    queues: Vec<(String, OwnedTable)>,
    seen: Rules,
    publishes_until: Duration,
    is_released: bool,
}

pub(super) async fn follow(trial: &Trial, case: Case, worker: &mut Worker) -> Outcome {
    let mut journey = Journey::new(trial, case);
    while journey.attempt(worker).await.is_err() {
        journey.seen.connection_lost();
        tokio::time::sleep(2 * POLL).await;
    }
    Ok(())
}

impl<'a> Journey<'a> {
    fn new(trial: &'a Trial, case: Case) -> Self {
        let name = |place: usize| format!("{}{}", trial.queue, ".dead".repeat(place));
        let mut queues: Vec<_> = (0..).map(name).zip(case.queues()).collect();
        for next in 1..queues.len() {
            let (_, arguments) = &mut queues[next - 1];
            arguments
                .put("x-dead-letter-exchange", "")
                .put("x-dead-letter-routing-key", &*name(next));
        }
        let mut seen = Rules::new(case.promise());
        seen.is_withheld = case.release().is_some();
        Self {
            trial,
            case,
            queues,
            seen,
            publishes_until: trial.oracle.now() + PUBLISHING,
            is_released: false,
        }
    }

    /// Goes on over a new connection until the trial is over, or that fails.
    async fn attempt(&mut self, worker: &mut Worker) -> Outcome {
        let (mut client, oracle) = (self.prepare(worker).await?, &self.trial.oracle);
        while oracle.now() < self.publishes_until {
            self.publish(worker, &mut client).await?;
            if !self.case.piles_up() {
                self.take(worker, &mut client).await?;
            }
            worker.think().await;
        }
        let all_late = self.publishes_until + WAIT + 2 * Deadline::LATE_MAX;
        while let Some(id) = self.seen.missing()
            && !(self.case.promise().may_lose && oracle.now() > all_late)
        {
            if oracle.is_calm_for(CALM) && oracle.now() > self.publishes_until + CALM {
                let what = format!("{id} was confirmed, and never came");
                self.trial.judge(Breach::always(what));
            }
            self.release(worker, &mut client).await?;
            self.take(worker, &mut client).await?;
            tokio::time::sleep(POLL).await;
        }
        client.close().await
    }

    async fn prepare(&self, worker: &mut Worker) -> Outcome<Client> {
        let node = worker.any_node();
        let mut client = worker.connect_to(node).await?;
        let missing = usize::from(self.case == Case::Parking);
        for (queue, arguments) in self.queues.iter().rev().skip(missing) {
            let is_in_memory = self.case == Case::TtlInMemory && *queue == self.trial.queue;
            client.declare_as(queue, !is_in_memory, arguments).await?;
        }
        if self.case == Case::DelayingExchange {
            let name = &self.trial.queue;
            client.declare_delaying(name).await?;
            client.bind(name, name, "").await?;
        }
        if self.case == Case::Pause && self.seen.is_withheld {
            operate(&worker.cluster, node, &self.trial.queue, Action::Pause).await?;
        }
        if self.case.is_transacted() {
            client.transact().await?;
        } else {
            client.confirm().await?;
        }
        Ok(client)
    }

    /// Has several batches under way, so that a leader is likely to die with one.
    async fn publish(&mut self, worker: &mut Worker, client: &mut Client) -> Outcome {
        let (mut ids, oracle) = (Vec::new(), &self.trial.oracle);
        if self.case == Case::TtlInMemory {
            // It goes with its node.
            let (queue, arguments) = &self.queues[0];
            client.declare_as(queue, false, arguments).await?;
        }
        for _ in 0..=worker.below(8) {
            ids.push(self.publish_one(worker, client).await?);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        if self.case.is_transacted() {
            let commits = worker.chance(0.7);
            client.end_transaction(commits).await?;
            self.seen.confirmed(&ids, commits, oracle.now());
        }
        while client.unconfirmed() > 0 || client.has_events() {
            match client.next_event(Duration::from_secs(30)).await? {
                Some(Event::Confirmed(ids, ok)) => self.seen.confirmed(&ids, ok, oracle.now()),
                Some(Event::Delivered(_) | Event::Returned(_) | Event::Cancelled) => {}
                None => return client.hung("confirms"),
            }
        }
        Ok(())
    }

    async fn publish_one(
        &mut self,
        worker: &mut Worker,
        client: &mut Client,
    ) -> Outcome<MessageId> {
        let (priority, span) = (self.case.priority(worker), self.case.span(worker));
        let span_ms = span.as_millis().to_string();
        let (exchange, header) = if self.case == Case::DelayingExchange {
            (&*self.trial.queue, "x-delay")
        } else {
            ("", "x-delivery-delay")
        };
        let delay = OwnedTable::new().put(header, &*span_ms).to_bytes();
        let properties = Properties {
            priority,
            expiration: (self.case == Case::ExactExpiry).then(|| ShortStr::truncated(&span_ms)),
            headers: Table::parse(&delay)
                .ok()
                .filter(|_| matches!(self.case, Case::Delay | Case::DelayingExchange)),
            ..Properties::default()
        };
        let (id, now) = (client.next_id(), self.trial.oracle.now());
        self.seen.published(id, priority.unwrap_or(0), span, now);
        client
            .publish_with(exchange, &self.trial.queue, false, properties)
            .await
    }

    /// Lets the messages go, again and again: more may be parked since, and a pause that had no
    /// answer may take effect late.
    async fn release(&mut self, worker: &Worker, client: &mut Client) -> Outcome {
        let Some(action) = self.case.release() else {
            return Ok(());
        };
        self.seen.is_withheld = false;
        if self.case == Case::Parking {
            let (target, arguments) = &self.queues[1];
            client.declare_with(target, arguments).await?;
        }
        operate(&worker.cluster, client.node(), &self.trial.queue, action).await?;
        if !std::mem::replace(&mut self.is_released, true) {
            self.seen.released(self.trial.oracle.now());
        }
        Ok(())
    }

    /// Takes what has come to its end, then lets more die where that takes a client.
    async fn take(&mut self, worker: &mut Worker, client: &mut Client) -> Outcome {
        let (trial, began) = (self.trial, self.trial.oracle.now());
        let ends = self.queues.iter().enumerate();
        for (place, (queue, _)) in ends.skip(self.case.all_die().into()) {
            while let Some(got) = client.get(queue, false).await? {
                if self.case == Case::RolledBackAcks && worker.chance(0.3) {
                    roll_back_ack(client, got.tag).await?;
                    continue;
                }
                trial.judge(id_of(&got).and_then(|id| {
                    let arrival = Arrival {
                        id,
                        is_dead: place > 0,
                        redelivered: got.redelivered,
                    };
                    self.seen.arrived(arrival, trial.oracle.now())
                }));
                client.ack(got.tag, false).await?;
            }
        }
        trial.judge(self.seen.emptied(began));
        if self.case.is_transacted() {
            client.end_transaction(true).await?;
        }
        if matches!(self.case, Case::Rejection | Case::DeliveryLimit) {
            let mut tags = Vec::new();
            while let Some(got) = client.get(&trial.queue, false).await? {
                trial.judge(id_of(&got).and_then(|id| self.seen.alive(id)));
                tags.push(got.tag);
            }
            for tag in tags {
                client.reject(tag, self.case == Case::DeliveryLimit).await?;
            }
        }
        Ok(())
    }
}

/// The message is still held after the rollback, and goes back to its queue then.
async fn roll_back_ack(client: &mut Client, tag: u64) -> Outcome {
    client.end_transaction(true).await?;
    client.ack(tag, false).await?;
    client.end_transaction(false).await?;
    client.requeue(tag).await?;
    client.end_transaction(true).await
}

fn id_of(got: &Incoming) -> Result<MessageId, Breach> {
    MessageId::read(&got.body).ok_or_else(|| Breach {
        what: "a body has changed".into(),
        calm_from: None,
    })
}
