//! Carries one leader's dead letters to their targets, in a task beside its lane.
//!
//! Flow: a letter gets its history and is routed once. Each of its target queues has a line of its
//! own, so a target that is full or without a leader is tried again without further copies for the
//! others. The leader hears a letter's fate when all targets have it.
//! Invariants: after a refusal a line waits for all its answers and begins again with the oldest
//! letter. The leader bounds the letters that are under way. The task ends with the leader, whose
//! successor sends again what the log has as dying.

use super::{LaneMessage, Realm};
use crate::node::Node;
use crate::sessions::publisher::courier::{self, Courier, Parcel};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use warren_model::head::Flags;
use warren_model::message::Message;
use warren_model::rules::{Overflow, Strategy};
use warren_model::{QueueId, QueueRef, planted};
use warren_protocol::Properties;
use warren_queue::death::Death;
use warren_queue::leader::{DeadLetters, Definition};
use warren_queue::mark::Reason;
use warren_queue::{DeadLetter, Fate};
use warren_routing::{Publish, Route, Table};

/// How long a target that has refused a letter is left alone, and a node without a lease waits.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The lane's end of the task.
pub(super) struct Forwarder(mpsc::UnboundedSender<DeadLetters>);

/// A target, and a letter's number.
type Tag = (QueueRef, u64);

struct UnderWay {
    queue: QueueId,
    position: u64,
    record: Bytes,
    /// The keys that it was routed by.
    keys: Vec<Vec<u8>>,
    /// The record for targets behind an exchange that delays, and those, in order.
    delayed: Option<(Bytes, Vec<QueueId>)>,
    /// Targets that do not have it yet.
    open: usize,
    is_tried_once: bool,
    fate: Fate,
}

impl UnderWay {
    /// Whether a target that has refused it is still there and bound: unbinding a full queue frees
    /// the letters that wait for it, and those behind them.
    fn still_goes_to(&self, target: QueueId, node: &Node, route: &mut Route) -> bool {
        let table = node.metadata().table().read();
        let letter = (&self.record[..], &self.keys[..]);
        let found = (table.queue_by_id(target))
            .and_then(|view| find_targets(&table, view.vhost, letter, route));
        found.is_some() && route.queues.iter().any(|queue| queue.id == target)
    }

    fn record_for(&self, target: QueueId) -> &Bytes {
        let delayed = self
            .delayed
            .as_ref()
            .filter(|(_, ids)| ids.binary_search(&target).is_ok());
        delayed.map_or(&self.record, |(record, _)| record)
    }
}

/// Routes a letter. None if it reaches no queue.
fn find_targets(
    table: &Table,
    vhost: &str,
    (record, keys): (&[u8], &[Vec<u8>]),
    route: &mut Route,
) -> Option<()> {
    let message = Message::read(record, 0).ok()?;
    let publish = Publish {
        vhost,
        exchange: message.exchange,
        routing_keys: &keys.iter().map(Vec::as_slice).collect::<Vec<_>>(),
        properties: message.properties,
    };
    table.route_internally(&publish, route).ok()?;
    (!route.queues.is_empty()).then_some(())
}

/// The letters for one target.
#[derive(Default)]
struct Line {
    unsent: BTreeSet<u64>,
    sent: usize,
    /// Since a refusal: how many may be sent at once, and from when on.
    caution: Option<(usize, Instant)>,
}

struct Task {
    node: Arc<Node>,
    courier: Courier<Tag>,
    unrouted: VecDeque<DeadLetters>,
    letters: BTreeMap<u64, UnderWay>,
    last_letter: u64,
    lines: BTreeMap<QueueRef, Line>,
    fates: BTreeMap<QueueId, Vec<(u64, Fate)>>,
    route: Route,
}

impl Forwarder {
    pub(super) fn start(node: Arc<Node>, lane: u8, realm: Realm, term: u64) -> Self {
        let (sender, mut letters) = mpsc::unbounded_channel();
        let (report, mut answers) = mpsc::unbounded_channel();
        let mut task = Task {
            courier: Courier::start(node.clone(), move |fates| drop(report.send(fates))),
            node,
            unrouted: VecDeque::new(),
            letters: BTreeMap::new(),
            last_letter: 0,
            lines: BTreeMap::new(),
            fates: BTreeMap::new(),
            route: Route::default(),
        };
        tokio::spawn(async move {
            loop {
                let waits = !task.unrouted.is_empty() || task.lines.values().any(|l| l.sent == 0);
                tokio::select! {
                    biased;
                    more = letters.recv() => match more {
                        Some(more) => task.unrouted.push_back(more),
                        None => return,
                    },
                    Some(answers) = answers.recv() => task.answered(answers),
                    () = sleep(RETRY_PAUSE), if waits => {}
                }
                task.route_all();
                task.send();
                for (queue, fates) in std::mem::take(&mut task.fates) {
                    // Lanes live as long as the node.
                    let _ = task.node.send_here(
                        lane,
                        LaneMessage::Forwarded {
                            realm,
                            term,
                            queue,
                            fates,
                        },
                    );
                }
            }
        });
        Self(sender)
    }

    pub(super) fn send(&self, letters: DeadLetters) {
        // The task outlives this sender, unless the runtime ends.
        let _ = self.0.send(letters);
    }
}

impl Task {
    fn route_all(&mut self) {
        let node = self.node.clone();
        while node.metadata().may_route()
            && let Some(DeadLetters {
                queue,
                definition,
                mut letters,
            }) = self.unrouted.pop_front()
        {
            let time_s = (node.settings().wall_clock_ms)() / 1000;
            if planted!(DeadLettersReordered) {
                letters.reverse();
            }
            for letter in letters {
                let routed = self.route(
                    &node.metadata().table().read(),
                    &definition,
                    &letter,
                    time_s,
                );
                match routed {
                    Ok((record, keys)) => self.line_up(UnderWay {
                        queue,
                        position: letter.position,
                        delayed: self.delayed(&record),
                        record,
                        keys,
                        open: self.route.queues.len(),
                        is_tried_once: definition.rules.strategy() == Some(Strategy::AtMostOnce),
                        fate: Fate::Unroutable,
                    }),
                    Err(fate) => self
                        .fates
                        .entry(queue)
                        .or_default()
                        .push((letter.position, fate)),
                }
            }
        }
    }

    /// A letter's record and keys, with its targets in `self.route`; or its fate if it has none.
    fn route(
        &mut self,
        table: &Table,
        from: &Definition,
        dead: &DeadLetter,
        time_s: u64,
    ) -> Result<(Bytes, Vec<Vec<u8>>), Fate> {
        let to = from.rules.dead_letters.as_ref().ok_or(Fate::Dropped)?;
        let death = Death {
            queue: &from.name,
            reason: dead.reason,
            time_s,
        };
        let letter = death.letter(&dead.record, to).ok_or(Fate::Unroutable)?;
        find_targets(
            table,
            &from.vhost,
            (&letter.record, &letter.keys),
            &mut self.route,
        )
        .ok_or(Fate::Unroutable)?;
        for name in &letter.barred {
            let barred = table
                .queue(&from.vhost, &String::from_utf8_lossy(name))
                .map(|queue| queue.id);
            self.route.queues.retain(|target| Some(target.id) != barred);
        }
        if self.route.queues.is_empty() {
            // A letter that this full queue has passed on was on its way back from a retry, and
            // goes round in no circle of its own.
            let is_passed_on = dead.reason == Reason::Maxlen
                && from.rules.overflow == Overflow::RejectPublishDlx
                && Flags::of(&dead.record).has(Flags::DEAD_LETTER);
            return Err(if is_passed_on {
                Fate::Unroutable
            } else {
                Fate::Dropped
            });
        }
        Ok((letter.record.into(), letter.keys))
    }

    /// See [`UnderWay::delayed`].
    fn delayed(&self, record: &[u8]) -> Option<(Bytes, Vec<QueueId>)> {
        let ids = self.route.queues.iter().map(|target| target.id);
        let ids: Vec<_> = ids.filter(|id| self.route.is_delayed(*id)).collect();
        if ids.is_empty() {
            return None;
        }
        let headers = Properties::parse(Message::read(record, 0).ok()?.properties)
            .ok()?
            .headers?;
        let mut record = record.to_vec();
        Flags::of_publish(headers, true).set_in(&mut record);
        Some((record.into(), ids))
    }

    fn line_up(&mut self, letter: UnderWay) {
        self.last_letter += 1;
        self.letters.insert(self.last_letter, letter);
        for target in &self.route.queues {
            let target = QueueRef {
                id: target.id,
                place: target.place,
            };
            self.lines
                .entry(target)
                .or_default()
                .unsent
                .insert(self.last_letter);
        }
    }

    fn send(&mut self) {
        let now = Instant::now();
        self.lines
            .retain(|_, line| line.sent + line.unsent.len() > 0);
        for (target, line) in &mut self.lines {
            while line
                .caution
                .is_none_or(|(window, from)| line.sent < window && from <= now)
                && let Some(number) = line.unsent.pop_first()
                && let Some(letter) = self.letters.get(&number)
            {
                line.sent += 1;
                self.courier.send(Parcel {
                    tag: (*target, number),
                    record: letter.record_for(target.id).clone(),
                    to: *target,
                });
            }
        }
    }

    fn answered(&mut self, answers: Vec<(Tag, courier::Fate)>) {
        for ((target, number), answer) in answers {
            let (Some(line), Some(letter)) =
                (self.lines.get_mut(&target), self.letters.get_mut(&number))
            else {
                continue;
            };
            line.sent -= 1;
            if answer == courier::Fate::Taken {
                letter.fate = Fate::Taken;
            } else if !letter.is_tried_once
                && letter.still_goes_to(target.id, &self.node, &mut self.route)
            {
                line.unsent.insert(number);
                line.caution = Some((1, Instant::now() + RETRY_PAUSE));
                continue;
            }
            if let Some((window, _)) = &mut line.caution {
                *window += 1;
            }
            letter.open -= 1;
            if letter.open == 0 {
                self.fates
                    .entry(letter.queue)
                    .or_default()
                    .push((letter.position, letter.fate));
                self.letters.remove(&number);
            }
        }
    }
}
