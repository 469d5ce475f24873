//! Asks about a queue in use while its leader changes: counts, purges, and deletions of what is unused or empty.
//!
//! Each life has a queue of its own, with a consumer that keeps most of what it gets. Another connection, to another node, publishes and asks; what must hold for the
//! answers is said in [`crate::invariants::Inspected`]. A life ends with its consumer's connection, with a fault of the consumer's node, and when it is not known whether a
//! purge or deletion was made; its queue is not used again.

use super::Worker;
use crate::client::{Client, Event, Failure};
use crate::invariants::{Answer, Inspected, Inspection, Inspections};
use crate::message::MessageId;
use crate::oracle::Oracle;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

/// After so long without a disturbance, somebody answers.
const CALM: Duration = Duration::from_secs(22);
/// How long the consumer waits for messages before it looks whether something else is over.
const SLICE: Duration = Duration::from_millis(10);
/// Before it looks for another node than one with a fault.
const SOUND: Duration = Duration::from_millis(100);
/// Publishes are confirmed or refused within this time, or given up.
const CONFIRMED: Duration = Duration::from_secs(30);
/// Messages published at once.
const BURST: usize = 12;

pub(super) async fn run(worker: &mut Worker) {
    let mut lives = 0;
    while let Some(consumer) = worker.connect().await {
        if worker.oracle.is_faulted(consumer.node()) {
            // Nothing could be said of what is asked there.
            tokio::time::sleep(SOUND).await;
            continue;
        }
        lives += 1;
        let queue = format!("i.{}.{lives}", worker.host);
        // Failures are judged where they happen; here they only mean another queue.
        let _ = live(worker, consumer, queue).await;
        worker.think().await;
    }
}

async fn live(worker: &mut Worker, mut consumer: Client, queue: String) -> Result<(), Failure> {
    let began = worker.oracle.now();
    let prefetch = *worker.pick(&[2, 3, 5, 10]);
    consumer.declare_queue(&queue, true, false).await?;
    consumer.consume(&queue, prefetch).await?;
    let mut life = Life {
        oracle: worker.oracle.clone(),
        known: Inspected::new(&queue, prefetch),
        began,
        consumer,
        queue,
        prefetch,
        held: BTreeMap::new(),
        is_unsure: false,
        is_stranded: false,
    };
    let mut other = None;
    let until = began + Duration::from_millis(worker.below(20_000) as u64 + 2_000);
    while worker.oracle.now() < until && !worker.oracle.is_stopping() && life.is_sure() {
        life.step(worker, &mut other).await?;
        life.while_listening(worker.think()).await?;
    }
    if life.is_sure() && worker.chance(0.6) {
        life.leave(&mut other).await?;
    }
    Ok(())
}

/// A queue from its declaration until its consumer goes.
struct Life {
    oracle: Oracle,
    known: Inspected,
    began: Duration,
    consumer: Client,
    queue: String,
    prefetch: u16,
    /// The deliveries that the consumer holds, by tag.
    held: BTreeMap<u64, MessageId>,
    /// A purge or a deletion may be made yet, whenever that is.
    is_unsure: bool,
    /// The consumer was cancelled, and most of the queue's replicas may have been down.
    is_stranded: bool,
}

impl Life {
    /// Whether anything can be said of the queue.
    fn is_sure(&self) -> bool {
        !self.is_unsure && !self.is_excused()
    }

    /// The consumer's node need not have been waited for, or has gone on without it.
    fn is_excused(&self) -> bool {
        let node = self.consumer.node();
        self.is_stranded || self.oracle.was_faulted_since(node, self.began)
    }

    /// Does one thing, through the other connection if need be.
    async fn step(
        &mut self,
        worker: &mut Worker,
        other: &mut Option<Client>,
    ) -> Result<(), Failure> {
        let asked = match worker.below(20) {
            0..=2 => return self.settle(worker).await,
            3..=5 => None,
            6..=11 => Some(Inspection::Count),
            12 | 13 => Some(Inspection::Purge),
            14..=17 => Some(Inspection::Delete {
                if_unused: true,
                if_empty: worker.chance(0.2),
            }),
            _ if self.known.has_ready() => Some(Inspection::Delete {
                if_unused: false,
                if_empty: true,
            }),
            _ => None,
        };
        let Some(mut client) = self.other(worker, other).await? else {
            return Ok(());
        };
        let went_well = match asked {
            None => self.publish(&mut client, worker.below(BURST) + 1).await?,
            Some(question) => self.ask(&mut client, question).await?,
        };
        if went_well {
            *other = Some(client);
        }
        Ok(())
    }

    /// A connection to another node than the consumer's. None if there is none to be had now.
    async fn other(
        &mut self,
        worker: &mut Worker,
        other: &mut Option<Client>,
    ) -> Result<Option<Client>, Failure> {
        if let Some(client) = other.take().filter(|_| !worker.chance(0.02)) {
            return Ok(Some(client));
        }
        let node = worker.node_other_than(self.consumer.node());
        let connected = self.while_listening(worker.connect_to(node)).await?;
        Ok(connected.ok())
    }

    /// Acknowledges the oldest message that is held, or puts it back: most are held on to.
    async fn settle(&mut self, worker: &mut Worker) -> Result<(), Failure> {
        let Some((tag, id)) = self.held.pop_first() else {
            return Ok(());
        };
        if worker.chance(0.25) {
            self.known.put_back(id);
            self.consumer.requeue(tag).await
        } else {
            self.known.acknowledged(id);
            self.consumer.ack(tag, false).await
        }
    }

    /// Publishes so many messages. False if the connection is of no more use.
    async fn publish(&mut self, client: &mut Client, count: usize) -> Result<bool, Failure> {
        let (queue, mut burst) = (self.queue.clone(), Burst::default());
        let published = burst.publish(client, &queue, count);
        let published = self.while_listening(published).await?;
        burst.ids.iter().for_each(|id| self.known.published(*id));
        burst
            .confirmed
            .iter()
            .for_each(|id| self.known.confirmed(*id));
        self.oracle.confirmed(&burst.confirmed);
        if published.is_err() {
            self.known.published_unnamed();
        }
        Ok(published.is_ok())
    }

    /// Asks something, and holds the answer against what must be so. False if the connection is of no more use.
    async fn ask(&mut self, client: &mut Client, asked: Inspection) -> Result<bool, Failure> {
        let (queue, before) = (self.queue.clone(), self.known.before());
        let answer = self.while_listening(put(client, &queue, asked)).await?;
        let Ok(answer) = answer else {
            // The consumer keeps the queue from a late deletion only if that is `if_unused`.
            let may_delete = matches!(
                asked,
                Inspection::Delete {
                    if_unused: false,
                    ..
                }
            );
            self.is_unsure = may_delete || asked == Inspection::Purge;
            return Ok(false);
        };
        let is_refused = matches!(answer, Answer::Refused(..));
        self.is_unsure = is_refused && asked == Inspection::Purge;
        if matches!(answer, Answer::Refused(404, _)) && self.oracle.is_calm_for(CALM) {
            let what = format!(
                "asked to {asked:?}, queue '{queue}' answered {answer:?}, although nothing has happened since {:?}",
                self.oracle.last_disturbed()
            );
            self.oracle.violated("calm", what);
        }
        let verdict = self.known.answered(before, asked, &answer);
        self.judge(verdict).await?;
        Ok(true)
    }

    /// A node may know of the end of the consumer's connection before its client does: nothing is wrong if it has ended.
    async fn judge(&mut self, verdict: Result<(), String>) -> Result<(), Failure> {
        match verdict {
            Ok(()) => self.oracle.state().inspections.count_check(),
            Err(what) => {
                self.consumer.prefetch(self.prefetch).await?;
                if !self.is_excused() {
                    self.oracle.violated(Inspections::NAME, what);
                }
            }
        }
        Ok(())
    }

    /// Closes the consumer's connection in good order, and looks at what it leaves.
    async fn leave(mut self, other: &mut Option<Client>) -> Result<(), Failure> {
        let Some(mut client) = other.take() else {
            return Ok(());
        };
        while self.listen(Duration::ZERO).await? {}
        let node = self.consumer.node();
        self.consumer.close().await?;
        let (ready, consumers) = client.count(&self.queue).await?;
        if !self.oracle.was_faulted_since(node, self.began) {
            let verdict = self.known.check_left(ready, consumers);
            self.oracle.judge(Inspections::NAME, verdict);
        }
        client.delete_queue(&self.queue).await
    }

    /// Waits for something else, while the consumer takes what comes and beats: one that is silent is cut off.
    async fn while_listening<T>(&mut self, other: impl Future<Output = T>) -> Result<T, Failure> {
        let is_over = Cell::new(false);
        let other = async {
            let done = other.await;
            is_over.set(true);
            done
        };
        let listening = async {
            while !is_over.get() {
                self.listen(SLICE).await?;
            }
            Ok::<(), Failure>(())
        };
        let (done, listened) = futures::future::join(other, listening).await;
        listened.map(|()| done)
    }

    /// Takes what comes within this time. False if nothing does.
    async fn listen(&mut self, within: Duration) -> Result<bool, Failure> {
        match self.consumer.next_event(within).await? {
            Some(Event::Delivered(got)) => {
                self.consumer.check(&self.queue, &got);
                // An unreadable body has been judged.
                if let Some(id) = MessageId::read(&got.body) {
                    self.known.delivered(id);
                    self.held.insert(got.tag, id);
                }
                Ok(true)
            }
            Some(Event::Cancelled) => {
                self.is_stranded = self.oracle.may_have_stranded_since(self.began);
                let what = format!(
                    "the consumer of queue '{}' was told that it is no more",
                    self.queue
                );
                self.judge(Err(what)).await?;
                self.is_unsure = true;
                Ok(true)
            }
            Some(Event::Returned(_) | Event::Confirmed(..)) => Ok(true),
            None => Ok(false),
        }
    }
}

/// Puts a question. Only what ends the connection is a failure.
async fn put(client: &mut Client, queue: &str, asked: Inspection) -> Result<Answer, Failure> {
    let answer = match asked {
        Inspection::Count => {
            let counts = client.count(queue).await;
            counts.map(|(ready, consumers)| Answer::Counts(ready, consumers))
        }
        Inspection::Purge => client.purge(queue).await.map(Answer::Purged),
        Inspection::Delete {
            if_unused,
            if_empty,
        } => {
            let deleted = client.delete_queue_if(queue, if_unused, if_empty).await;
            deleted.map(|()| Answer::Deleted)
        }
    };
    match answer {
        Err(Failure::ChannelClosed(code, text)) => Ok(Answer::Refused(code, text)),
        answer => answer,
    }
}

/// Messages that are published together.
#[derive(Default)]
struct Burst {
    ids: Vec<MessageId>,
    confirmed: Vec<MessageId>,
}

impl Burst {
    /// Publishes so many, and waits for their outcomes. After a failure they may be published all
    /// the same, including the one that failed.
    async fn publish(
        &mut self,
        client: &mut Client,
        queue: &str,
        count: usize,
    ) -> Result<(), Failure> {
        client.confirm().await?;
        for _ in 0..count {
            self.ids.push(client.publish("", queue, false).await?);
        }
        while client.unconfirmed() > 0 {
            match client.next_event(CONFIRMED).await? {
                Some(Event::Confirmed(ids, true)) => self.confirmed.extend(ids),
                Some(_) => {}
                None => return client.hung("confirms"),
            }
        }
        // Confirms that came while something else was waited for.
        while let Some(event) = client.next_event(Duration::ZERO).await? {
            if let Event::Confirmed(ids, true) = event {
                self.confirmed.extend(ids);
            }
        }
        Ok(())
    }
}
